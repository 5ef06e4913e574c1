//! Gives firewalld two permanent policies, which accept the mesh's packets also after a reload while Godwit is down.
//!
//! The policies match addresses between any zones. From version 2 on, firewalld applies no policy between two interfaces that are
//! in no zone. So a zone of the lowest priority has the mesh's addresses, and takes only the packets that no other zone does.
//!
//! Invariant: Godwit reloads firewalld only for new policies, and only if that changes nobody else's rules.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use godwit_os::deadline::program::output_of;
use godwit_os::file::WriteOptions;

use crate::Error;
use crate::firewall::{Family, Table, hook, mark};
use crate::upkeep::Checked;
use crate::{BRIDGE, Range, nft};

const PROGRAM: &str = "firewall-cmd";
const DIRECTORY: &str = "/etc/firewalld";

const FORWARD: &str = "godwit-forward";
const DNS: &str = "godwit-dns";
const ZONE: &str = "godwit-mesh";

/// A reload with large sets takes long.
const DEADLINE: Duration = Duration::from_secs(60);

/// The pause between attempts to activate the policies. Each runs the slow `firewall-cmd` several times.
const RETRY: Duration = Duration::from_secs(60);

/// What the operator does if Godwit may not reload firewalld.
pub const RELOAD: &str = "run `firewall-cmd --reload`, after `firewall-cmd --runtime-to-permanent` if its \
    runtime rules are to stay. That may flush iptables. Godwit needs firewalld 0.9 or newer";

/// Maintains the policies of a mesh.
pub(crate) struct Policies {
    range: Range,
    /// None after a reload: another would change nothing until a policy is written again.
    next_attempt: Option<Instant>,
    has_checked_zone: bool,
    checked: Checked,
}

impl Policies {
    pub fn new(range: Range) -> Self {
        let (next_attempt, checked) = (Some(Instant::now()), Checked::default());
        Self { range, next_attempt, has_checked_zone: false, checked }
    }

    /// Writes the policies if firewalld is installed, and activates them if it filters without them.
    pub async fn keep(&mut self) -> Result<(), Error> {
        if !is_installed() {
            return Ok(());
        }
        let six = format!("{}/64", self.range.six);
        for (name, policy) in policies(self.range) {
            // firewalld rewrites the file in its own layout whenever it saves.
            let saved = fs::read_to_string(file(name)).unwrap_or_default();
            if !saved.contains(&six) || !saved.contains("<ingress-zone") {
                write(name, policy)?;
                self.next_attempt = Some(Instant::now());
            }
        }
        let has_zone =
            || fs::read_to_string(file(ZONE)).is_ok_and(|saved| saved.contains(&six) && saved.contains("<source"));
        if !self.has_checked_zone && !has_zone() && is_version_2().await? {
            write(ZONE, zone(self.range))?;
        }
        self.has_checked_zone = true;
        self.activate().await
    }

    async fn activate(&mut self) -> Result<(), Error> {
        if self.next_attempt.is_none_or(|at| Instant::now() < at) || !self.are_lacking().await {
            return Ok(());
        }
        // While firewalld starts or reloads its table is incomplete, and it answers only afterwards.
        if run(&["--state"]).await.is_ok() && !self.are_lacking().await {
            return Ok(());
        }
        self.next_attempt = Some(Instant::now() + RETRY);
        if let Some(harm) = harm_of_reload(self.range).await? {
            return Err(Error::Network(format!("Godwit does not reload firewalld, because {harm}: {RELOAD}")));
        }
        self.next_attempt = None;
        reload().await
    }

    async fn are_lacking(&mut self) -> bool {
        let six = self.range.six.to_string();
        let mut are_lacking = false;
        // A failed listing is no reason for a reload, but the check must run again.
        let check = async {
            let table = read_table().await.map_err(drop)?;
            are_lacking = table.is_some_and(|table| !has_policies(&table) || !table.contains(&six));
            if are_lacking { Err(()) } else { Ok(()) }
        };
        self.checked.after_change(check).await.is_err() && are_lacking
    }
}

