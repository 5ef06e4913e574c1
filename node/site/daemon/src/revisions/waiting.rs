//! Defers the revision of a running job, and installs it between two runs.
//!
//! The owner stores the signed order, and later passes it through all checks again. A signature is for one epoch, so after a move the
//! former owner signs the same revision anew and sends it on, if it may revise the job.

use std::env::consts::ARCH;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::acting;
use godwit_api::caller::{Caller, UserRole};
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::{ImageChoice, RevisionOrder};
use godwit_api::operation::{Operation, Target, unexpected};
use godwit_api::view::{JobView, Revised, RevisionOutcome};
use godwit_containers::traits::StateOps;
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::admission::{ADMIN_MARK, Principal, Way};
use godwit_daemon_core::keeper::{Backoffs, Next, Outcome, Retry, Tasks, changes};
use godwit_daemon_core::lifecycle::jobs::is_job;
use godwit_daemon_core::problem::{unknown, unsaved};
use godwit_daemon_core::waiting_revisions::{OrderingUser, WaitingRevision};
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::revision::Revision;
use godwit_protocol::{ContainerId, Hash, Millis, Signed};
use tokio::sync::mpsc;

use super::{Revisions, refused};

/// The life of the signature on a revision that may wait for a run. A failed one is reported for as long again.
pub(super) const SIGNATURE_LIFE: Millis = Millis(7 * 86_400_000);

/// A signature with a shorter life is from a site that expects the revision at once.
const LIFE_LEAST: Millis = Millis(3_600_000);

const POLL: Duration = Duration::from_millis(500);
const RETRY: Retry = Retry::up_to(Duration::from_secs(15));

/// The failures in a row after which a revision is given up, unless the last is a site's or the ledger's silence.
const ATTEMPTS: u32 = 5;

struct Attempts {
    tasks: Tasks<ContainerId, (WaitingRevision, Result<(), ApiProblem>)>,
    backoffs: Backoffs<ContainerId>,
}

impl Revisions {
    /// Whether a revision would end a job's run, and its signer lets it wait.
    pub(super) async fn must_wait(&self, revision: &Revision) -> bool {
        let is_job = is_job(&self.context.ledger.borrow(), &revision.container);
        is_job
            && revision.restarts
            && revision.expires.since(now()) > LIFE_LEAST
            && matches!(self.context.runtime.state(revision.container).await, Ok(godwit_containers::State::Running))
    }

    /// Stores a checked order, and completes its answer.
    pub(super) async fn defer(
        &self,
        mut order: RevisionOrder,
        way: Way,
        mut revised: Revised,
    ) -> Result<Revised, ApiProblem> {
        let (Some(signed), Way::Update(principal)) = (order.signed.take(), way) else { return Err(unexpected()) };
        let (state, container, expires) =
            (self.context.ledger.borrow().clone(), revised.container, signed.body.expires);
        // The ledger would check these at once, and this site may later sign in the author's place.
        signed.clone().verify(&state.mesh()).map_err(|_| refused(&Refusal::RevisionForged))?;
        state.check_reviser(&signed.author, &container).map_err(|why| refused(&why))?;
        let epoch = state.container(&container).map(|known| known.epoch);
        let has_later =
            self.context.waiting_revisions.get(container).is_some_and(|its| its.signed.body.expires > expires);
        if has_later || epoch != Some(signed.body.epoch) {
            return Err(refused(&Refusal::StaleRevision));
        }
        let user = match principal {
            Principal::Local(Caller { name, role, tenant }) => OrderingUser::Local { name, role, tenant },
            Principal::Remote(home, name) => OrderingUser::Remote(home, name),
        };
        (revised.revision, revised.outcome) = (order.base, RevisionOutcome::Waiting);
        let (changes, actor) = (revised.changes.clone(), acting::current());
        let waiting = WaitingRevision { order, signed, changes, user, actor, failure: None };
        let replaced = self.context.waiting_revisions.replace_if(container, |_| true, Some(waiting)).await;
        note_dropped(&mut revised, replaced.map_err(unsaved)?.map(|its| its.changes).unwrap_or_default());
        let name = state.container(&container).map(|known| known.register.name.to_string()).unwrap_or_default();
        revised.notes.push(format!(
            "{name} is in a run, and its site updates it after that; `godwit rollback {name}` cancels the update"
        ));
        Ok(revised)
    }

