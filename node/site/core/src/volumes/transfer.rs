//! Moves a volume that no container uses to another site.
//!
//! ```text
//! source                                          target
//!   locks and scans it; ledger: Yield
//!   |-- command FetchVolume ------------------------>|  checks the yield, the source and its room
//!   |<= `volume` stream: token, layer session ======>|  verifies each chunk, and syncs
//!   |<- answer --------------------------------------|  ledger: Receipt; gives the tree its name
//!   deletes it; ledger: Forget
//! ```
//!
//! The ledger is the journal: after any interruption the upkeep aborts the move, or finishes it.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_containers::disk::free_bytes;
use godwit_layer::{Form, Limits, Moment, Receiver, Scanner, Sender, SessionError};
use godwit_ledger::state::{KeptVolume, State, VolumeOrigin, VolumeStatus};
use godwit_net::{Endpoint, OnCut, Protocol};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::operator::TenantName;
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::record::volume::{VolumeEntry, VolumeStep};
use godwit_protocol::volume::VolumeId;
use godwit_protocol::{Hash, SiteId};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy_bidirectional_with_sizes};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use tracing::{debug, info};

use super::{Volumes, not_kept};
use crate::lifecycle::adoption::missing_files;
use crate::problem::{stopping, unsaved};
use crate::remote::wire::Frame;
use crate::volume_store::{create, token};

/// The time within which a stream's token arrives, and the target's ledger has the yield.
const OPENING: Duration = Duration::from_secs(10);

/// The bytes that a volume leaves free on the target's disk.
const RESERVE: u64 = 64 << 20;

/// The size of the buffers between a stream and its socket.
const BUFFER: usize = 256 << 10;

/// The time between two reports of progress.
const PROGRESS: Duration = Duration::from_millis(250);

/// For each move from this site, by its token and target: the socket of the thread that sends the files.
#[derive(Clone, Default)]
pub(super) struct Outgoing(Arc<Mutex<BTreeMap<(Hash, SiteId), UnixStream>>>);

/// Withdraws a socket that no stream has taken, which ends its thread.
struct Offered<'a>(&'a Outgoing, (Hash, SiteId));

impl Drop for Offered<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

impl Outgoing {
    pub fn serve(net: &Endpoint) -> Self {
        let this = Self::default();
        let shared = this.clone();
        net.serve_transfers(Protocol::Volume, move |site, mut stream| {
            let shared = shared.clone();
            let served = async move {
                let mut token = Hash::ZERO;
                timeout(scaled(OPENING), stream.read_exact(&mut token.0)).await??;
                let socket = shared.0.lock().remove(&(token, site)).ok_or(io::ErrorKind::NotFound)?;
                join(socket, stream).await
            };
            async move { served.await.unwrap_or_else(|error| debug!(%site, %error, "volume.stream_ended")) }
        });
        this
    }
}

async fn join(mut socket: UnixStream, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    copy_bidirectional_with_sizes(&mut socket, &mut stream, BUFFER, BUFFER).await.map(drop)
}

fn socket_pair() -> Result<(UnixStream, BlockingStream), ApiProblem> {
    let (ours, theirs) = BlockingStream::pair().map_err(failed)?;
    Ok((ours.set_nonblocking(true).and_then(|()| UnixStream::from_std(ours)).map_err(failed)?, theirs))
}

fn failed(error: impl std::error::Error + 'static) -> ApiProblem {
    ApiProblem::failed(&error)
}

fn conflict(error: String, remedy: impl Into<String>) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, error).remedy(remedy)
}

/// Whether a site's operator is the one whose tenant has a volume.
pub(super) fn is_home(state: &State, site: &SiteId, kept: &KeptVolume) -> bool {
    state.operator_of(site).is_some_and(|key| state.operator_scopes(key, kept.tenant()).contains(&kept.entry.id.scope))
}

/// A volume stays with its site's operator, or returns to its own. That one takes no volume which a stranger has merely declared.
pub(super) fn check_target(state: &State, target: &SiteId, kept: &KeptVolume) -> Result<(), ApiProblem> {
    let (name, is_proved) = (kept.name(), matches!(kept.origin, VolumeOrigin::Container(..)));
    if state.kept_volume(&kept.entry.id, target).is_some() {
        let remedy = format!("see `godwit volume list`, and run `godwit volume choose {name} --site SITE`");
        return Err(conflict(format!("the target has a volume `{name}` too"), remedy));
    }
    if state.are_of_one_operator(target, &kept.entry.site) || is_proved && is_home(state, target, kept) {
        return Ok(());
    }
    let remedy = format!("copy it with `godwit volume export {name}` and `godwit volume import`");
    Err(conflict("the two sites have different operators".to_owned(), remedy))
}

