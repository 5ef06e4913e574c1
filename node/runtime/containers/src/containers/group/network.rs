//! Connects the network namespaces that members share to the bridge, with their provider's address, on any engine.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures::TryFutureExt;
use godwit_dataplane::lan::Occasion;
use godwit_dataplane::shared_namespace::SharedNamespace;
use godwit_dataplane::veth::{plug, unplug};
use godwit_protocol::{Address, ContainerId};
use tokio::sync::Mutex;

use super::all;
use super::members::MemberRecord;
use crate::containers::Containers;
use crate::{Deploy, ErrorKind};

/// Held while a namespace is made or removed: members start side by side.
static CHANGING: Mutex<()> = Mutex::const_new(());

/// Stands for a container in the name of a namespace's veth.
fn link_id(address: Address) -> ContainerId {
    ContainerId((u128::from(address.0.to_bits()) << 80).to_be_bytes())
}

impl Containers {
    fn namespace(&self, group: &str, address: Address) -> SharedNamespace {
        SharedNamespace::at(&self.config.run, &format!("{group}-{address}"))
    }

    /// The path of the namespace that a member shares, connected.
    pub(super) async fn open_network(&self, member: &MemberRecord) -> Result<Option<PathBuf>, ErrorKind> {
        let Some(address) = member.network else { return Ok(None) };
        let provider = self
            .members_of(&member.group)
            .into_iter()
            .find(|(_, one)| one.provides_network && one.network == member.network);
        let absent = || {
            ErrorKind::Unsupported("the member whose network it shares is not at this site: deploy both again".into())
        };
        let provider = self.expect(provider.ok_or_else(absent)?.0).await?.spec()?.deploy;
        self.routes
            .add_lan_address(
                &self.config.run,
                (provider.container, provider.address),
                &provider.options.network,
                Occasion::Preparation,
            )
            .await?;
        let (_turn, namespace) = (CHANGING.lock().await, self.namespace(&member.group, address));
        let thread = namespace.open().await?;
        plug(link_id(address), address, &provider.options.network, self.config.range, thread.id).await?;
        Ok(Some(namespace.0))
    }

    pub(super) async fn close_network(&self, member: &MemberRecord) -> Result<(), ErrorKind> {
        let Some(address) = member.network.filter(|_| member.provides_network) else { return Ok(()) };
        let _turn = CHANGING.lock().await;
        unplug(link_id(address)).await?;
        self.namespace(&member.group, address).remove();
        Ok(())
    }

    /// Removes the namespace that a member provides. The next start of a member makes it again.
    pub(in crate::containers) async fn close_shared_network(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(record) = self.record_of(container)? else { return Ok(()) };
        self.close_network(&record).await
    }

    /// Holds TCP on the loopback interfaces that these containers share, or passes it again.
    pub(in crate::containers) async fn hold_loopback(
        &self,
        members: &[&Deploy],
        is_held: bool,
    ) -> Result<(), ErrorKind> {
        let namespaces: BTreeSet<_> = members
            .iter()
            .filter(|one| one.shares_network())
            .filter_map(|one| Some(self.namespace(&one.group_key()?, one.address)))
            .collect();
        all(namespaces.iter().map(|namespace| namespace.hold_loopback(is_held).err_into())).await.map(drop)
    }
}