    /// Drops a local job's waiting revision, and notes what is lost by that. Returns whether there was one.
    pub(super) async fn drop_waiting(&self, revised: &mut Revised) -> Result<bool, ApiProblem> {
        let dropped = self.context.waiting_revisions.replace_if(revised.container, |old| old.is_some(), None).await;
        let Some(dropped) = dropped.map_err(unsaved)? else { return Ok(false) };
        note_dropped(revised, dropped.changes);
        Ok(true)
    }

    /// Has a job's owner drop its waiting revision, because a later update asks for the present one.
    pub(super) async fn cancel_waiting(&self, revised: &mut Revised, caller: &Caller) -> Result<(), ApiProblem> {
        let container = revised.container;
        let job: JobView = self.remote.ask(Target::Container(container), caller, Operation::Runs).await?;
        if !job.waiting_changes.is_empty() {
            let cancelled: Revised =
                self.remote.ask(Target::Container(container), caller, Operation::CancelUpdate).await?;
            revised.notes.extend(cancelled.notes);
        }
        Ok(())
    }

    pub fn keep_waiting_revisions(self: Arc<Self>) {
        let keeper = self.context.keepers.define("job-updates", "update jobs after their runs");
        let (stored, attempts) = (
            self.context.waiting_revisions.subscribe(),
            Attempts { tasks: keeper.tasks(), backoffs: Backoffs::default() },
        );
        keeper
            .woken_by(changes(&stored))
            .paced(POLL)
            .spawn((self, attempts), |(this, attempts)| Box::pin(this.tend_waiting(attempts)));
    }

    async fn tend_waiting(self: &Arc<Self>, Attempts { tasks, backoffs }: &mut Attempts) -> Outcome {
        for (container, (waiting, result)) in tasks.take_finished() {
            let Err(problem) = result else { continue };
            let is_passing = matches!(problem.kind, Kind::Unavailable | Kind::Timeout);
            if backoffs.fail(container, RETRY, Instant::now()) >= ATTEMPTS && !is_passing {
                self.settle_waiting(waiting, Some(problem.error)).await?;
            }
        }
        let all = self.context.waiting_revisions.all();
        backoffs.retain(|id| all.get(id).is_some_and(|its| its.failure.is_none()));
        let next = Next::poll_if(!all.is_empty(), POLL);
        for (container, waiting) in all {
            let state = self.context.ledger.borrow().clone();
            if tasks.is_busy(&container) || state.trial(&container).is_some() {
                continue;
            }
            if is_obsolete(&state, &waiting) {
                self.settle_waiting(waiting, None).await?;
            } else if waiting.failure.is_none()
                && !backoffs.is_paused(&container, Instant::now())
                && self.takes_revision(&state, container)
            {
                let this = Arc::clone(self);
                tasks.start(
                    container,
                    acting::scope(waiting.actor.clone(), async move {
                        (waiting.clone(), Box::pin(this.install_waiting(&state, waiting)).await)
                    }),
                );
            }
        }
        Ok(next)
    }

    /// Whether a job is between two runs here, or has arrived at another site.
    fn takes_revision(&self, state: &State, container: ContainerId) -> bool {
        let Some(known) = state.container(&container).filter(|known| known.open.is_none()) else { return false };
        known.owner != self.context.me
            || self.context.allows_at(state, &container, Request::Draft)
                && self.lifecycle.job_logs().get(container).is_none_or(|log| !log.is_open())
    }

