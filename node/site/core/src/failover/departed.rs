//! Gives the source of a move its first checkpoint, once it has swapped roles with its standby: the files of its frozen container.
//!
//! Invariant: that is tried once, before the release removes a file, and never replaces a checkpoint of the new owner. The store's
//! directory marks the attempt.

use std::io;
use std::os::unix::net::UnixStream;

use godwit_config::storage::layout::STANDBY;
use godwit_containers::traits::ProtectionOps;
use godwit_containers::{Error, ErrorKind};
use godwit_ledger::block::Height;
use godwit_ledger::failover::Input;
use godwit_options::error::chain;
use godwit_pack::Store;
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, Epoch, Hash, encode};
use tokio::task::spawn_blocking;
use tracing::info;

use super::Protector;
use super::copy::saver_on;

impl Protector {
    /// Returns once this site's store has the files with which a container has left, if it is to have them.
    pub(super) async fn store_own_files(&self, container: ContainerId) {
        let _turn = self.departures.take(container).await;
        let Some(role) = self.context.ledger.borrow().swapped_role(&self.context.me, &container) else { return };
        if !self.path(STANDBY, container).exists()
            && let Err(error) = self.fill_store(container, role).await
        {
            info!(%container, %error, "cannot keep the files of a container that has left: its owner sends them");
        }
    }

    async fn fill_store(&self, container: ContainerId, role: (Height, Epoch)) -> io::Result<()> {
        let (_turn, directory) = (self.stores.seize(container).await, self.path(STANDBY, container));
        self.event_loop.tell(move |failover, _| failover.stores.extend([container]));
        let mut store = spawn_blocking(move || Store::open(&directory)).await??;
        self.vet(container, &self.needs_of(container).await).await.map_err(io::Error::other)?;
        let (near, far) = UnixStream::pair()?;
        let received = spawn_blocking(move || store.receive(&far, &far, |_, _| Ok(()), |_| {}));
        let sent = self.send_own_files(near, container, role).await;
        // The store's lock outlasts its writer, which ends with the stream.
        let received = received.await?;
        sent.or_else(|error| received.and(Err(error)))
    }

    async fn send_own_files(&self, to: UnixStream, container: ContainerId, role: (Height, Epoch)) -> io::Result<()> {
        let (runtime, members, dir) = (&self.context.runtime, self.members(&container), self.saving_dir(container));
        let saver = saver_on(to, &members)?.for_departure();
        self.note_stopped(&saver, &members);
        let (content, saved) = match runtime.save(container, saver.clone(), dir.clone(), false).await {
            Err(Error { cause: ErrorKind::AlreadyRan { code }, .. }) if (self.stays_stopped)(container, code).await => {
                (Content::Stopped, runtime.save_stopped(container, saver.clone(), dir).await)
            }
            saved => (Content::Files, saved),
        };
        let saved = saved.map_err(|error| io::Error::other(chain(&error)))?;
        let ((term, epoch), taken, root) = (role, saved.taken, Hash(saved.root));
        // The ledger knows the membership at which the new owner has got the container.
        let body = Checkpoint { container, epoch, term, sequence: 1, lease_membership: 0, taken, content, root };
        let signed = self.sign(body)?;
        let statement = encode(&signed).map_err(io::Error::other)?;
        spawn_blocking(move || saver.commit(Some(saved.root), &statement)).await??;
        self.event_loop.tell(|_, core| core.enqueue_failover(Input::Stored(signed)));
        Ok(())
    }
}
