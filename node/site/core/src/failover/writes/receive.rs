//! The standby's end of a `writes` stream: appends the entries to the log in `standby/ID`.
//!
//! Invariant: a log begins only at the checkpoint that the store has, and only that checkpoint's author writes it.

use std::io;
use std::io::ErrorKind::{BrokenPipe, NotConnected, UnexpectedEof};
use std::path::Path;
use std::sync::Arc;

use godwit_config::storage::layout::STANDBY;
use godwit_ledger::failover::Input;
use godwit_net::{PeerStream, Protocol, greet};
use godwit_pack::{ENTRY_MAX, LogWriter};
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, Signed, SiteId, decode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::task::spawn_blocking;
use tracing::warn;

use super::{BEGIN, ENTRY};
use crate::failover::{Protector, standby};

/// Takes a usual entry in one read.
const BUFFER: usize = 64 << 10;

impl Protector {
    pub(in crate::failover) fn serve_logs(self: &Arc<Self>) {
        let this = Arc::clone(self);
        self.context.net.serve(Protocol::Writes, move |owner, stream| {
            let this = Arc::clone(&this);
            async move {
                let has_ended = |kind| matches!(kind, UnexpectedEof | BrokenPipe | NotConnected);
                if let Err(error) = this.serve_log(owner, stream).await
                    && !has_ended(error.kind())
                {
                    warn!(owner = %owner.short(), %error, "cannot log an owner's writes");
                }
            }
        });
    }

    async fn serve_log(&self, owner: SiteId, mut stream: PeerStream) -> io::Result<()> {
        greet(&mut stream).await?;
        let (mut stream, mut container) = (BufReader::with_capacity(BUFFER, stream), ContainerId([0; 16]));
        stream.read_exact(&mut container.0).await?;
        self.check_logs_of(owner, &container)?;
        let ((_turn, interrupted), mut log, mut statement) = (self.logs.seize(container).await, None, None);
        loop {
            let frame = interrupted.run_until_cancelled(read_frame(&mut stream)).await;
            let (kind, body) = frame.ok_or(BrokenPipe)??;
            self.check_logs_of(owner, &container)?;
            match (kind, log.take()) {
                (BEGIN, _) => {
                    let signed = decode::<Signed<Checkpoint>>(&body).map_err(io::Error::other)?;
                    let signed = signed.verify(&self.context.net.mesh()).map_err(io::Error::other)?.into_signed();
                    let (store, first) = (self.path(STANDBY, container), statement.insert(signed).clone());
                    log = Some(spawn_blocking(move || begin(&store, owner, &first, &body)).await??);
                }
                (ENTRY, Some(mut writer)) => {
                    log = Some(spawn_blocking(move || writer.append(&body).map(|()| writer)).await??);
                    if let Some(first) = statement.take() {
                        self.event_loop.tell(|_, core| core.enqueue_failover(Input::Stored(first)));
                    }
                    stream.write_u8(ENTRY).await?;
                    stream.flush().await?;
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }

    fn check_logs_of(&self, owner: SiteId, container: &ContainerId) -> io::Result<()> {
        let state = self.context.ledger.borrow();
        let has_role = state.container(container).is_some_and(|known| known.owner == owner)
            && state.keeps_checkpoint(&self.context.me, container);
        has_role.then_some(()).ok_or_else(|| io::Error::other("this site keeps no checkpoint for it"))
    }
}

async fn read_frame(stream: &mut BufReader<PeerStream>) -> io::Result<(u8, Vec<u8>)> {
    let (kind, length) = (stream.read_u8().await?, stream.read_u32().await? as usize);
    // Memory grows with what arrives.
    let mut body = Vec::with_capacity(length.min(BUFFER));
    if length > ENTRY_MAX || stream.take(length as u64).read_to_end(&mut body).await? < length {
        return Err(UnexpectedEof.into());
    }
    Ok((kind, body))
}

fn begin(store: &Path, owner: SiteId, first: &Signed<Checkpoint>, encoded: &[u8]) -> io::Result<LogWriter> {
    // The disk may have an earlier statement of the same checkpoint.
    let Checkpoint { sequence, taken, lease_membership, .. } = first.body;
    let renewed =
        |stored: Checkpoint| Checkpoint { sequence, taken, lease_membership, content: Content::Files, ..stored };
    let stored = standby::stored_statement(store).filter(|stored| stored.author == owner && first.author == owner);
    if stored.is_none_or(|stored| renewed(stored.body) != first.body) {
        return Err(io::Error::other("its log follows another checkpoint than the stored one"));
    }
    LogWriter::begin(store, &first.body.root.0, encoded)
}
