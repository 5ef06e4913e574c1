//! Collects from a ledger's verified blocks what the report and the check of logs need.

use std::collections::BTreeMap;

use godwit_api::evidence::hashed_name;
use godwit_api::view::Move;
use godwit_daemon_core::history::History;
use godwit_daemon_core::history::describe::summary;
use godwit_ledger::block::Block;
use godwit_ledger::custody::CustodyTracker;
use godwit_ledger::genesis::Genesis;
use godwit_ledger::record::SignedRecord;
use godwit_ledger::rules::Applied;
use godwit_protocol::actor::Actor;
use godwit_protocol::handoff::files::FileMove;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::recovery::RecoveryOutcome;
use godwit_protocol::record::register::{ActedAt, Register};
use godwit_protocol::record::trust::TrustChange;
use godwit_protocol::record::user::{LogHead, UserChange};
use godwit_protocol::record::volume::{VolumeChange, VolumeStep};
use godwit_protocol::{Event, Hash, Message, OfferId, RecordId, SiteId, Time};

use crate::cli::ledger_source::actors::Attributions;
use crate::cli::period::Period;

/// A record, or an effect of one.
#[derive(Clone)]
pub struct Fact {
    pub height: u64,
    pub time: Time,
    pub record: RecordId,
    pub kind: &'static str,
    pub site: SiteId,
    pub text: String,
}

/// The head of a log of actions, with its block.
pub struct CommittedHead {
    pub height: u64,
    pub time: Time,
    pub site: SiteId,
    pub head: LogHead,
}

pub struct Chronicle {
    pub period: Period,
    pub names: History,
    /// The records that name an actor, also outside the period.
    pub caused: Vec<(Fact, Actor)>,
    pub heads: Vec<CommittedHead>,
    /// The changes of members, operators and rules.
    pub changes: Vec<Fact>,
    pub exceptions: Vec<Fact>,
    pub moves: BTreeMap<OfferId, Move>,
    pub custody: CustodyTracker<fn(&Register) -> bool>,
    /// The open offers that restart their containers.
    restarting: Vec<OfferId>,
    attributions: Attributions,
    /// The actors of each record, with those of its attributions.
    actors: BTreeMap<RecordId, Vec<Actor>>,
    /// The first key of each site that has rotated its key.
    first_keys: BTreeMap<SiteId, SiteId>,
    /// The users of hashed names.
    disclosed: BTreeMap<String, String>,
}

impl Chronicle {
    pub fn new(genesis: &Genesis, period: Period, follows_custody: bool) -> Self {
        let names = History::founded(genesis);
        let selects: fn(&Register) -> bool = if follows_custody { |_| true } else { |_| false };
        let (caused, heads, changes, exceptions, moves, restarting, actors, first_keys, disclosed) = Default::default();
        let custody = CustodyTracker::new(selects);
        Self {
            period,
            names,
            caused,
            heads,
            changes,
            exceptions,
            moves,
            custody,
            restarting,
            attributions: Attributions::default(),
            actors,
            first_keys,
            disclosed,
        }
    }

    /// The key that stands for a site through all its rotations.
    pub fn first_key(&self, site: SiteId) -> SiteId {
        self.first_keys.get(&site).copied().unwrap_or(site)
    }

    /// Shows a user in place of a hashed name. Returns whether any record has that name.
    pub fn disclose(&mut self, user: &str, key: &Hash) -> bool {
        let hashed = hashed_name(user, key);
        self.disclosed.insert(hashed.clone(), user.to_owned());
        self.caused.iter().any(|(_, actor)| actor.name.as_str() == hashed)
    }

    pub fn person(&self, actor: &Actor) -> String {
        let mut view = self.names.actor(actor);
        view.user = self.disclosed.get(&view.user).cloned().unwrap_or(view.user);
        view.to_string()
    }

    /// Who has caused or approved a record.
    pub fn people(&self, record: &RecordId) -> Vec<String> {
        self.actors.get(record).into_iter().flatten().map(|actor| self.person(actor)).collect()
    }

    pub fn follow(&mut self, block: &Block, applied: &Applied) {
        self.custody.follow(block, applied);
        self.names.note_records(block);
        for event in &applied.events {
            self.names.committed(block.header.time, event);
            self.follow_rotation(event);
        }
        block.records.iter().zip(&applied.records).for_each(|(record, id)| self.take_record(block, record, *id));
        for event in &applied.events {
            let (height, time) = (block.header.height.0, block.header.time);
            if let Some((record, kind, site, text)) = self.exception_in(event).filter(|_| self.period.contains(time)) {
                self.exceptions.push(Fact { height, time, record, kind, site, text });
            }
            let Some(moved) = event.offer().and_then(|offer| self.names.move_of(&offer)) else { continue };
            if self.period.overlaps(moved.opened_ms, Some(time)) {
                self.moves.insert(moved.offer, moved);
            }
        }
        self.restarting.retain(|offer| applied.state.offer(offer).is_some());
    }