pub fn is_installed() -> bool {
    Path::new(DIRECTORY).join("firewalld.conf").exists()
}

/// firewalld's nftables table, if it has one that filters.
pub async fn table() -> Option<String> {
    read_table().await.ok().flatten()
}

/// As [`table`], and tells a failure of `nft` from an absent table.
async fn read_table() -> Result<Option<String>, Error> {
    Ok(nft::table("--terse", "inet firewalld").await?.filter(|table| table.contains("hook forward")))
}

/// Whether firewalld's table jumps to both policies.
pub fn has_policies(table: &str) -> bool {
    [FORWARD, DNS].iter().all(|name| table.lines().any(|line| line.contains("jump ") && line.ends_with(name)))
}

/// Adds a container's LAN address to the active policy and zone until the next reload, or removes it.
pub(crate) async fn pass_address(address: Ipv4Addr, passes: bool) -> Result<(), Error> {
    let rule = format!("ip daddr {address} accept");
    let differs = |table: String| has_policies(&table) && table.lines().any(|line| line.trim() == rule) != passes;
    if !is_installed() || !table().await.is_some_and(differs) {
        return Ok(());
    }
    let verb = if passes { "add" } else { "remove" };
    if file(ZONE).exists() {
        // This fails if another zone has the address, which serves as well.
        drop(run(&["--zone", ZONE, &format!("--{verb}-source={address}")]).await);
    }
    let [from, to] = ["source", "destination"]
        .map(|end| format!("--{verb}-rich-rule=rule family=ipv4 {end} address={address} accept"));
    run(&["--policy", FORWARD, &from, &to]).await.map(drop)
}

/// Deletes the files of the policies and the zone, and deactivates them without a reload.
pub(super) async fn remove() -> Result<(), Error> {
    for name in [FORWARD, DNS, ZONE].into_iter().filter(|name| file(name).exists()) {
        // This fails if firewalld is stopped, or has never loaded the policy.
        if name == ZONE {
            for source in run(&["--zone", name, "--list-sources"]).await.unwrap_or_default().split_whitespace() {
                drop(run(&["--zone", name, "--remove-source", source]).await);
            }
        } else {
            drop(run(&["--policy", name, "--remove-ingress-zone", "ANY"]).await);
        }
        for path in [file(name).with_extension("xml.old"), file(name)] {
            match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(Error::io("remove", &path))?,
            }
        }
    }
    Ok(())
}

/// Runs `firewall-cmd`, and returns its output.
pub async fn run(arguments: &[&str]) -> Result<String, Error> {
    let output = output_of(Path::new(PROGRAM), arguments, DEADLINE).await;
    output.map_err(|reason| Error::Program { program: PROGRAM, reason })
}

/// The settings of a zone, a policy or a service: the words of each key, and the whole lines of `rich rules`.
pub type Section<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// Parses a listing of `firewall-cmd` into its named sections, with sorted values.
pub fn sections(listing: &str) -> BTreeMap<&str, Section<'_>> {
    let (mut all, mut name, mut key) = (BTreeMap::<_, Section<'_>>::new(), "", "");
    for line in listing.lines() {
        let values = if let Some(rule) = line.strip_prefix('\t') {
            vec![rule]
        } else if let Some((label, words)) = line.strip_prefix("  ").and_then(|line| line.split_once(':')) {
            key = label;
            words.split_whitespace().collect()
        } else {
            name = line.split(' ').next().unwrap_or_default();
            continue;
        };
        all.entry(name).or_default().entry(key).or_default().extend(values);
    }
    all.values_mut().flat_map(BTreeMap::values_mut).for_each(|values| values.sort_unstable());
    all
}

