//! Lets a site change and start its own containers while it is cut off, and submits those changes once the ledger is back.
//!
//! Invariant: pending changes are submitted one at a time, in the order in which the site acted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::alone::{Doubt, doubt};
use godwit_ledger::pending::subject;
use godwit_ledger::replica::Unfollowed;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::cluster::PodHome;
use godwit_protocol::fleet::{FleetSlot, Slot};
use godwit_protocol::group::GroupMember;
use godwit_protocol::hosting::DefinedBy;
use godwit_protocol::operator::Home;
use godwit_protocol::record::revision::RevisionChange;
use godwit_protocol::{ContainerId, FleetId, Malformed, Message, RecordId, Time};

use super::{Fate, LoopCore, LoopHandle, PendingRecord, TICK};
use crate::activity::Activity;
use crate::replica::Clash;

/// The pause before a pending change is submitted again.
const AGAIN: Duration = Duration::from_secs(1);

/// A record's lifetime, with room for the clocks' bound. A registration that was submitted twice could otherwise be committed
/// again after its container's removal.
const RECORD_LIFE: Duration = Duration::from_secs(35);

/// The longest wait of a command for the changes that are ahead of its own, while the ledger takes them.
const DRAIN_WAIT: Duration = Duration::from_secs(5);

/// The submission of the pending changes.
#[derive(Default)]
pub struct Alone {
    submitted: Option<PendingRecord>,
    not_before: Option<Instant>,
    /// The time at which the last record of a registration whose outcome is unknown has expired, if that is after the start.
    registrations_expire: Option<Instant>,
    pub cut_off_since: Option<Instant>,
    /// The part that snapshots show. It is replaced whenever the provisional state changes.
    pub standing: Arc<Standing>,
}

/// The facts about a site that acts alone which reads need.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    pub is_cut_off: bool,
    /// The time of each container's oldest pending change.
    pub pending: BTreeMap<ContainerId, Time>,
    /// The ledger's last objection to the oldest pending change.
    pub objection: Option<String>,
    pub clashes: Vec<Clash>,
    /// The reason why a container that a reboot stopped is not started yet.
    pub waits: BTreeMap<ContainerId, String>,
    /// The reason why this site cannot fill its slot in a fleet, while it cannot tell the ledger.
    pub obstacles: BTreeMap<FleetId, String>,
    /// The activity of each container that a claim keeps at this site.
    pub claimed: BTreeMap<ContainerId, Activity>,
    /// The containers in open offers whose journal entries were lost.
    pub held: Vec<ContainerId>,
    /// The recovery that this site has seen, and does not follow.
    pub unfollowed: Option<Unfollowed>,
    /// The id of the recovery in which this site takes part.
    pub pledged: Option<godwit_protocol::Hash>,
    /// The recovery that has banned this site, and whether this site has accepted it.
    pub ban: Option<(godwit_ledger::recover::Break, bool)>,
}

impl Standing {
    pub fn has_accepted_ban(&self) -> bool {
        self.ban.is_some_and(|(_, is_accepted)| is_accepted)
    }
}

impl Alone {
    pub fn edit(&mut self) -> &mut Standing {
        Arc::make_mut(&mut self.standing)
    }

    pub fn set_waiting(&mut self, container: ContainerId, awaited: Option<String>) {
        if self.standing.waits.get(&container) != awaited.as_ref() {
            match awaited {
                Some(awaited) => self.edit().waits.insert(container, awaited),
                None => self.edit().waits.remove(&container),
            };
        }
    }
}

impl LoopCore {
    /// Whether no record of this site can be committed. A site that takes part in a recovery follows no quorum.
    pub fn is_cut_off(&self) -> bool {
        self.ledger.replica().is_pledged() || self.contact.is_cut_off(self.ledger.committed(), Instant::now())
    }

    /// Fails if this site is cut off. `what` names the thing that needs the ledger.
    pub fn check_ledger(&self, what: &str) -> Result<(), ApiProblem> {
        if self.is_cut_off() { Err(self.needs_ledger(what)) } else { Ok(()) }
    }

    pub(super) fn needs_ledger(&self, what: &str) -> ApiProblem {
        let (state, now) = (self.ledger.state(), Instant::now());
        if self.ledger.pledge().is_some() {
            return ApiProblem::new(Kind::Conflict, format!("{what} needs the ledger, which is being recovered"))
                .remedy("`godwit health` says how to finish the recovery");
        }
        let silent = state.validators().iter().filter(|site| !self.contact.hears(site, now));
        let silent: Vec<String> = silent.map(|site| self.history.site(site)).collect();
        let (needed, all) = (state.quorum().needed(), state.validators().len());
        let error = format!(
            "{what} needs the ledger, and this site hears no quorum: {needed} of {all} validators must answer (silent: {})",
            silent.join(", ")
        );
        // Commands would repeat a request that is answered as unavailable.
        ApiProblem::new(Kind::Conflict, error)
            .remedy("check those sites and the network to them; if they are lost for good, see `godwit recover --help`")
    }

    /// The reason why only the ledger can say whether a container may run here.
    pub fn doubt(&self, container: &ContainerId) -> Option<Doubt> {
        doubt(self.ledger.state(), &self.context.me, &self.journaled, container)
    }

    /// Fails unless this site may change a registered container now, with or without the ledger.
    pub fn check_may_change(&self, container: &ContainerId) -> Result<(), ApiProblem> {
        let attributes = self.ledger.state().container_attributes(container);
        self.obstacle(attributes, Some(container)).map_or(Ok(()), |what| self.check_ledger(what))
    }