impl Volumes {
    /// Whether the constraints of a volume's last container allow a site. A pin was for that container alone.
    pub(super) fn allows(&self, state: &State, target: &SiteId, kept: &KeptVolume) -> bool {
        let VolumeOrigin::Container(_, constraints) = &kept.origin else { return true };
        let operators =
            constraints.operators.iter().map(|key| KeyReplacement::follow(&self.context.operator.replaced, *key));
        let constraints = Constraints { operators: List::first(operators), ..constraints.clone() };
        state.check_constraints(&constraints, target, target).is_ok()
    }

    /// The source's side. `is_confined` holds the move to the last container's constraints. Dropping the future aborts it.
    pub async fn send(
        self: &Arc<Self>,
        (of, name): (&VolumeScope, &str),
        (target, is_confined): (SiteId, bool),
        out: Option<&mpsc::Sender<Frame>>,
    ) -> Result<(), ApiProblem> {
        self.event_loop.core(|core| core.check_awake().and_then(|()| core.check_ledger("moving a volume"))).await??;
        self.context.carry_kept_volumes(of.tenant.as_ref())?;
        self.settle().await;
        let lock = self.lock(of, name).await?;
        let (state, id) = (self.state(), VolumeId::new(of.scope, name));
        let kept = state.kept_volume(&id, &self.context.me).ok_or_else(|| not_kept(name))?;
        if !self.context.volume_store().has(&id) {
            return Err(missing_files(name));
        }
        check_target(&state, &target, kept)?;
        if is_confined && !self.allows(&state, &target, kept) {
            let error =
                format!("the constraints of the volume's last container exclude {}", self.context.name_of(&target));
            return Err(conflict(error, "choose another site, or ask the operator to move it"));
        }
        let sent = self.yield_and_serve(kept, of.tenant.clone(), target, out).await;
        drop(lock);
        self.settle().await;
        // The receipt may have been committed although the answer was lost.
        if self.state().kept_volume(&id, &target).is_some_and(|its| its.came_from.is_some()) { Ok(()) } else { sent }
    }

    async fn yield_and_serve(
        &self,
        kept: &KeptVolume,
        tenant: Option<TenantName>,
        target: SiteId,
        out: Option<&mpsc::Sender<Frame>>,
    ) -> Result<(), ApiProblem> {
        let (id, me) = (kept.entry.id.clone(), self.context.me);
        let mut scanner = Scanner::open(&self.context.volume_store().directory(&id), Form::Plain, Limits::default())
            .map_err(failed)?;
        let scanned = spawn_blocking(move || scanner.scan(Moment::Stopped).map(|scanned| (scanner, scanned.tree)));
        let (scanner, tree) = scanned.await.map_err(|_| stopping())?.map_err(failed)?;
        self.event_loop.append(kept.step(VolumeStep::Yield(target))).await?;
        let yielded = self.event_loop.core(move |core| Some(core.ledger.state().kept_volume(&id, &me)?.entry.clone()));
        let (entry, bytes) = (yielded.await?.ok_or_else(|| not_kept(kept.name()))?, tree.data());
        info!(volume = kept.name(), to = self.context.name_of(&target), bytes, "volume: yielded");

        let ((socket, theirs), offered) = (socket_pair()?, Offered(&self.outgoing, (token(&entry), target)));
        self.outgoing.0.lock().insert(offered.1, socket);
        spawn_blocking(move || {
            Sender::open(&theirs, &theirs, &[]).and_then(|mut sender| sender.round(&scanner, &tree))
        });
        let passed = self.pass_expiry(&entry, target).await;
        let fetch = Operation::FetchVolume { entry, tenant, bytes };
        let (mut session, mut frame) = self.remote.start(Target::Site(target), &Caller::local(), fetch).await?;
        while let Frame::Progress { .. } = frame {
            drop(out.map(|out| out.try_send(frame)));
            frame = session.next().await?;
        }
        let () = self.remote.answer_in(frame).await?;
        // A note that did not arrive must not hold a drain up.
        if let Err(problem) = passed {
            let (name, target) = (kept.name(), self.context.name_of(&target));
            self.context.alert(
                format!("{target} will not delete the volume {name} of an unenrolled vehicle: {}", problem.error),
                format!("delete it in time with `godwit volume rm {name}`"),
            );
        }
        Ok(())
    }