/// Why a reload would change others' rules, if it would.
async fn harm_of_reload(range: Range) -> Result<Option<&'static str>, Error> {
    let sets = run(&["--get-ipsets"]).await?;
    let mut queries = vec![vec!["--list-all-zones"], vec!["--list-all-policies"]];
    queries.extend(sets.split_whitespace().map(|set| vec!["--info-ipset", set]));
    for query in queries {
        let saved = [&["--permanent"], query.as_slice()].concat();
        let (runtime, permanent) = tokio::try_join!(run(&query), run(&saved))?;
        if rules(&runtime) != rules(&permanent) {
            return Ok(Some("its runtime and permanent rules differ"));
        }
    }
    // From version 2 on, a reload flushes iptables only if firewalld has direct rules.
    let mut flushes = !is_version_2().await? || Path::new(DIRECTORY).join("direct.xml").exists();
    for query in ["--get-all-chains", "--get-all-rules", "--get-all-passthroughs"] {
        flushes = flushes || !run(&["--direct", query]).await?.is_empty();
    }
    for program in ["iptables-save", "ip6tables-save"].into_iter().filter(|_| flushes) {
        let saved = output_of(Path::new(program), &[], DEADLINE).await;
        if !saved.is_ok_and(|saved| saved.lines().all(|line| returns_after_flush(line, range))) {
            return Ok(Some("that would flush other programs' iptables rules"));
        }
    }
    Ok(None)
}

/// Whether a line of `iptables-save` is no rule, or one that the site or Docker adds again.
fn returns_after_flush(line: &str, range: Range) -> bool {
    let Some(rule) = line.strip_prefix("-A ") else { return true };
    let has = |signs: &[&str]| signs.iter().any(|sign| rule.contains(sign));
    let passes = has(&["-j ACCEPT", "-j MASQUERADE"]);
    let is_ours = passes && has(&[&range.to_string(), &range.six.to_string(), BRIDGE, &format!("{:#x}", mark::LAN)]);
    match rule.strip_prefix("DOCKER-USER ") {
        Some(rest) => is_ours || rest == "-j RETURN",
        None => is_ours || has(&["DOCKER"]) || (passes && !rule.starts_with("INPUT") && has(&[" docker0 ", " br-"])),
    }
}

/// Reloads firewalld, and keeps each interface in its zone.
async fn reload() -> Result<(), Error> {
    let before = run(&["--get-active-zones"]).await?;
    run(&["--reload"]).await?;
    tracing::info!("reloaded firewalld for the policies {FORWARD} and {DNS}");
    // Docker adds its bridges again by itself, and fails if another program does so at the same time.
    for (zone, settings) in sections(&before) {
        for interface in settings.get("interfaces").into_iter().flatten() {
            if zone != "docker" && run(&["--zone", zone, "--query-interface", interface]).await.is_err() {
                run(&["--zone", zone, "--change-interface", interface]).await?;
            }
        }
    }
    Ok(())
}

/// A listing without Godwit's policies, and without interfaces, which programs assign at runtime.
fn rules(listing: &str) -> BTreeMap<&str, Section<'_>> {
    let mut all = sections(listing);
    all.retain(|name, _| ![FORWARD, DNS, ZONE].contains(name));
    for settings in all.values_mut() {
        settings.remove("interfaces");
    }
    all
}

/// Whether firewalld has version 2 or a later one. It need not run.
async fn is_version_2() -> Result<bool, Error> {
    let program = "firewall-offline-cmd";
    let version = output_of(Path::new(program), &["--version"], DEADLINE).await;
    let version = version.map_err(|reason| Error::Program { program, reason })?;
    Ok(version.split('.').next().and_then(|major| major.parse().ok()) >= Some(2_u32))
}

fn file(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(if name == ZONE { "zones" } else { "policies" }).join(format!("{name}.xml"))
}

fn write(name: &str, text: String) -> Result<(), Error> {
    let path = file(name);
    fs::create_dir_all(path.with_file_name(""))
        .and_then(|()| godwit_os::file::write(&path, text, WriteOptions::DURABLE.mode(0o644)))
        .map_err(Error::io("write", &path))
}

