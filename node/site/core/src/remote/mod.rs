//! Delivers an operation to the site that it concerns, which may be this one. It executes nothing itself.
//!
//! ```text
//! start ─┬─ this site ──────────────────────────┬─► Execution
//!        └─ send ══ `command` stream ══► accept ┘
//! ```
//!
//! The result is a stream of [`Frame`]s either way. A command for a container that has moved meanwhile is repeated at
//! the new owner.
//!
//! Invariant: a command that may have had an effect is never repeated.

mod transport;
pub mod wire;

use std::sync::Arc;
use std::time::Duration;

use godwit_api::acting;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Scope, Target, unexpected};
use godwit_api::view::ExecInput;
use godwit_net::Protocol;
use godwit_os::deadline::scaled;
use godwit_protocol::actor::Actor;
use godwit_protocol::{ContainerId, Hash, Signed, SiteId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;
use wire::Frame;

use super::admission::Principal;
use super::context::SiteContext;
use super::problem::{stopping, unknown};

/// The capacity of a command's channels of frames and inputs.
pub const QUEUE_MAX: usize = 16;

/// The maximum number of attempts while the addressee answers `Moved`, which means that one of the two ledgers lags.
const ATTEMPTS_MAX: usize = 25;

/// The longest wait for a block between two attempts.
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(200);

/// The longest time for which an answer is held back until this site's ledger shows the command's effect.
const CATCH_UP: Duration = Duration::from_secs(3);

/// Refuses a site that gets no commands.
type CheckAddressee = dyn Fn(&SiteId) -> Result<(), ApiProblem> + Send + Sync;

/// Sends commands to their targets, and receives those of other sites.
pub struct Remote {
    context: Arc<SiteContext>,
    check_addressee: Box<CheckAddressee>,
    executions: mpsc::UnboundedSender<Execution>,
}

/// A command for this site to execute, with the executor's ends of its [`Session`].
pub struct Execution {
    pub container: Option<ContainerId>,
    pub operation: Operation,
    /// The site that gave the command, which may be this one.
    pub sender: SiteId,
    pub principal: Principal,
    pub actor: Option<Actor>,
    /// The nonce of the command's stream, by which both sites identify its image transfer. Zero for a local command.
    pub nonce: Hash,
    /// The command as another site has signed it. The executor must authorise it.
    pub signed: Option<wire::Command>,
    pub inputs: mpsc::Receiver<ExecInput>,
    pub out: mpsc::Sender<Frame>,
}

/// A command in progress. Dropping it cancels the command, as far as that is possible.
pub struct Session {
    pub site: SiteId,
    pub nonce: Hash,
    frames: mpsc::Receiver<Frame>,
    pub input: mpsc::Sender<ExecInput>,
}

impl Session {
    pub async fn next(&mut self) -> Result<Frame, ApiProblem> {
        match self.frames.recv().await {
            Some(Frame::Problem(problem)) => Err(problem),
            Some(frame) => Ok(frame),
            None => Err(stopping()),
        }
    }
}

impl Remote {
    /// Begins to accept other sites' commands, and returns the queue of all commands for this site. Open streams and API
    /// connections bound its length. To be called once for an endpoint.
    pub fn serve(
        context: Arc<SiteContext>,
        check_addressee: Box<CheckAddressee>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Execution>) {
        let (executions, queue) = mpsc::unbounded_channel();
        let this = Arc::new(Self { context, check_addressee, executions });
        for protocol in [Protocol::RawCommand, Protocol::Command] {
            // The endpoint owns this closure, and `this` owns the endpoint.
            let weak = Arc::downgrade(&this);
            this.context.net.serve(protocol, move |sender, stream| {
                let this = weak.upgrade();
                async move {
                    if let Some(this) = this
                        && let Err(error) = this.accept(sender, stream, protocol).await
                    {
                        debug!(from = %sender.short(), %error, "a command's stream broke");
                    }
                }
            });
        }
        (this, queue)
    }

    /// Carries out an operation that has one answer.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        target: Target,
        caller: &Caller,
        operation: Operation,
    ) -> Result<T, ApiProblem> {
        let (_, frame) = self.start(target, caller, operation).await?;
        self.answer_in(frame).await
    }

    /// Decodes an answer, once this site's ledger shows its effect.
    pub async fn answer_in<T: DeserializeOwned>(&self, frame: Frame) -> Result<T, ApiProblem> {
        let Frame::Answer { height, value } = frame else { return Err(unexpected()) };
        let mut ledger = self.context.ledger.clone();
        drop(timeout(scaled(CATCH_UP), ledger.wait_for(|state| state.height().0 >= height)).await);
        serde_json::from_value(value).map_err(|_| unexpected())
    }

    /// The last frame of a command that this site has executed.
    pub fn answer(&self, result: Result<impl Serialize, ApiProblem>) -> Result<Frame, ApiProblem> {
        let value = serde_json::to_value(result?).map_err(|error| ApiProblem::failed(&error))?;
        Ok(Frame::Answer { height: self.context.ledger.borrow().height().0, value })
    }

    /// Starts a command at its target, and returns its first frame.
    pub async fn start(
        &self,
        target: Target,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(Session, Frame), ApiProblem> {
        let mut ledger = self.context.ledger.clone();
        crate::gate::check_operation(&ledger.borrow(), &operation)?;
        for _ in 0..ATTEMPTS_MAX {
            let (site, container) = match target {
                Target::ThisSite => (self.context.me, None),
                Target::Site(site) => (site, None),
                Target::Container(id) if operation.scope().1 == Scope::Local => (self.context.me, Some(id)),
                Target::Container(id) => {
                    let owner = ledger.borrow_and_update().container(&id).map(|known| known.owner);
                    (owner.ok_or_else(|| unknown(&id))?, Some(id))
                }
            };
            let mut session = if site == self.context.me || operation.scope().1 == Scope::Local {
                self.execute_here(container, operation.clone(), Principal::Local(caller.clone()), None)
            } else {
                self.send(site, container, caller, &operation).await?
            };
            match session.next().await? {
                Frame::Moved => drop(timeout(scaled(BETWEEN_ATTEMPTS), ledger.changed()).await),
                frame => return Ok((session, frame)),
            }
        }
        Err(ApiProblem::new(Kind::Unavailable, "the container is not at the site that this site's ledger names")
            .remedy("one of the two sites is catching up: try again, and compare their heights in `godwit sites`"))
    }

    fn execute_here(
        &self,
        container: Option<ContainerId>,
        operation: Operation,
        principal: Principal,
        signed: Option<Signed<wire::Command>>,
    ) -> Session {
        let ((out, frames), (input, inputs)) = (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
        let (sender, nonce) = signed.as_ref().map_or((self.context.me, Hash::ZERO), |it| (it.author, it.body.nonce));
        let signed = signed.map(|signed| signed.body);
        let actor = acting::current();
        drop(self.executions.send(Execution {
            container,
            operation,
            sender,
            principal,
            actor,
            nonce,
            signed,
            inputs,
            out,
        }));
        Session { site: self.context.me, nonce, frames, input }
    }
}
