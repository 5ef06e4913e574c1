//! The flag file that marks a container as frozen, and the rule that holds packets for such a container.
//!
//! The flag is on disk from before the freeze until the container runs here again or is removed. While it exists, another copy may run
//! elsewhere.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use godwit_dataplane::NextHop;
use godwit_protocol::sleep::Phase;
use godwit_protocol::{Address, ContainerId};

use super::Containers;
use crate::engine::Container;
use crate::{Deploy, ErrorKind};

impl Containers {
    /// Holds a flag for each container that is frozen.
    fn frozen(&self) -> PathBuf {
        self.config.state.join("frozen")
    }

    /// Says on disk that a container may run elsewhere.
    fn frozen_flag(&self, container: ContainerId) -> PathBuf {
        self.frozen().join(container.to_string())
    }

    /// Whether a container was frozen and has not run here since.
    pub(super) fn is_frozen(&self, container: ContainerId) -> bool {
        self.frozen_flag(container).exists() || self.sleepers.phase(&container) == Some(Phase::Falling)
    }

    pub(super) fn set_frozen(&self, container: ContainerId, frozen: bool) -> Result<(), ErrorKind> {
        let flag = self.frozen_flag(container);
        let directory = flag.parent().unwrap_or(&self.config.state);
        let set = || match frozen {
            true => {
                fs::create_dir_all(directory)?;
                File::create(&flag)?.sync_all()?;
                File::open(directory)?.sync_all()
            }
            false => match fs::remove_file(&flag) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        };
        set().map_err(ErrorKind::io("write", &flag))
    }

    /// Sets the flag before a freeze. It holds the address whose packets must be held, also after a restart of godwit.
    pub(super) fn mark_frozen(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        self.set_frozen(deploy.container, true)?;
        let flag = self.frozen_flag(deploy.container);
        // Not synced: a machine that restarts has lost the connections, too.
        fs::write(&flag, deploy.address.to_string()).map_err(ErrorKind::io("write", &flag))
    }

    /// The address in a frozen container's flag.
    fn marked(&self, container: ContainerId) -> Option<Address> {
        Some(Address(fs::read_to_string(self.frozen_flag(container)).ok()?.parse().ok()?))
    }

    /// Flags of earlier versions say no address.
    pub(super) async fn complete_flags(&self) {
        for container in named_in(&self.frozen()) {
            if self.marked(container).is_none()
                && let Ok(Some(found)) = self.find(container).await
                && let Ok(spec) = found.spec()
                && let Err(cause) = self.mark_frozen(&spec.deploy)
            {
                tracing::warn!(%container, %cause, "cannot record a frozen container's address: packets for it are not held");
            }
        }
    }

    /// The next hop to use when the ledger says `next_hop`. Packets for a container that is frozen, asleep or held here are buffered: the
    /// kernel would acknowledge data that no other copy will ever have. Resuming the container releases them.
    pub(super) fn next_hop(&self, address: Address, next_hop: NextHop) -> NextHop {
        let enters = |container| {
            let entering = Container::read_awaited(&self.work_dir(container)).ok().flatten();
            let spec = entering.and_then(|found| found.spec().ok());
            spec.is_some_and(|spec| spec.deploy.address == address) && !self.work_dir(container).exited().exists()
        };
        let stands = || {
            named_in(&self.frozen()).into_iter().any(|container| self.marked(container) == Some(address))
                // As `Place` has them.
                || named_in(&self.config.run.join("containers")).into_iter().any(enters)
        };
        let waits = next_hop == NextHop::Here && (self.sleepers.holds(address) || stands());
        let mut held_addresses = self.held_addresses();
        if waits {
            held_addresses.insert(address);
            return NextHop::Nowhere;
        }
        held_addresses.remove(&address);
        next_hop
    }
}

/// The containers that have something in a directory under their ids.
pub(super) fn named_in(directory: &Path) -> Vec<ContainerId> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;
    use crate::containers::testing::containers;
    use crate::disk::write_json;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn packets_for_a_frozen_container_wait_until_it_goes_on_and_no_others_do() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let deploy = spec().deploy;
        let next_hop = |next_hop| containers.next_hop(deploy.address, next_hop);
        assert_eq!(next_hop(NextHop::Here), NextHop::Here);
        containers.mark_frozen(&deploy).unwrap();
        assert_eq!((next_hop(NextHop::Here), next_hop(NextHop::Tunnel)), (NextHop::Nowhere, NextHop::Tunnel));
        assert_eq!(containers.next_hop(Address([10, 50, 0, 11].into()), NextHop::Here), NextHop::Here);
        containers.set_frozen(deploy.container, false).unwrap();
        assert_eq!(next_hop(NextHop::Here), NextHop::Here);
    }

    #[tokio::test]
    async fn packets_wait_for_a_container_that_an_earlier_version_has_frozen() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let deploy = spec().deploy;
        containers.set_frozen(deploy.container, true).unwrap();
        assert_eq!(containers.marked(deploy.container), None);
        containers.complete_flags().await;
        assert_eq!(containers.next_hop(deploy.address, NextHop::Here), NextHop::Nowhere);
    }

    #[tokio::test]
    async fn packets_wait_for_a_container_that_came_and_may_not_run_yet() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Prepared);
        let deploy = spec().deploy;
        let work_dir = containers.work_dir(deploy.container);
        work_dir.make().unwrap();
        let awaited = work_dir.root().join(godwit_oci::AWAITED);
        write_json(&awaited, &containers.idle().found).unwrap();
        assert_eq!(containers.next_hop(deploy.address, NextHop::Here), NextHop::Nowhere);
        fs::remove_file(awaited).unwrap();
        assert_eq!(containers.next_hop(deploy.address, NextHop::Here), NextHop::Here);
    }
}
