//! Rolling upgrades: operators install the newest release site by site, upgrade the rules, and then set parameters.
//!
//! A site of the first release is modelled by what it lacks: it announces nothing and drops every message that it could not
//! decode.

use godwit_ledger::record::SignedRecord;
use godwit_ledger::replica::{LedgerMessage, Mention};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::neighbourhood::NEIGHBOURS;
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::version::{Capabilities, FIRST_RULES, NEWEST_RULES, RestoreHost, Software, Streams};
use godwit_protocol::{Message, Millis};

use super::{Happening, World};
use crate::check::Violation;
use crate::host::Host;
use crate::marks::Mark;
use crate::plan::Rollout;

/// The interval at which operators try to upgrade the rules.
const AGAIN: Millis = Millis(4_000);

/// In a mesh that begins at the newest rules and has this many sites, the last one has cgroup v1.
const MIXED_CGROUPS: usize = 6;

impl World {
    /// Gives every site its first release, and schedules the rollout.
    pub(super) fn plan_rollout(&mut self) {
        let sites = self.hosts.len();
        match self.plan.rollout() {
            Rollout::FirstRelease => return,
            Rollout::Newest => {
                let is_mixed = sites >= MIXED_CGROUPS && !self.plan.has_fleets();
                for (at, host) in self.hosts.iter_mut().enumerate() {
                    host.install(capabilities(if is_mixed && at == sites - 1 { 1 } else { 2 }));
                }
            }
            Rollout::Upgrade => {
                for at in 0..sites {
                    let latest = if at < self.plan.validators { self.plan.active.0 / 3 } else { self.plan.active.0 };
                    let after = Millis(self.dice.below(latest));
                    self.put(after, Happening::Install(at));
                }
            }
        }
        self.put(AGAIN, Happening::Amend);
    }

    /// An operator installs the newest release and restarts the site.
    pub(super) fn install(&mut self, at: usize) -> Result<(), Violation> {
        if self.witness.state().rules() > FIRST_RULES {
            self.mark(Mark::InstalledLate);
        }
        self.hosts[at].install(capabilities(2));
        if self.hosts[at].is_up() { self.restart(at) } else { Ok(()) }
    }

    /// Upgrades the rules once the sites are ready. After that, changes a parameter now and then.
    pub(super) fn amend(&mut self) -> Result<(), Violation> {
        let is_upgraded = self.witness.state().rules() == NEWEST_RULES;
        let neighbours =
            self.plan.neighbours().filter(|count| self.witness.state().parameters().number(&NEIGHBOURS) != *count);
        if !is_upgraded || neighbours.is_some() || self.now < self.until {
            self.put(AGAIN, Happening::Amend);
        }
        let change = if !is_upgraded && self.is_ready() {
            MeshChange::Upgrade { rules: NEWEST_RULES }
        } else if is_upgraded && let Some(count) = neighbours {
            setting("neighbours", count)
        } else if is_upgraded && self.dice.chance(1_000) {
            setting("max_open_offers", 1 + self.dice.below(8))
        } else {
            return Ok(());
        };
        let epoch = self.witness.state().membership_epoch();
        let proposal = MeshProposal { epoch, change, attributes: Attributes::default() };
        let approvals = List::first(self.approvals(&proposal));
        self.submit_as_validator(Message::Amend(Amendment { proposal, approvals }))
    }

    /// Whether a validator knows by announcements that all needed sites are ready. Operators force the upgrade past sites that
    /// are lost or lie, and for every other seed past all that are no validators.
    fn is_ready(&self) -> bool {
        let state = self.witness.state();
        let is_sound = |site: &_| self.place(site).is_some_and(|at| self.hosts[at].is_sound());
        let is_awaited = |site: &_| self.plan.seed.is_multiple_of(2) || state.validators().contains(site);
        let needed: Vec<_> = state.needed_for_upgrade().into_iter().filter(is_sound).filter(is_awaited).collect();
        let knows = |host: &Host| {
            let site = host.process.as_ref().map(|process| &process.brain);
            site.is_some_and(|site| {
                needed.iter().all(|other| site.is_ready_for(host.clock(self.now), other, NEWEST_RULES))
            })
        };
        self.hosts.iter().any(|host| host.is_sound() && state.validators().contains(&host.id) && knows(host))
    }

    /// Checks that an honest site sends no record that needs newer rules than the mesh has.
    pub(super) fn check_readable<'a>(
        &self,
        at: usize,
        mut records: impl Iterator<Item = &'a SignedRecord>,
    ) -> Result<(), Violation> {
        let rules = self.witness.state().rules();
        match records.find(|record| record.body.message.since_rules() > rules && !self.hosts[at].lies) {
            Some(record) => {
                Err(Violation(format!("site {at} sends a {} that rules {rules} lack", record.body.message.name())))
            }
            None => Ok(()),
        }
    }

    /// Whether a site's release can decode these records.
    pub(super) fn decodes<'a>(&self, at: usize, mut records: impl Iterator<Item = &'a SignedRecord>) -> bool {
        self.hosts[at].capabilities().is_some()
            || !records.any(|record| {
                matches!(record.body.message, Message::Amend(_)) || record.body.message.since_rules() > FIRST_RULES
            })
    }

    /// Whether a site's release can decode a replica's message.
    pub(super) fn decodes_message(&self, at: usize, message: &LedgerMessage) -> bool {
        let is_too_new = match message {
            LedgerMessage::Snapshot(Some(offer)) => self.witness.state_at(offer.header.height).rules() > FIRST_RULES,
            LedgerMessage::Proposal(proposed) => proposed.header.rules > FIRST_RULES,
            _ => false,
        };
        self.hosts[at].capabilities().is_some() || (!is_too_new && self.decodes(at, records_of(message).into_iter()))
    }
}

fn setting(key: &str, value: u64) -> MeshChange {
    MeshChange::Parameters(List::first([Setting {
        key: Text::clipped(key),
        value: Some(Text::clipped(&value.to_string())),
    }]))
}

/// The records that a message carries in full.
pub(super) fn records_of(message: &LedgerMessage) -> Vec<&SignedRecord> {
    match message {
        LedgerMessage::Proposal(proposed) => {
            let whole = proposed.records.iter().filter_map(|mention| match mention {
                Mention::Whole(record) => Some(record),
                Mention::Known(_) => None,
            });
            whole.collect()
        }
        LedgerMessage::Blocks(blocks) => blocks.iter().flat_map(|committed| committed.block.records.iter()).collect(),
        LedgerMessage::Records(records) => records.iter().collect(),
        LedgerMessage::RecordsGiven { records, .. } => records.iter().collect(),
        _ => Vec::new(),
    }
}

fn capabilities(cgroup: u8) -> Capabilities {
    Capabilities {
        software: Software { version: Text::clipped("simulated"), newest_rules: NEWEST_RULES },
        streams: Streams::default(),
        host: RestoreHost { cgroup, page_size: 4096, criu: 31_700 },
    }
}
