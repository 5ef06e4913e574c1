//! Stops a site's containers, and undoes what the site has set up in the kernel. No data is deleted.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;

use super::config::EngineKind;
use super::engine::runc::{apparmor, conmon};
use super::network::netlink::PROTOCOL;
use super::network::{BRIDGE, iptables, nft};
use super::traits::LifecycleOps;
use super::{Error, ErrorKind, Range, State};
use crate::monitor::platform::said;

/// `ip` answers at once.
const DEADLINE: Duration = Duration::from_secs(15);

/// Stops all running containers side by side, each with its usual grace period; how many there were. Frozen ones are left to
/// their handoffs.
///
/// # Errors
/// The first failure, after all containers were tried.
pub(crate) async fn stop_containers(runtime: &dyn LifecycleOps) -> Result<usize, Error> {
    let running = runtime.list().await?.into_iter().filter(|found| found.state == State::Running);
    let stopped = join_all(running.map(|found| runtime.stop(found.spec.deploy.container))).await;
    let count = stopped.len();
    stopped.into_iter().collect::<Result<(), Error>>().map(|()| count)
}

/// Removes the site's firewall rules, routes and policy rules; for the runc engine its bridge, cgroups and AppArmor profile too.
/// Docker's network stays for as long as stopped containers belong to it.
pub(crate) async fn clear_kernel(engine: &EngineKind, range: Range) -> Result<(), ErrorKind> {
    iptables::close(range).await;
    let tables = nft::run(&["list", "tables"], "").await?;
    let ours = tables.lines().filter(|line| line.split(' ').nth(2).is_some_and(|name| name.starts_with("godwit")));
    nft::apply(&ours.map(|table| format!("delete {table}\n")).collect::<String>()).await?;

    let protocol = u8::from(PROTOCOL).to_string();
    for family in ["-4", "-6"] {
        ip(&[family, "route", "flush", "table", "all", "protocol", &protocol]).await;
        ip(&[family, "rule", "flush", "protocol", &protocol]).await;
    }
    if *engine == EngineKind::Runc {
        ip(&["link", "delete", BRIDGE]).await;
        // A cgroup that still has processes stays.
        conmon::cgroups().for_each(|cgroup| cgroup.ancestors().take(2).for_each(|it| drop(std::fs::remove_dir(it))));
        apparmor::unload()?;
    }
    Ok(())
}

/// Fails where there is nothing to remove, as without IPv6.
async fn ip(arguments: &[&str]) {
    drop(said(Path::new("ip"), arguments, DEADLINE).await);
}