/// The text of the zone, as in firewalld.zone(5). It leaves out a range that another zone has, since firewalld would refuse both.
fn zone(range: Range) -> String {
    let others = fs::read_dir(file(ZONE).with_file_name("")).into_iter().flatten().flatten().map(|entry| entry.path());
    let others = others.filter(|path| *path != file(ZONE) && path.extension().is_some_and(|it| it == "xml"));
    let others: String = others.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let sources = [range.to_string(), format!("{}/64", range.six)].map(|it| format!("\n  <source address=\"{it}\"/>"));
    format!(
        "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<zone ingress-priority=\"32000\" egress-priority=\"32000\">\n  \
         <description>For Godwit's containers. godwit teardown removes it.</description>{}\n</zone>\n",
        sources.into_iter().filter(|source| !others.contains(source)).collect::<String>()
    )
}

/// The name and the text of each policy, as in firewalld.policy(5).
fn policies(range: Range) -> [(&'static str, String); 2] {
    let (six, gateway) = (format!("{}/64", range.six), range.gateway());
    let rule = |family: &str, matches: String| format!("  <rule family=\"{family}\">{matches}<accept/></rule>\n");
    let forwarded = [("ipv4", &range.to_string()), ("ipv6", &six)].map(|(family, range)| {
        ["source", "destination"].map(|end| rule(family, format!("<{end} address=\"{range}\"/>"))).concat()
    });
    let queries = crate::GATEWAY_PORTS.map(|(protocol, port)| {
        let port = format!("<port port=\"{port}\" protocol=\"{protocol}\"/>");
        rule("ipv4", format!("<source address=\"{range}\"/><destination address=\"{gateway}\"/>{port}"))
    });
    [(FORWARD, "ANY", &forwarded[..]), (DNS, "HOST", &queries[..])].map(|(name, egress, rules)| {
        let text = format!(
            "<?xml version=\"1.0\" encoding=\"utf-8\"?>\n<policy target=\"CONTINUE\">\n  \
             <description>For Godwit's containers in {range} and {six}. godwit teardown removes it.</description>\n  \
             <ingress-zone name=\"ANY\"/>\n  <egress-zone name=\"{egress}\"/>\n{}</policy>\n",
            rules.concat()
        );
        (name, text)
    })
}

/// Turns the mesh's invalid packets into untracked ones, just before firewalld would drop them ahead of all policies. A site sees
/// only one direction of a connection whose replies take a shorter way, and conntrack calls that invalid.
pub(crate) fn own_table(range: Range, is_installed: bool) -> Table {
    let rules = Family::both(range).map(|Family { ip, range, .. }| {
        ["saddr", "daddr"].map(|end| format!("ct state invalid {ip} {end} {range} notrack\n")).concat()
    });
    let body = format!("chain untrack-invalid {{\n{}\n{}}}\n", hook::BEFORE_FIREWALLD_FORWARD, rules.concat());
    Table::new("inet godwit-firewalld", if is_installed { body.as_str() } else { "" })
        .optional("firewalld may drop the packets of a connection that has moved")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flush_loses_all_but_dockers_rules_and_the_sites() {
        let returns = |line: &str| returns_after_flush(line, crate::testing::RANGE);
        assert!(
            ["*filter", "-A FORWARD -j DOCKER-USER", "-A DOCKER-USER -d 10.50.0.0/16 -j ACCEPT"]
                .into_iter()
                .all(returns)
        );
        assert!(!["-A INPUT -j f2b-sshd", "-A DOCKER-USER -d 10.50.0.0/16 -j DROP"].into_iter().any(returns));
    }

    #[test]
    fn only_the_owners_rules_count_as_a_difference_that_a_reload_would_lose() {
        let saved =
            "public (default)\n  interfaces: \n  ports: 1/tcp 2/tcp\n  rich rules: \n\ngodwit-dns\n  priority: -1";
        let runtime = "public (default, active)\n  interfaces: eth0\n  ports: 2/tcp 1/tcp\n  rich rules:";
        assert_eq!(rules(saved), rules(runtime));
        assert_ne!(rules(saved), rules(&runtime.replace("1/tcp", "3/tcp")));
        assert_ne!(rules(saved), rules(&format!("{runtime}\n\trule source address=\"2001:db8::1\" drop")));
    }
}
