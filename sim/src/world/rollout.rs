//! Rolling upgrades: operators install the newest release site by site, upgrade the rules, and then set parameters.
//!
//! A site of the last release announces that release's rules, and drops every message that needs newer ones.

use godwit_ledger::record::SignedRecord;
use godwit_ledger::replica::{LedgerMessage, Mention};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::neighbourhood::NEIGHBOURS;
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::version::{Capabilities, NEWEST_RULES, RestoreHost, Software, Streams};
use godwit_protocol::{Message, Millis};

use super::{Happening, World};
use crate::check::Violation;
use crate::host::Host;
use crate::marks::Mark;

/// The newest rules of the last release.
pub(super) const LAST_RULES: u16 = NEWEST_RULES - 1;

/// The interval at which operators try to upgrade the rules.
const AGAIN: Millis = Millis(4_000);

/// In a mesh of this many sites, the last one has cgroup v1.
const MIXED_CGROUPS: usize = 6;

impl World {
    /// Schedules the installation of the newest release, and the operators' amendments.
    pub(super) fn plan_rollout(&mut self) {
        let sites = self.hosts.len();
        if sites >= MIXED_CGROUPS && !self.plan.has_fleets() {
            self.hosts[sites - 1].capabilities.host.cgroup = 1;
        }
        if self.plan.upgrades() {
            for at in 0..sites {
                let latest = if at < self.plan.validators { self.plan.active.0 / 3 } else { self.plan.active.0 };
                let after = Millis(self.dice.below(latest));
                self.put(after, Happening::Install(at));
            }
        }
        self.put(AGAIN, Happening::Amend);
    }

    /// An operator installs the newest release and restarts the site.
    pub(super) fn install(&mut self, at: usize) -> Result<(), Violation> {
        if self.witness.state().rules() == NEWEST_RULES {
            self.mark(Mark::InstalledLate);
        }
        self.hosts[at].capabilities.software.newest_rules = NEWEST_RULES;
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

    /// Whether a site's release has the rules that these records need or bring.
    pub(super) fn decodes<'a>(&self, at: usize, mut records: impl Iterator<Item = &'a SignedRecord>) -> bool {
        let needed = |message: &Message| match message.untagged() {
            Message::Amend(Amendment {
                proposal: MeshProposal { change: MeshChange::Upgrade { rules }, .. }, ..
            }) => *rules,
            _ => message.since_rules(),
        };
        self.supports(at, NEWEST_RULES) || records.all(|record| self.supports(at, needed(&record.body.message)))
    }

    /// Whether a site's release has the rules of a replica's message.
    pub(super) fn decodes_message(&self, at: usize, message: &LedgerMessage) -> bool {
        if self.supports(at, NEWEST_RULES) {
            return true;
        }
        let rules = match message {
            LedgerMessage::Snapshot(Some(offer)) => self.witness.state_at(offer.header.height).rules(),
            LedgerMessage::Proposal(proposed) => proposed.header.rules,
            _ => LAST_RULES,
        };
        self.supports(at, rules) && self.decodes(at, records_of(message).into_iter())
    }

    fn supports(&self, at: usize, rules: u16) -> bool {
        self.hosts[at].capabilities.software.newest_rules >= rules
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

/// The capabilities of the release with these newest rules.
pub(super) fn capabilities(newest_rules: u16) -> Capabilities {
    Capabilities {
        software: Software { version: Text::clipped("simulated"), newest_rules },
        streams: Streams::default(),
        host: RestoreHost { cgroup: 2, page_size: 4096, criu: 31_700 },
    }
}
