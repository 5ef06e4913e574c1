//! The CNI plugin of the runtime handler: tells containerd a Pod's address in the mesh.
//!
//! The plugin creates no interface. The site connects the Pod once its fence is installed and its outgoing packets are held.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::ExitCode;

use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use crate::pod::{Issued, TICKETS, Ticket};

/// The name under which containerd runs this program as the plugin.
pub const PLUGIN: &str = "godwit-cni";

/// The version of the CNI specification that the plugin implements.
pub const VERSION: &str = "1.0.0";

pub(crate) const MPTCP: &str = "/proc/sys/net/mptcp/enabled";

/// CNI's first error code for a plugin's own use.
const REFUSED: u32 = 100;

pub(crate) fn main() -> ExitCode {
    // containerd writes the network's configuration, which holds nothing for this plugin.
    drop(io::copy(&mut io::stdin(), &mut io::sink()));
    let answer = match variable("CNI_COMMAND").as_str() {
        "VERSION" => Ok(json!({ "cniVersion": VERSION, "supportedVersions": [VERSION] })),
        "ADD" => add(),
        _ => return ExitCode::SUCCESS,
    };
    let code = if answer.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    println!(
        "{}",
        answer.unwrap_or_else(|error| json!({ "cniVersion": VERSION, "code": REFUSED, "msg": error.to_string() }))
    );
    code
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn add() -> io::Result<Value> {
    let (arguments, namespace) = (variable("CNI_ARGS"), variable("CNI_NETNS"));
    let uid = arguments.split(';').find_map(|argument| argument.strip_prefix("K8S_POD_UID="));
    let Ticket { address, prefix, .. } = Issued::of(Path::new(TICKETS), uid.unwrap_or_default())?.ticket;
    setns(File::open(&namespace)?, CloneFlags::CLONE_NEWNET)?;
    // Servers built with Go would listen with Multipath TCP, which CRIU cannot capture.
    if Path::new(MPTCP).exists() {
        fs::write(MPTCP, "0")?;
    }
    Ok(json!({
        "cniVersion": VERSION,
        "interfaces": [{ "name": variable("CNI_IFNAME"), "sandbox": namespace }],
        "ips": [{ "address": format!("{address}/{prefix}"), "interface": 0 }],
    }))
}