    async fn install_waiting(self: &Arc<Self>, state: &State, waiting: WaitingRevision) -> Result<(), ApiProblem> {
        let (signed, container) = (self.renewed(state, &waiting.signed)?, waiting.signed.body.container);
        let known = state.container(&container).ok_or_else(|| unknown(&container))?;
        let (author, image) = (signed.author, signed.body.image.id);
        let mut order = RevisionOrder { signed: Some(signed), ..waiting.order.clone() };
        // The image's name may mean another image by now.
        order.offered = (image != known.register.image.id).then(|| (image, Text::clipped(ARCH)));
        order.image = if order.offered.is_some() { ImageChoice::Exact(image) } else { ImageChoice::Present };
        let (principal, caller) = identities(waiting.user.clone());
        if known.owner != self.context.me {
            let revised: Revised = self.order(container, &caller, order).await?;
            return self.settle_waiting(waiting, revised.reason).await;
        }
        if author != self.context.me {
            self.event_loop.core(|core| core.check_ledger("a change from another site")).await??;
        }
        let (out, _) = mpsc::channel(1);
        let answer =
            Box::pin(self.revise_here(container, order, Way::Update(principal), (author, Hash::ZERO, &out))).await?;
        match self.remote.answer_in::<Revised>(answer).await?.reason {
            Some(reason) => self.settle_waiting(waiting, Some(reason)).await,
            None => Ok(()),
        }
    }

    /// The signed revision for the job's present epoch and next number, which a move or an interrupted attempt has changed.
    fn renewed(&self, state: &State, signed: &Signed<Revision>) -> Result<Signed<Revision>, ApiProblem> {
        let Revision { container, epoch, number, expires, .. } = signed.body;
        let next = state.next_revision(&container, expires).ok_or_else(|| unknown(&container))?;
        if (next.epoch, next.number) == (epoch, number) {
            return Ok(signed.clone());
        }
        for site in [signed.author, self.context.me] {
            state.check_reviser(&site, &container).map_err(|why| refused(&why))?;
        }
        let revision = Revision { epoch: next.epoch, number: next.number, ..signed.body.clone() };
        Ok(Signed::sign(&state.mesh(), &self.context.key, revision)
            .map_err(|bad| ApiProblem::failed(&bad))?
            .into_signed())
    }

    /// Removes a revision, or keeps it with its failure for `godwit health`. A revision that has replaced it stays.
    async fn settle_waiting(&self, waiting: WaitingRevision, failure: Option<String>) -> Result<(), ApiProblem> {
        let (container, signed) = (waiting.signed.body.container, waiting.signed.clone());
        let failed = failure.map(|why| {
            tracing::warn!(%container, why, "cannot update a job after its run");
            WaitingRevision { failure: Some(why), ..waiting }
        });
        let revisions = &self.context.waiting_revisions;
        revisions
            .replace_if(container, move |old| old.is_some_and(|its| its.signed == signed), failed)
            .await
            .map(drop)
            .map_err(unsaved)
    }
}

/// Whether the job is gone or has a later revision, or the waiting one has expired long ago.
fn is_obsolete(state: &State, WaitingRevision { order, signed, .. }: &WaitingRevision) -> bool {
    state.container(&signed.body.container).is_none()
        || state.revision(&signed.body.container) > order.base
        || now().since(signed.body.expires) > SIGNATURE_LIFE
}

/// A user for this site's admission, and for a command to another site.
fn identities(user: OrderingUser) -> (Principal, Caller) {
    match user {
        OrderingUser::Local { name, role, tenant } => {
            let caller = Caller { name, role, tenant };
            (Principal::Local(caller.clone()), caller)
        }
        OrderingUser::Remote(home, name) => {
            let role = if name.as_str().starts_with(ADMIN_MARK) { UserRole::Admin } else { UserRole::Deployer };
            let caller = Caller { name: name.to_string(), role, tenant: home.tenant.as_ref().map(ToString::to_string) };
            (Principal::Remote(home, name), caller)
        }
    }
}

/// Names the fields of a dropped revision that its successor does not set.
fn note_dropped(revised: &mut Revised, mut fields: Vec<String>) {
    fields.retain(|field| !revised.changes.contains(field));
    if !fields.is_empty() {
        revised.notes.push(format!("the update that waited for the end of the run is dropped: {}", fields.join(", ")));
    }
}
