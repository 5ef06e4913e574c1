//! Carries out the API's commands at the site that they concern, which may be this one.
//!
//! ```text
//! API ─► requests ─► start ─┬─ this site ───────────────────────────────────┬─► execute ─► event loop, engine
//!                           └─ send ══ `command` stream ══► serve, authority ┘
//! ```
//!
//! A command runs in tasks of its own, and its result is a stream of [`Frame`]s either way. A command for a container that has
//! moved meanwhile is repeated at the new owner.
//!
//! Invariant: a command that may have had an effect is never repeated.

mod application;
mod authority;
mod cursor;
mod deploy;
mod exec;
mod execute;
mod logs;
mod requests;
mod transport;
mod variants;
pub mod wire;

use std::sync::Arc;
use std::time::Duration;

use ed25519_dalek::SigningKey;
use godwit_deadline::scaled;
use godwit_ledger::state::State;
use godwit_net::{Endpoint, Protocol};
use godwit_protocol::{ContainerId, Hash, SiteId};
use serde::de::DeserializeOwned;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::timeout;
use tracing::debug;

use super::LoopCommand;
use super::handlers::unknown;
use super::handoff::ImageTransfers;
use crate::api::caller::Caller;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Notice;
use crate::api::view::ExecInput;
use crate::runtime::traits::ContainerRuntime;
pub(super) use application::volumes_in_use;
pub(super) use exec::ExecSessions;
pub(super) use variants::VariantSearch;
use wire::{Frame, Operation};

/// Frames and inputs that wait between a command and its reader.
const QUEUE_MAX: usize = 16;

/// How often a command is sent while its addressee says that the container is elsewhere. One of the two ledgers lags then.
const ATTEMPTS_MAX: usize = 25;

/// The longest wait for a block between two attempts.
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(200);

/// How long an answer waits until this site's ledger shows its effect.
const CATCH_UP: Duration = Duration::from_secs(3);

/// Sends, serves and executes commands.
pub(super) struct Remote {
    pub net: Endpoint,
    pub key: SigningKey,
    pub ledger: watch::Receiver<State>,
    pub commands: mpsc::UnboundedSender<LoopCommand>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub images: ImageTransfers,
    pub notices: broadcast::Sender<Notice>,
    /// A `Bind` record replaces a container's whole list, so two updates in flight would undo each other.
    pub binding: tokio::sync::Mutex<()>,
    pub usage: super::reads::UsageLog,
}

/// Where a command goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// To the container's owner.
    Container(ContainerId),
    Site(SiteId),
}

/// A command that this site carries out.
struct Order {
    container: Option<ContainerId>,
    operation: Operation,
    /// The site that gave it, which may be this one.
    sender: SiteId,
    /// Unique to the command, and known to both sites.
    nonce: Hash,
}

/// A command in progress. Dropping it cancels the command, as far as that is possible.
struct Session {
    site: SiteId,
    nonce: Hash,
    frames: mpsc::Receiver<Frame>,
    input: mpsc::Sender<ExecInput>,
}

impl Session {
    async fn next(&mut self) -> Result<Frame, ApiProblem> {
        match self.frames.recv().await {
            Some(Frame::Problem(problem)) => Err(problem),
            Some(frame) => Ok(frame),
            None => Err(super::stopping()),
        }
    }
}

impl Remote {
    /// Begins to serve other sites' commands. To be called once for an endpoint.
    pub fn serve(self) -> Arc<Self> {
        let this = Arc::new(self);
        // The endpoint owns this closure, and `this` owns the endpoint.
        let weak = Arc::downgrade(&this);
        this.net.serve(Protocol::Command, move |sender, stream| {
            let this = weak.upgrade();
            async move {
                if let Some(this) = this
                    && let Err(error) = this.accept(sender, stream).await
                {
                    debug!(from = %sender.short(), %error, "a command's stream broke");
                }
            }
        });
        this
    }

    /// Carries out an operation that has one answer.
    pub async fn ask<T: DeserializeOwned>(
        self: &Arc<Self>,
        target: Target,
        caller: &Caller,
        operation: Operation,
    ) -> Result<T, ApiProblem> {
        let (_, frame) = self.start(target, caller, operation).await?;
        self.answer_in(frame).await
    }

    async fn answer_in<T: DeserializeOwned>(&self, frame: Frame) -> Result<T, ApiProblem> {
        let Frame::Answer { height, value } = frame else { return Err(unexpected()) };
        let mut ledger = self.ledger.clone();
        drop(timeout(scaled(CATCH_UP), ledger.wait_for(|state| state.height().0 >= height)).await);
        serde_json::from_value(value).map_err(|_| unexpected())
    }

    /// Starts a command at its target, and returns its first frame.
    async fn start(
        self: &Arc<Self>,
        target: Target,
        caller: &Caller,
        operation: Operation,
    ) -> Result<(Session, Frame), ApiProblem> {
        let mut ledger = self.ledger.clone();
        for _ in 0..ATTEMPTS_MAX {
            let (site, container) = match target {
                Target::Site(site) => (site, None),
                Target::Container(id) => {
                    let owner = ledger.borrow_and_update().container(&id).map(|known| known.owner);
                    (owner.ok_or_else(|| unknown(&id))?, Some(id))
                }
            };
            let mut session = if site == self.net.site() {
                self.spawn(Order { container, operation: operation.clone(), sender: site, nonce: Hash::ZERO })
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

    /// A member's name, or the beginning of its id.
    pub fn name_of(&self, site: &SiteId) -> String {
        self.ledger.borrow().member(site).map_or_else(|| site.short(), |member| member.name.to_string())
    }
}

fn unexpected() -> ApiProblem {
    ApiProblem::new(Kind::Failed, "the other site's answer does not fit the command")
        .remedy("compare the two sites' versions in `godwit sites`")
}