    /// Names a container that cannot have pending changes. `registered` is itself, or the leader of the group that it joins.
    pub fn obstacle(&self, attributes: &Attributes, registered: Option<&ContainerId>) -> Option<&'static str> {
        let home = attributes.get::<Home>();
        match registered.and_then(|container| self.doubt(container)) {
            _ if home.as_ref().is_some_and(|home| home.tenant.is_some()) => Some("a tenant's container"),
            _ if home.is_some_and(|home| !self.context.has_operator_of(&home)) => Some("another operator's container"),
            _ if attributes.has::<PodHome>() => Some("a Pod"),
            _ if attributes.has::<DefinedBy>() => Some("a service's container"),
            Some(Doubt::Protected) => Some("a protected container"),
            Some(Doubt::NotOwned) | None => None,
            Some(_) => Some("a container that is changing sites"),
        }
    }

    /// Names a fleet's new member whose registration cannot be pending. Only a site's own empty slot needs no turn, which might
    /// have passed to another site by then.
    pub fn obstacle_to_member(&self, attributes: &Attributes) -> Option<&'static str> {
        let state = self.ledger.state();
        let is_own_vacancy = attributes.get().is_some_and(|FleetSlot { fleet, slot, .. }| {
            matches!(slot, Slot::Site(_))
                && state.fleet(&fleet).is_some_and(|its| its.members_in(&slot).next().is_none())
        });
        if is_own_vacancy { self.obstacle(attributes, None) } else { Some("a fleet's member") }
    }

    fn obstacle_to(&self, message: &Message) -> Option<&'static str> {
        let Some(container) = subject(message) else { return Some("this change") };
        let defined = match message.untagged() {
            Message::Revision(record) => match &record.change {
                RevisionChange::Begin(signed) => &signed.body.attributes,
                _ => Attributes::NONE,
            },
            _ => message.attributes(),
        };
        if defined.has::<FleetSlot>() {
            let is_new = matches!(message.untagged(), Message::Register(_));
            return if is_new { self.obstacle_to_member(defined) } else { Some("a fleet's member") };
        }
        // A pending revision is signed anew when it is submitted.
        if let Message::Revision(record) = message.untagged()
            && matches!(&record.change, RevisionChange::Begin(signed) if signed.author != self.context.me)
        {
            return Some("a change from another site");
        }
        if let Message::Register(_) = message.untagged() {
            let leader = message.attributes().get::<GroupMember>().map(|group| group.leader);
            return self.obstacle(message.attributes(), leader.as_ref());
        }
        self.obstacle(self.ledger.state().container_attributes(&container), Some(&container))
    }

    /// Submits a change, or stores it as pending. `has_failed` says that a record of it was not committed in time.
    fn begin_change(&mut self, message: Message, has_failed: bool) -> Result<Option<PendingRecord>, ApiProblem> {
        let must_wait = has_failed || self.is_cut_off() || !self.ledger.provisional().changes().is_empty();
        if has_failed && matches!(message.untagged(), Message::Register(_)) {
            self.alone.registrations_expire = Some(Instant::now() + RECORD_LIFE);
        }
        match self.obstacle_to(&message) {
            None if must_wait => self.ledger.pend(self.with_actor(message)).map(|()| None),
            Some(what) if has_failed => Err(self.check_ledger(what).err().unwrap_or_else(super::records::expired)),
            Some(what) => self.check_ledger(what).and_then(|()| self.submit(message)).map(Some),
            None => self.submit(message).map(Some),
        }
    }

    /// Submits the oldest pending change, unless a record of it is under way.
    pub fn submit_pending(&mut self) -> Result<(), Malformed> {
        if let Some(record) = &mut self.alone.submitted {
            let Some(fate) = record.try_fate() else { return Ok(()) };
            self.alone.submitted = None;
            self.alone.not_before = (!matches!(fate, Fate::Committed)).then(|| Instant::now() + AGAIN);
            if matches!(fate, Fate::CutOff(_)) {
                self.alone.registrations_expire = Some(Instant::now() + RECORD_LIFE);
            }
            self.alone.edit().objection = if let Fate::Refused(why) = fate { Some(why) } else { None };
        }
        let is_due = self.alone.not_before.is_none_or(|at| at <= Instant::now());
        if self.ledger.provisional().changes().is_empty() || !is_due || !self.site.is_awake() || self.is_cut_off() {
            return Ok(());
        }
        let next = self.ledger.provisional().changes().next(self.ledger.committed(), &self.context.key, now());
        let expire = self.alone.registrations_expire.unwrap_or(self.contact.began() + RECORD_LIFE);
        let next = next.filter(|next| !matches!(next.untagged(), Message::Retire(_)) || expire <= Instant::now());
        let id: Option<RecordId> = next.map(|message| self.append(message)).transpose()?;
        self.alone.submitted = id.map(|id| self.records.watch(id));
        Ok(())
    }
}

impl<S: 'static> LoopHandle<S> {
    /// Records the registration, revision or removal of a local container: in the ledger, or as a pending change.
    pub async fn record_change(&self, message: Message) -> Result<(), ApiProblem> {
        let (container, first) = (subject(&message), message.clone());
        if let Some(record) = self.core(|core| core.begin_change(first, false)).await?? {
            match record.fate().await? {
                Fate::Expired | Fate::CutOff(_) => drop(self.core(|core| core.begin_change(message, true)).await??),
                fate => return fate.into_result(),
            }
        }
        // The next call runs after the loop has published the change. With a ledger, other sites expect to see it too.
        let until = Instant::now() + scaled(DRAIN_WAIT);
        let is_on_its_way = move |core: &mut LoopCore| {
            !core.is_cut_off() && container.is_some_and(|id| core.alone.standing.pending.contains_key(&id))
        };
        while self.core(is_on_its_way).await? && Instant::now() < until {
            tokio::time::sleep(TICK).await;
        }
        Ok(())
    }
}
