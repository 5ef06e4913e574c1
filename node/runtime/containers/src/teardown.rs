//! Stops a site's containers, and undoes what the site has set up in the kernel. No data is deleted.

use futures::future::join_all;
use godwit_dataplane::{BRIDGE, Range, firewall, host_firewall, netlink};

use super::config::EngineKind;
use super::containers::SleepOps;
use super::engine::runc::{apparmor, conmon};
use super::lazy::LazyRuntime;
use super::traits::LifecycleOps;
use super::{Error, ErrorKind, State};

/// Stops all running containers side by side, each with its usual grace period; how many there were. Frozen ones are left to
/// their handoffs.
///
/// # Errors
/// The first failure, after all containers were tried.
pub async fn stop_containers(runtime: &LazyRuntime) -> Result<usize, Error> {
    let running = runtime.list().await?.into_iter().filter(|found| found.state == State::Running);
    let running = running.filter(|found| !runtime.sleepers.is_asleep(&found.spec.deploy.container));
    let stopped = join_all(running.map(|found| runtime.stop(found.spec.deploy.container))).await;
    let count = stopped.len();
    let cancelled = join_all(runtime.sleepers.all().iter().map(|sleep| runtime.make_unready(sleep.leader()))).await;
    stopped.into_iter().chain(cancelled).collect::<Result<(), Error>>().map(|()| count)
}

/// Removes the network and IPC namespaces of groups, the mounts of Pods, the counts of syncs, and the markers of LAN addresses.
pub fn clear_namespaces(run: &std::path::Path) {
    godwit_dataplane::shared_namespace::SharedNamespace::all(run).for_each(|namespace| namespace.remove());
    super::containers::group::SharedIpc::all(run).for_each(|ipc| ipc.remove());
    super::engine::kubernetes::clear_mounts(run);
    godwit_gate::Counts::clear(&run.join(godwit_gate::COUNTS));
    drop(godwit_os::disk::remove_tree(run.join(godwit_oci::lan::MARKERS)));
}

/// Removes the site's firewall rules, routes, policy rules and devices; with runc its cgroups and AppArmor profile too.
pub async fn clear_kernel(engine: &EngineKind, range: Range) -> Result<(), ErrorKind> {
    firewall::delete_tables().await?;

    let flushed = netlink::session(None, async move |handle| {
        netlink::flush(&handle).await;
        netlink::delete_link(&handle, godwit_dataplane::tunnel::DEVICE).await?;
        netlink::delete_link(&handle, BRIDGE).await
    });
    if let Err(error) = flushed.await {
        tracing::warn!(%error, "some of the site's routes or devices may remain");
    }
    if *engine == EngineKind::Runc {
        // A cgroup that still has processes stays.
        conmon::cgroups().for_each(|cgroup| cgroup.ancestors().take(2).for_each(|it| drop(std::fs::remove_dir(it))));
        apparmor::unload()?;
    }
    Ok(host_firewall::close(range).await?)
}