    fn follow_rotation(&mut self, event: &Event) {
        if let Event::MembershipChanged { change: Change::Rotate(rotation) } = event {
            self.first_keys.insert(rotation.author, self.first_key(rotation.body.old));
            self.names.name_site(rotation.author, &self.names.site(&rotation.body.old));
        }
    }

    fn take_record(&mut self, block: &Block, record: &SignedRecord, id: RecordId) {
        let (height, time, site, message) =
            (block.header.height.0, block.header.time, record.author, &record.body.message);
        let fact = |kind| Fact { height, time, record: id, kind, site, text: summary(message, &self.names) };
        if let Some(UserChange::LogHead(head)) = UserChange::of(message) {
            self.heads.push(CommittedHead { height, time, site, head: *head });
        }
        if let Some((caused, actor)) = self.attributions.follow(record, id) {
            self.actors.entry(caused).or_default().push(actor.clone());
            self.caused.push((fact(message.name()), actor));
        }
        if message
            .attributes()
            .get()
            .is_some_and(|files: FileMove| files.may_restart && (!files.is_stopped || files.is_asleep))
        {
            self.restarting.push(id.into());
        }
        if message.attributes().get().is_some_and(|ActedAt(at)| self.period.contains(at) || self.period.contains(time))
        {
            let change = fact("changed while cut off");
            self.exceptions.push(Fact { text: format!("{}: {}", message.name(), change.text), ..change });
        }
        if self.period.contains(time) {
            self.changes.extend(changes_membership(message).then(|| fact(message.name())));
            self.exceptions.extend(exception_of(message).map(fact));
        }
    }

    /// The record, kind, site and words of an event that took a container from its owner, or lost its memory.
    fn exception_in(&self, event: &Event) -> Option<(RecordId, &'static str, SiteId, String)> {
        let (name, site) = (|id| self.names.container(id), |id| self.names.site(id));
        Some(match event {
            Event::TakenOver { record, container, from, owner, checkpoint, .. } => {
                let (kind, how) = match checkpoint {
                    Some(_) => ("takeover", "its changes after the last checkpoint are lost"),
                    None => ("loss of memory", "it starts anew without its files, and a second copy is possible"),
                };
                (*record, kind, *owner, format!("{} was taken from {}: {how}", name(container), site(from)))
            }
            Event::PassedOn { record, container, from, owner, reason, .. } => {
                let why = reason.as_ref().map_or("that site is silent", |reason| reason.as_str());
                (*record, "takeover", *owner, format!("{} passed on from {}: {why}", name(container), site(from)))
            }
            Event::Recovered { record, container, site, outcome: RecoveryOutcome::Restarted(why) } => {
                (*record, "loss of memory", *site, format!("{} was restarted from its files: {why}", name(container)))
            }
            Event::Received { offer, container, owner, .. } if self.restarting.contains(offer) => {
                (RecordId(offer.0), "loss of memory", *owner, format!("{} was restarted by its move", name(container)))
            }
            _ => return None,
        })
    }
}

fn changes_membership(message: &Message) -> bool {
    match message {
        Message::Membership(_) | Message::Amend(_) | Message::Recover(_) | Message::Evidence(_) => true,
        Message::Trust(record) => !matches!(record.change, TrustChange::Constrain { .. }),
        other => matches!(UserChange::of(other), Some(UserChange::Provider(_))),
    }
}

fn exception_of(message: &Message) -> Option<&'static str> {
    Some(match message {
        Message::Recover(_) => "recovery",
        Message::Evidence(_) => "evidence",
        Message::Reclaim(_) => "reclaimed, possible loss",
        Message::Amend(amendment) => match amendment.proposal.change {
            MeshChange::Abandon { .. } => "abandoned site",
            MeshChange::Reclaim { .. } => "reclaimed, possible loss",
            MeshChange::SetTimeBack => "time set back",
            _ => return None,
        },
        Message::Volume(record) if matches!(record.change, VolumeChange::Step(_, VolumeStep::GiveUp(_))) => {
            "volume given up"
        }
        _ => return None,
    })
}