    /// The sender's entry, once the ledger shows it as yielded to this site.
    pub(super) async fn await_yield(&self, sender: SiteId, entry: &VolumeEntry) -> Result<KeptVolume, ApiProblem> {
        let (context, mut ledger) = (&self.context, self.context.ledger.clone());
        drop(timeout(scaled(OPENING), ledger.wait_for(|state| state.height() >= entry.since)).await);
        let state = self.state();
        let kept = state
            .kept_volume(&entry.id, &sender)
            .filter(|it| it.entry == *entry && it.status == VolumeStatus::Yielded(context.me));
        let kept = kept.ok_or_else(|| conflict("this site's ledger does not have the move".to_owned(), "try again"))?;
        check_target(&state, &context.me, kept)?;
        Ok(kept.clone())
    }

    /// The target's side.
    pub async fn fetch(
        &self,
        sender: SiteId,
        (entry, tenant, bytes): (VolumeEntry, Option<TenantName>, u64),
        out: &mpsc::Sender<Frame>,
    ) -> Result<(), ApiProblem> {
        let (context, kept) = (&self.context, self.await_yield(sender, &entry).await?);
        if self.event_loop.core(|core| core.check_awake().map(|()| core.site.is_draining())).await?? {
            return Err(conflict(
                "this site is being drained".to_owned(),
                "choose another, or run `godwit drain --off`",
            ));
        }
        let _lock = self.lifecycle.lock_volumes(entry.id.scope, &[kept.name().to_owned()]).await?;
        let guest = context.disk.guest_at(Some(&context.home(kept.tenant().cloned().or(tenant))));
        if let Some(guest) = &guest {
            guest.admit(bytes).await?;
        }
        self.pull(&entry, bytes, out).await?;
        info!(volume = kept.name(), "volume: on disk");
        self.event_loop.append(kept.step(VolumeStep::Receipt)).await?;
        info!(volume = kept.name(), "volume: received");
        Ok(())
    }

    async fn pull(&self, entry: &VolumeEntry, total: u64, out: &mpsc::Sender<Frame>) -> Result<(), ApiProblem> {
        let place = self.context.volume_store().arrival(entry);
        create(&place).map_err(unsaved)?;
        let free = free_bytes(&place).map_err(failed)?.saturating_sub(RESERVE);
        if free < total {
            let error =
                format!("the volume has {} MiB, and the disk has room for {}", total.div_ceil(1 << 20), free >> 20);
            return Err(conflict(error, "free space there, or choose another site"));
        }
        let mut stream =
            self.context.net.open_transfer(entry.site, Protocol::Volume, OnCut::Resume).await.map_err(failed)?;
        stream.write_all(&token(entry).0).await.map_err(failed)?;
        let (mut done, mut told) = (0, Instant::now());
        let stream = InspectReader::new(stream, |bytes: &[u8]| {
            done = total.min(done + bytes.len() as u64);
            if told.elapsed() > PROGRESS {
                told = Instant::now();
                drop(out.try_send(Frame::Progress { done, total }));
            }
        });
        let (socket, theirs) = socket_pair()?;
        let mut receiving = spawn_blocking(move || receive(place, total, &theirs));
        let received = tokio::select! {
            received = &mut receiving => received,
            _ = join(socket, stream) => receiving.await,
        };
        received
            .map_err(|_| stopping())?
            .map_err(|error| failed(error).remedy("the volume stays at its site: try again"))
    }
}

/// Blocks until the tree is whole and on disk.
fn receive(place: PathBuf, data: u64, socket: &BlockingStream) -> Result<(), SessionError> {
    let mut receiver = Receiver::open(&place, Form::Plain, Limits { data, reserve: RESERVE, ..Limits::default() })?;
    let mut session = receiver.greet(socket, socket)?;
    if receiver.round(&mut session)?.lacking > 0 {
        return Err(SessionError::Broken("a file has changed or cannot be read at the source"));
    }
    Ok(receiver.sync()?)
}
