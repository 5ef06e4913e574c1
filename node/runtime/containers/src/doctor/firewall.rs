//! Checks for nftables tables of other programs that stop the mesh's packets, whatever the site's iptables rules accept.

use godwit_dataplane::host_firewall::firewalld;
use godwit_dataplane::{nft, tunnel};
use serde_json::Value;

use super::Check;

pub(super) async fn checks() -> impl Iterator<Item = Check> {
    [policies().await, other_tables().await].into_iter().flatten()
}

async fn policies() -> Option<Check> {
    let name = "firewall: firewalld";
    let is_running = tunnel::Tunnel::is_attached();
    Some(match (firewalld::has_policies(&firewalld::table().await?), is_running) {
        (true, _) => Check::new(name, true, "Godwit's policies accept containers' packets", ""),
        (false, true) => {
            Check::new(name, false, "rejects containers' packets: Godwit's policies are not active", firewalld::RELOAD)
        }
        (false, false) => {
            let remedy = "the site adds its policies when it starts; check again then";
            Check::advice(name, false, "does not accept containers' packets yet", remedy)
        }
    })
}

async fn other_tables() -> Option<Check> {
    let listed: Value = serde_json::from_str(&nft::run(&["--json", "list", "chains"], "").await.ok()?).ok()?;
    for chain in listed["nftables"].as_array()? {
        let [family, table, name, hook, policy] =
            ["family", "table", "name", "hook", "policy"].map(|key| chain["chain"][key].as_str().unwrap_or_default());
        let is_handled = (family != "inet" && (table, name) == ("filter", "FORWARD")) || table.starts_with("firewalld");
        if (hook, policy) == ("forward", "drop")
            && !is_handled
            && !nft::run(&["list", "chain", family, table, name], "").await.ok()?.contains("godwit")
        {
            let found = format!("the chain `{family} {table} {name}` drops forwarded packets by default");
            let remedy = "accept packets from and to the mesh's range there, by rules with the comment \"godwit\"";
            return Some(Check::advice("firewall: nftables", false, found, remedy));
        }
    }
    None
}
