//! Gives the source of a move its first checkpoint, once it has swapped roles with its standby: the files of its frozen container.
//!
//! Invariant: that is tried once, before the container is released, and never replaces a checkpoint of the new owner.

use std::io;
use std::os::unix::net::UnixStream;

use godwit_config::storage::layout::STANDBY;
use godwit_containers::migration::saved::Saver;
use godwit_containers::traits::ProtectionOps;
use godwit_ledger::block::Height;
use godwit_ledger::failover::Input;
use godwit_options::error::chain;
use godwit_pack::{Sender, Store};
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, Epoch, Hash, encode};
use tokio::task::spawn_blocking;
use tracing::info;

use super::Protector;

impl Protector {
    /// Returns once this site's store has the files with which a container has left, if it is to have them.
    pub(super) async fn keep_departed(&self, container: ContainerId) {
        let _turn = self.departures.take(container).await;
        let Some((term, epoch)) = self.context.ledger.borrow().swapped_role(&self.context.me, &container) else {
            return;
        };
        if !self.path(STANDBY, container).exists()
            && let Err(error) = self.store_own_files(container, term, epoch).await
        {
            info!(%container, %error, "cannot keep the files of a container that has left: its owner sends them");
        }
    }

    async fn store_own_files(&self, container: ContainerId, term: Height, epoch: Epoch) -> io::Result<()> {
        let (_turn, directory) = (self.stores.seize(container).await, self.path(STANDBY, container));
        let (images, (near, far)) = (self.note_store(container).await?, UnixStream::pair()?);
        let receive = move || Store::open(&directory)?.receive(&far, &far, |_, _| Ok(()), |_| {});
        let received = spawn_blocking(receive);
        let sent = self.send_own_files(near, container, term, epoch).await;
        // The store's lock outlasts its writer, which ends with the stream.
        let received = received.await?;
        sent.or_else(|error| received.and(Err(error)))?;
        for held in &images {
            // The readiness check tries again, and reports a failure.
            drop(self.hold_image(held).await);
        }
        Ok(())
    }

    async fn send_own_files(
        &self,
        stream: UnixStream,
        container: ContainerId,
        term: Height,
        epoch: Epoch,
    ) -> io::Result<()> {
        let open = move || Sender::new(Box::new(stream.try_clone()?), Some(Box::new(stream)));
        let (sender, members) = (spawn_blocking(open).await??, self.members(&container));
        let saver = Saver::new(sender).with_followers(&members[1..]).for_departure();
        saver.set_stopped(members.into_iter().filter(|id| self.context.stopped().has(id)).collect());
        let saved = self.context.runtime.save(container, saver.clone(), self.saving_dir(container), false).await;
        let saved = saved.map_err(|error| io::Error::other(chain(&error)))?;
        let (taken, content, root) = (saved.taken, Content::Files, Hash(saved.root));
        // The ledger knows the membership at which the new owner has got the container.
        let body = Checkpoint { container, epoch, term, sequence: 1, lease_membership: 0, taken, content, root };
        let signed = self.sign(body)?;
        let statement = encode(&signed).map_err(io::Error::other)?;
        spawn_blocking(move || saver.commit(Some(saved.root), &statement)).await??;
        self.event_loop.tell(|_, core| core.enqueue_failover(Input::Stored(signed)));
        Ok(())
    }
}
