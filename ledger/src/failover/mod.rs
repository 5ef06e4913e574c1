//! The failover state machine of one site, in its roles: the owner of protected containers, with a lease; their standby, which
//! claims and recovers them; and the validator that grants leases.
//!
//! It follows no events. Each step compares the ledger's state with what this site has, so a restart needs no recovery.
//!
//! Invariant: performs no IO. The host steps it only while its ledger is current, and performs the effects in order.
//! Invariant: leases are measured by [`Now::uptime`], which is never set and counts through a suspend.

mod attempts;
mod claims;
mod exemptions;
pub mod gates;
mod grantor;
mod lease;
mod owner;
mod pace;
mod recovery;
mod standby;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use ed25519_dalek::SigningKey;
use godwit_protocol::protection::{Checkpoint, FailoverMessage, Recovery};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::site::Site;
use godwit_protocol::{ContainerId, Epoch, Millis, RecordId, Signable, Signed, SiteId, Time};

use crate::block::Height;
use crate::state::State;
use claims::Claims;
pub use exemptions::Exemptions;
use grantor::Grantor;
use lease::Lessee;
use owner::Owner;
use recovery::Recoveries;
pub use recovery::{RecoveryOrder, RecoveryResult, may_pass_on, yields_after_reboot};
use standby::Standbys;

/// A record that has not had its effect is appended again after this time.
const AGAIN: Millis = Millis(2_000);

/// The two clocks of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The wall clock.
    pub wall: Time,
    /// The time since the machine's start.
    pub uptime: Time,
}

impl Now {
    /// Both clocks, so much later.
    #[must_use]
    pub fn after(self, span: Millis) -> Self {
        Self { wall: self.wall.after(span), uptime: self.uptime.after(span) }
    }
}

/// A lease that a quorum of the validators has granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// A fence is open only before both of these times.
    pub until: Now,
    /// The membership epoch of its grants.
    pub membership: u64,
}

/// What a site has on disk when it starts.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    /// The value of the last [`Effect::KeepLongestLease`].
    pub longest_lease: Option<Millis>,
    /// Whether the machine has booted since the last process. The owners of its copies may then be booting too.
    pub has_rebooted: bool,
    /// Its complete copies of other sites' containers.
    pub copies: Vec<Signed<Checkpoint>>,
    /// For each container, the last takeover after which it was brought up here.
    pub activated: BTreeMap<ContainerId, RecordId>,
}

/// A request to copy a container to its standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyOrder {
    /// The container.
    pub container: ContainerId,
    /// The epoch at which this site owns it.
    pub epoch: Epoch,
    /// The standby.
    pub standby: SiteId,
    /// The height of the standby's appointment.
    pub term: Height,
    /// The membership epoch of the lease in the container's fence.
    pub lease_membership: u64,
    /// Whether its memory is copied too.
    pub recovery: Recovery,
}

/// The result of a [`CopyOrder`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copied {
    /// The standby has the checkpoint on disk.
    Stored,
    /// The standby has not taken it.
    StandbyFailed,
    /// This site could not take the checkpoint.
    Failed,
}

/// The reason why a standby's copy does not count, by that site's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandbyDoubt {
    /// It has reported no copy of its term.
    Unreported,
    /// It could not start the container.
    Unready,
}

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed, or a block was committed.
    Tick,
    /// A peer's message, over an authenticated connection.
    Message(SiteId, FailoverMessage),
    /// An [`Effect::Fence`] is in force.
    Fenced(ContainerId, Epoch, Lease),
    /// An [`Effect::Copy`] has ended.
    Copied(ContainerId, Copied),
    /// A local container has stopped or started, so that its next checkpoint is due at once.
    Outdated(ContainerId),
    /// This site has a new complete copy on disk.
    Stored(Signed<Checkpoint>),
    /// An [`Effect::Activate`] has ended, and whether it has succeeded.
    Activated(ContainerId, RecordId, bool),
    /// An [`Effect::Evict`] has ended, and whether it has succeeded.
    Evicted(ContainerId, bool),
    /// The site is about to restart. It asks for leases of this duration from now on, and takes one more checkpoint.
    Restarting(Millis),
    /// The site is about to stop for good. It closes its fences, and then takes one more checkpoint.
    Stopping,
    /// The process is about to replace itself, and from now on only asks for leases of this duration. After a rotation the ledger
    /// has its containers under the given key.
    Reexecuting(Millis, Option<SiteId>),
    /// An [`Effect::Fence`] has failed.
    Unfenced(ContainerId),
    /// An [`Effect::Vet`] has found nothing lacking.
    Vetted(ContainerId, Height),
    /// An [`Effect::Recover`] has ended.
    Attempted(RecoveryOrder, RecoveryResult),
    /// A local container has ended with this machine, and no start of it is under way. Either [`yields_after_reboot`] holds, or
    /// its start has failed.
    Rebooted {
        /// The container.
        container: ContainerId,
        /// Whether its files here may have writes that a checkpoint lacks. It is then restarted from them.
        are_copies_stale: bool,
    },
}

