//! Generates client activity and random faults, once per simulated second.

use godwit_ledger::block::Height;
use godwit_protocol::bounded::List;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::{Bytes, Dbm, Millis, Signed};

use super::{Happening, World, container};
use crate::check::Violation;
use crate::marks::Mark;

impl World {
    pub(super) fn fate(&mut self) -> Result<(), Violation> {
        self.look_after_the_stuck();
        self.look_after_archives()?;
        if self.now >= self.until {
            return Ok(());
        }
        self.put(Millis(1_000), Happening::Fate);
        let at = self.dice.index(self.hosts.len());
        if self.plan.has_reboots() {
            self.wish_for_reboots(at)?;
        } else if !self.plan.has_stranger() {
            self.wish(at);
            if self.dice.chance(1_000) {
                self.drive(at);
            }
        }
        if self.dice.chance(self.faults.cut) {
            let (others, until) = (self.others(at), self.dice.span(500..40_000));
            self.part(&[at], &others, until);
        }
        if self.dice.chance(self.faults.split) {
            let side: Vec<usize> = (0..self.hosts.len()).filter(|_| self.dice.chance(5_000)).collect();
            let others: Vec<usize> = (0..self.hosts.len()).filter(|at| !side.contains(at)).collect();
            let until = self.dice.span(1_000..40_000);
            self.part(&side, &others, until);
        }
        if self.dice.chance(self.faults.full) {
            let until = self.dice.span(500..20_000);
            self.put(Millis(0), Happening::Fill(at, true));
            self.put(until, Happening::Fill(at, false));
        }
        if self.dice.chance(self.faults.jump) {
            let (off, until) = (self.dice.below(20_000), self.dice.span(1_000..30_000));
            let off = i64::try_from(off).expect("small") - 10_000;
            self.put(Millis(0), Happening::Clock(at, off));
            self.put(until, Happening::Clock(at, 0));
        }
        if self.dice.chance(self.faults.lose) {
            self.lose();
        }
        if self.dice.chance(self.faults.change) {
            self.change_validators();
        }
        if self.dice.chance(self.faults.change) && !self.plan.has_fleets() {
            self.dismiss();
        }
        if self.dice.chance(self.faults.rotate) {
            self.change_key(at);
        }
        if self.dice.chance(self.faults.rebuild) {
            self.put(Millis(0), Happening::Rebuild(at));
        }
        self.outage()
    }

    /// What an operator of a site may ask for.
    fn wish(&mut self, at: usize) {
        if self.dice.chance(8_000) {
            let container = container(self.dice.index(self.clients.len()));
            let owner = self.witness.state().container(&container).map(|known| known.owner);
            let prefer = self.dice.chance(5_000).then_some(self.hosts[at].id);
            if let Some(place) = owner.and_then(|owner| self.place(&owner))
                && !self.spares(&container)
            {
                // In a move of files, the container's counter stands for the data in its volumes.
                let wish = if (self.now.0 / 1_000).is_multiple_of(5) {
                    OperatorCommand::Restart { container, prefer, is_only: false }
                } else {
                    OperatorCommand::Migrate { container, prefer }
                };
                self.put(Millis(0), Happening::Wished(place, wish));
            }
        }
        if self.dice.chance(200) {
            let until = self.dice.span(5_000..40_000);
            self.put(Millis(0), Happening::Wished(at, OperatorCommand::Drain(true)));
            self.put(until, Happening::Wished(at, OperatorCommand::Drain(false)));
        }
        if self.dice.chance(1_000) {
            let base = Bytes(self.dice.below(2_400) << 20);
            self.put(Millis(0), Happening::Press(at, base));
        }
    }

    /// A client drives towards a site and says so to some site.
    fn drive(&mut self, towards: usize) {
        let which = self.dice.index(self.clients.len());
        if self.spares(&container(which)) {
            return;
        }
        self.reports += 1;
        let near = towards.saturating_sub(7)..towards + 8;
        let signals = self
            .hosts
            .iter()
            .enumerate()
            .filter(|(at, _)| near.contains(at))
            .map(|(at, host)| Signal { site: host.id, dbm: if at == towards { Dbm(-60) } else { Dbm(-100) } });
        // Some clients' clocks are ahead, of what the mesh allows or even beyond.
        let ahead = if self.dice.chance(3_000) { self.dice.span(0..3_000) } else { Millis(0) };
        let report = Report { sequence: self.reports, at: self.now.after(ahead), signals: List::first(signals) };
        let report = Signed::sign(&self.mesh, &self.clients[which], report).expect("a report is small");
        let to = self.dice.index(self.hosts.len());
        self.put(Millis(3), Happening::Reported(to, Box::new(report)));
    }

    /// A host is lost for good, with its disk and all that ran on it: rather one that has just taken a container over, or
    /// handed one over. Not more validators are lost than the mesh can bear.
    fn lose(&mut self) {
        let offers = self.witness.state().offers();
        let received = offers.filter(|(id, _)| self.witness.state().taker(id).is_some());
        let parties: Vec<_> = received
            .flat_map(|(_, auction)| [auction.winner(), Some(auction.source)])
            .filter(|site| self.may_lose(site))
            .filter_map(|site| self.place(&site?))
            .collect();
        let at = if parties.is_empty() { self.dice.index(self.hosts.len()) } else { *self.dice.pick(&parties) };
        if !self.may_lose(&Some(self.hosts[at].id)) {
            return;
        }
        self.mark(Mark::HostLost);
        self.destroy(at);
    }

    pub(super) fn destroy(&mut self, at: usize) {
        self.say(|| format!("         site {at} is lost for good"));
        let host = &mut self.hosts[at];
        host.is_lost = true;
        host.engine = crate::engine::Engine::default();
        // A recovery may drop the blocks that it had.
        let height = if self.plan.works_alone() { Height(0) } else { host.disk.height };
        host.disk = crate::disk::Disk { height, ..crate::disk::Disk::default() };
        if host.process.take().is_some() {
            self.links.forget(at);
            for other in self.others(at) {
                self.notice_later(other, at);
            }
        }
    }

    pub(super) fn may_lose(&self, site: &Option<godwit_protocol::SiteId>) -> bool {
        let Some(at) = site.and_then(|site| self.place(&site)) else { return false };
        let lost = self.hosts.iter().filter(|host| host.is_lost).count();
        // A mesh that passes its seats on survives one loss after another.
        let is_early = if self.plan.works_alone() { lost + 2 < self.hosts.len() } else { lost == 0 };
        self.hosts[at].is_sound() && is_early && !self.is_one_forgetful() && self.bears_loss_of(at)
    }

    /// How many of these sites lie or are lost.
    pub(super) fn faulty_among(&self, sites: &[godwit_protocol::SiteId]) -> usize {
        let faulty = |host: &&crate::host::Host| !host.is_sound() && sites.iter().any(|site| host.is_known_as(*site));
        self.hosts.iter().filter(faulty).count()
    }
}