/// A request to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Sync to disk before what follows: no lease that this validator has granted has longer to run.
    KeepLongestLease(Millis),
    /// Send to a site, which may be this one.
    Send(SiteId, FailoverMessage),
    /// Append a record.
    Append(FailoverChange),
    /// Let a container's packets pass for the time of this lease, in place of the last one, and unpause it.
    Fence(ContainerId, Epoch, Lease),
    /// Pause a container if its fence has closed.
    Suspend(ContainerId),
    /// Take a checkpoint, sign it, and send it to the standby. See [`Failover::exempt`] for a container's first.
    Copy(CopyOrder),
    /// Bring up a container after the `abandon` or the takeover of rules 2 with this record, and note that on disk.
    Activate(ContainerId, RecordId),
    /// End the local copy of a container that was taken from this site, and set its files aside.
    Evict(ContainerId),
    /// Check that this site has the ports and the disk to be a container's standby, for the auction of this round.
    Vet(ContainerId, Height),
    /// Bring up a container in an open recovery.
    Recover(RecoveryOrder),
    /// Sync this record to disk before what follows, in place of its container's last, for [`Failover::with_verdicts`].
    KeepVerdict(FailoverChange),
}

/// The state machine.
#[derive(Debug)]
pub struct Failover {
    key: SigningKey,
    lessee: Lessee,
    grantor: Grantor,
    owner: Owner,
    recoveries: Recoveries,
    standbys: Standbys,
    claims: Claims,
    appended: Vec<(Time, FailoverChange)>,
    is_reexecuting: bool,
}

/// What the roles share during one step.
struct Step<'a> {
    now: Now,
    me: SiteId,
    key: &'a SigningKey,
    state: &'a State,
    site: &'a Site,
    /// The records of the last [`AGAIN`].
    appended: &'a mut Vec<(Time, FailoverChange)>,
    effects: Vec<Effect>,
}

impl Failover {
    /// The state machine of a site that starts now. `nonce` is random.
    #[must_use]
    pub fn new(key: SigningKey, now: Now, nonce: u64, state: &State, stored: Stored) -> Self {
        Self {
            key,
            lessee: Lessee::new(nonce),
            grantor: Grantor::new(now.uptime, stored.longest_lease, state.lease_time()),
            owner: Owner::default(),
            recoveries: Recoveries::new(stored.activated),
            standbys: Standbys::new(stored.copies),
            claims: Claims::new(stored.has_rebooted),
            appended: Vec::new(),
            is_reexecuting: false,
        }
    }

    /// Adds the records that earlier processes have stored by [`Effect::KeepVerdict`].
    #[must_use]
    pub fn with_verdicts(mut self, verdicts: impl IntoIterator<Item = FailoverChange>) -> Self {
        verdicts.into_iter().for_each(|verdict| self.recoveries.remember(verdict));
        self
    }

    /// Says that the host holds its containers' replies, by [`gates::Gates`].
    #[must_use]
    pub const fn with_gates(mut self, has_gates: bool) -> Self {
        self.owner.has_gates = has_gates;
        self
    }

    /// Notes that a container was brought up after this takeover, if [`Stored`] could not say so.
    pub fn set_activated(&mut self, container: ContainerId, record: RecordId) {
        self.recoveries.activated.insert(container, record);
    }

    /// Sets the doubts about the standbys of local containers, for the next steps. A doubted copy releases no former standby.
    pub fn set_standby_doubts(&mut self, doubts: BTreeMap<ContainerId, StandbyDoubt>) {
        self.owner.doubts = doubts;
    }

    /// Sets whether the machine has rebooted and its engine has yet to start. Nothing runs there, so the site asks for no lease,
    /// and its containers are taken over.
    pub fn set_awaits_engine(&mut self, awaits_engine: bool) {
        self.lessee.is_silent = awaits_engine;
    }

    /// Sets whether this site takes part in a recovery. It then grants no lease, and approves no takeover.
    pub const fn set_pledged(&mut self, is_pledged: bool) {
        self.grantor.is_pledged = is_pledged;
    }

    /// The effects of an input. It also sets the room that `site` keeps as a standby.
    pub fn step(&mut self, now: Now, state: &State, site: &mut Site, input: Input) -> Vec<Effect> {
        self.appended.retain(|(at, _)| now.uptime.since(*at) < AGAIN);
        let me = self.key.verifying_key().into();
        let mut step = Step { now, me, key: &self.key, state, site, appended: &mut self.appended, effects: Vec::new() };
        match input {
            Input::Tick => {}
            Input::Message(from, message) => {
                match message {
                    FailoverMessage::LeaseRequest(request) => {
                        self.claims.heard(&step, from, request.duration);
                        self.grantor.grant(&mut step, from, request);
                    }
                    FailoverMessage::Grant(grant) => {
                        self.lessee.granted(&mut step, grant);
                        self.owner.withhold_fences(&mut step);
                    }
                    FailoverMessage::ApprovalRequest(_) | FailoverMessage::Approval(_) if self.is_reexecuting => {}
                    FailoverMessage::ApprovalRequest(wanted) => self.grantor.approve(&mut step, from, wanted),
                    FailoverMessage::Approval(approval) => {
                        self.claims.approved(&mut step, approval, &self.standbys.copies);
                    }
                }
                if !self.is_reexecuting {
                    self.lessee.refute(&mut step);
                }
                return step.effects;
            }
            Input::Fenced(container, epoch, lease) => {
                self.lessee.pace.fenced(now.uptime, lease.until.uptime);
                self.owner.fenced(container, epoch, lease);
            }
            Input::Unfenced(container) => drop(self.recoveries.unfenced.insert(container)),
            Input::Copied(container, result) => self.owner.copied(now.uptime, container, result),
            Input::Outdated(container) => self.owner.outdated(container),
            Input::Stored(checkpoint) => self.standbys.stored(checkpoint),
            Input::Vetted(container, round) => self.standbys.vetted(container, round),
            Input::Activated(container, record, is_up) => {
                self.recoveries.activated(now.uptime, container, is_up.then_some(record))
            }
            Input::Attempted(order, result) => {
                let checkpoint = self.standbys.copies.get(&order.container).filter(|_| !order.is_own_copy);
                self.recoveries.attempted(&mut step, order, checkpoint.map(|its| its.body.content), result);
            }
            Input::Rebooted { container, are_copies_stale } => {
                self.recoveries.rebooted(&mut step, container, are_copies_stale);
            }
            Input::Evicted(container, is_gone) => self.recoveries.evicted(now.uptime, container, is_gone),
            Input::Restarting(duration) => {
                self.lessee.lengthen(duration, None);
                self.owner.order_last_copies(&mut step, false);
            }
            Input::Stopping => {
                self.lessee.stop();
                self.owner.order_last_copies(&mut step, true);
            }
            Input::Reexecuting(duration, successor) => {
                self.lessee.lengthen(duration, successor);
                self.is_reexecuting = true;
            }
        }
        self.lessee.renew(&mut step, self.owner.has_gates);
        if self.is_reexecuting {
            return step.effects;
        }
        self.lessee.refute(&mut step);
        self.grantor.review(&mut step);
        self.owner.review(&mut step, &self.recoveries);
        self.recoveries.review(&mut step, &self.owner, &self.standbys.copies);
        self.standbys.review(&mut step);
        self.claims.review(&mut step, &self.standbys.copies);
        let (effects, room) = (std::mem::take(&mut step.effects), self.standbys.room(&step));
        site.keep_room_for(room);
        effects
    }

    /// The lease in the fence of a local container, also one that has run out. An exempt container has it without a fence.
    #[must_use]
    pub fn lease(&self, container: &ContainerId) -> Option<Lease> {
        self.owner.lease(container)
    }

    /// This site's copy of another site's container.
    #[must_use]
    pub fn copy(&self, container: &ContainerId) -> Option<&Signed<Checkpoint>> {
        self.standbys.copies.get(container)
    }

    /// Whether this site owns a container that it has yet to bring up, or has passed on. Nothing else may start that container.
    #[must_use]
    pub fn is_activating(&self, state: &State, container: &ContainerId) -> bool {
        self.recoveries.is_down(state, self.key.verifying_key().into(), container)
    }

    /// Whether the last [`Effect::KeepVerdict`] of a container still binds.
    #[must_use]
    pub fn has_verdict(&self, container: &ContainerId) -> bool {
        self.recoveries.verdict(container).is_some()
    }

    /// Whether the checkpoints after [`Input::Restarting`] or [`Input::Stopping`] have ended.
    #[must_use]
    pub fn has_last_copies(&self) -> bool {
        self.owner.has_last_copies()
    }
}

impl Step<'_> {
    /// Appends a record, unless this site has just done so.
    fn append(&mut self, change: FailoverChange) {
        if !self.appended.iter().any(|(_, appended)| *appended == change) {
            self.appended.push((self.now.uptime, change.clone()));
            self.effects.push(Effect::Append(change));
        }
    }

    fn sign<T: Signable<Author = SiteId>>(&self, body: T) -> Signed<T> {
        Signed::sign(&self.state.mesh(), self.key, body).expect("grants and approvals are small").into_signed()
    }

    fn is_validator(&self) -> bool {
        self.state.validators().contains(&self.me)
    }

    /// Whether a message is signed by a validator.
    fn is_vouched<T: Signable<Author = SiteId> + Clone>(&self, signed: &Signed<T>) -> bool {
        self.state.validators().contains(&signed.author) && signed.clone().verify(&self.state.mesh()).is_ok()
    }
}
