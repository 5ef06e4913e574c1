//! Hosts the sites' replicas, as a node does: write-ahead log, store, timers, gossip.

use std::collections::VecDeque;
use std::sync::Arc;

use godwit_ledger::block::Height;
use godwit_ledger::record::{VerifiedRecord, record_id};
use godwit_ledger::replica::{self, Adopted, Commit, Effect, LedgerMessage, NotAppended, Offence, TimerToken};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::Home;
use godwit_protocol::record::register::Register;
use godwit_protocol::{Event, Hash, Message, Millis, SiteId, decode, encode, site};

use super::rollout::records_of;
use super::{CLOCK_BOUND, Happening, REGISTER_AGAIN, Sent, Step, World};
use crate::check::Violation;
use crate::disk::Disk;
use crate::marks::Mark;

/// A block that is proposed again so long after it was built has been locked over a partition.
const OLD: Millis = Millis(5_000);

impl World {
    pub(super) fn register(&mut self, at: usize, register: Box<Register>) -> Result<(), Violation> {
        let was_abandoned = self.plan.works_alone() && self.checker.has_known(register.container);
        if self.witness.state().container(&register.container).is_some() || was_abandoned {
            return Ok(());
        }
        let group = self.led_group(&register.container);
        let name = group.as_ref().map_or(&register.name, |group| &group.name).clone();
        // All containers have one name, so each gets a tenant of its own. A group's scope must be the same at all sites.
        let (site, tenant) = (self.hosts[at].id, Some(Text::clipped(&register.container.to_string())));
        let home = if group.is_some() { self.group_home(site) } else { Home { site, mandate: None, tenant } };
        let attributes = group.iter().fold(Attributes::default().with(&home), Attributes::with);
        let attributes = self.confinement(&register.container).iter().fold(attributes, Attributes::with);
        let message = Message::Register(Register { name, ..(*register).clone() }).with_attributes(attributes);
        self.put(REGISTER_AGAIN, Happening::Register(at, register));
        self.write(at, message)
    }

    /// A site says something in the ledger.
    pub(super) fn write(&mut self, at: usize, message: Message) -> Result<(), Violation> {
        let mut queue = VecDeque::new();
        self.append(at, message, &mut queue)?;
        self.drain(at, queue)
    }

    pub(super) fn append(&mut self, at: usize, message: Message, queue: &mut VecDeque<Step>) -> Result<(), Violation> {
        let clock = self.hosts[at].clock(self.now);
        let Some(process) = &mut self.hosts[at].process else { return Ok(()) };
        let written = process.author.write(clock, message);
        let (id, record) = written.map_err(|bad| Violation(format!("site {at} appends a malformed record: {bad}")))?;
        if matches!(record.body.message.untagged(), Message::Offer(_)) {
            self.offered.insert(id.into(), self.now);
        }
        queue.push_back(Step::Replica(replica::Input::Submit(record)));
        Ok(())
    }

    /// What can no longer be committed is given up.
    pub(super) fn expire(&mut self, at: usize) -> Result<(), Violation> {
        let clock = self.hosts[at].clock(self.now);
        let Some(process) = &mut self.hosts[at].process else { return Ok(()) };
        let expired = process.author.expire(clock, CLOCK_BOUND);
        let queue = expired.into_iter().map(|(_, message)| Step::Site(site::Input::Refused(message)));
        self.drain(at, queue.collect())
    }

    pub(super) fn heard(&mut self, from: usize, at: usize, sent: Arc<Sent>) -> Result<(), Violation> {
        // A lost site's last messages may carry blocks that a recovery has dropped.
        if self.plan.works_alone() && self.hosts[from].is_lost {
            return Ok(());
        }
        // What comes shows that there is a connection; what comes after its end is lost with it.
        if !self.links.believes(at, from) {
            self.notice(at, from)?;
            if !self.links.believes(at, from) {
                return Ok(());
            }
        }
        let message = Arc::try_unwrap(sent).map_or_else(|shared| shared.message.clone(), |sent| sent.message);
        if !self.decodes_message(at, &message) {
            return Ok(());
        }
        self.overhear(at, &message);
        self.say(|| format!("         site {at} hears from {from}: {message:?}"));
        let mut queue = VecDeque::new();
        for record in self.offers_naming(at, &message) {
            self.answer_early(at, &record, &mut queue)?;
        }
        queue.push_back(Step::Replica(replica::Input::Message { from: self.hosts[from].id, message }));
        self.drain(at, queue)
    }

    /// The offers that a site of a large mesh gets from their source, because they name it.
    fn offers_naming(&self, at: usize, message: &LedgerMessage) -> Vec<VerifiedRecord> {
        let (host, LedgerMessage::Records(records)) = (&self.hosts[at], message) else { return Vec::new() };
        let is_large = self.witness.state_at(host.disk.height).neighbourhood_bound().is_some();
        let names =
            |message: &Message| matches!(message.untagged(), Message::Offer(offer) if offer.named.contains(&host.id));
        let named = records.iter().filter(|record| is_large && names(&record.body.message));
        named.filter_map(|record| record.clone().verify(&self.mesh).ok()).collect()
    }

    pub(super) fn gossiped(&mut self, at: usize, record: VerifiedRecord) -> Result<(), Violation> {
        if !self.hosts[at].is_up() || !self.decodes(at, [&*record].into_iter()) {
            return Ok(());
        }
        let mut queue = VecDeque::new();
        self.answer_early(at, &record, &mut queue)?;
        queue.push_back(Step::Replica(replica::Input::Record(record)));
        self.drain(at, queue)
    }

    /// An offer is answered before its commit, if the ledger would take it.
    fn answer_early(
        &mut self,
        at: usize,
        record: &VerifiedRecord,
        queue: &mut VecDeque<Step>,
    ) -> Result<(), Violation> {
        let clock = self.hosts[at].clock(self.now);
        let Some(process) = &self.hosts[at].process else { return Ok(()) };
        if let Message::Offer(body) = record.body.message.untagged()
            && process.replica.state().check(record, clock).is_ok()
            && let Ok(id) = record_id(&self.mesh, record)
        {
            self.requested.extend(body.why.is_requested().then(|| godwit_protocol::OfferId::from(id)));
            self.lie_about(at, id.into(), &body.container)?;
            let (source, expires) = (record.author, record.body.expires);
            let (offer, body, attributes) = (id.into(), body.clone(), record.body.message.attributes().clone());
            queue.push_back(Step::Site(site::Input::HeardTagged { offer, source, body, attributes, expires }));
        }
        Ok(())
    }

    pub(super) fn rang(&mut self, at: usize, life: u32, token: TimerToken) -> Result<(), Violation> {
        let host = &mut self.hosts[at];
        let is_set = host.life == life && host.process.as_mut().is_some_and(|process| process.timers.remove(&token));
        if is_set { self.replica(at, replica::Input::Timer(token)) } else { Ok(()) }
    }

    /// Does what the replica wants, in order.
    pub(super) fn perform(
        &mut self,
        at: usize,
        effects: Vec<Effect>,
        queue: &mut VecDeque<Step>,
    ) -> Result<(), Violation> {
        for effect in effects {
            let writes =
                matches!(effect, Effect::WalAppend(_) | Effect::WalSync | Effect::Commit(_) | Effect::Follow(_));
            if self.dies(at, writes)? {
                break;
            }
            self.perform_one(at, effect, queue)?;
            if !self.hosts[at].is_up() {
                break;
            }
        }
        Ok(())
    }

    fn perform_one(&mut self, at: usize, effect: Effect, queue: &mut VecDeque<Step>) -> Result<(), Violation> {
        if let Effect::ServeBlocks { to, .. } | Effect::ServeSnapshot { to, .. } | Effect::ServeChunk { to, .. } =
            &effect
        {
            self.keep_briefly(at, *to);
        }
        match effect {
            Effect::WalAppend(entry) => self.hosts[at].disk.unsynced.push(entry),
            Effect::WalSync => {
                let disk = &mut self.hosts[at].disk;
                disk.log.append(&mut disk.unsynced);
            }
            Effect::Send { to, message } => self.post(at, &[to], &message)?,
            Effect::Announce { to, message } => self.post(at, &to, &message)?,
            Effect::Broadcast(message) => {
                let validators = self.witness.state_at(self.hosts[at].disk.height).validators().to_vec();
                self.post(at, &validators, &message)?;
            }
            Effect::SetTimer { token, after } => {
                let life = self.hosts[at].life;
                if let Some(process) = &mut self.hosts[at].process {
                    process.timers.insert(token);
                }
                self.put(after, Happening::Timer(at, life, token));
            }
            Effect::CancelTimers => {
                if let Some(process) = &mut self.hosts[at].process {
                    process.timers.clear();
                }
            }
            Effect::Commit(commit) => {
                self.hosts[at].disk.empty_log();
                self.commit(at, *commit, queue)?;
            }
            Effect::Follow(commit) => self.commit(at, *commit, queue)?,
            Effect::StoreSync => self.hosts[at].disk.empty_log(),
            Effect::ServeBlocks { to, from, most } => {
                let Disk { height, pruned, .. } = self.hosts[at].disk;
                let answer = if from.max(Height(1)) > pruned {
                    LedgerMessage::Blocks(List::first(self.witness.blocks(from, height).take(usize::from(most))))
                } else {
                    LedgerMessage::Pruned { base: pruned.next() }
                };
                self.post(at, &[to], &answer)?;
            }
            Effect::Refused { why, .. } if !why.is_final(self.hosts[at].clock(self.now)) => {}
            Effect::Refused { id, why } => {
                if matches!(why, NotAppended::Full(_)) {
                    self.mark(Mark::MempoolFull);
                }
                self.hosts[at].fleets.memory.settle(&id, false);
                let settled = self.hosts[at].process.as_mut().and_then(|process| process.author.settle(&id));
                if let Some(message) = settled {
                    self.mark_refusal(&message, &why);
                    self.say(|| format!("         site {at}: {} refused: {why}", message.name()));
                    queue.push_back(Step::Site(site::Input::Refused(message)));
                }
            }
            Effect::Gossip(record) => {
                self.check_readable(at, [&record].into_iter())?;
                let verified = record.verify(&self.mesh);
                let record: VerifiedRecord = verified.map_err(|bad| Violation(format!("site {at} gossips: {bad}")))?;
                let record = Arc::new(record);
                self.gossip(at, |to| Happening::Gossiped(to, Arc::clone(&record)));
            }
            Effect::Misbehaved { site, what } => self.suspect(at, site, &what)?,
            Effect::Accuse(evidence) => {
                let process = self.hosts[at].process.as_ref();
                if process.is_some_and(|process| process.replica.state().judge(&evidence).is_ok()) {
                    self.append(at, Message::Evidence(*evidence), queue)?;
                }
            }
            Effect::Halt { why } => return Err(Violation(format!("the ledger of site {at} halts: {why}"))),
            Effect::ServeSnapshot { to, trusted } => {
                let offer = self.witness.offer(trusted, self.hosts[at].disk.offered());
                self.post(at, &[to], &LedgerMessage::Snapshot(offer.map(Box::new)))?;
            }
            Effect::ServeChunk { to, height, index } => {
                let bytes = List::first(self.witness.chunk(height, index).unwrap_or_default());
                self.post(at, &[to], &LedgerMessage::Chunk { height, index, bytes })?;
            }
            Effect::Adopt(adopted) => {
                self.hosts[at].alone.pledge = None;
                self.adopt(at, &adopted)?;
            }
            // What was committed is on disk at once, and a download begins anew after a crash.
            Effect::KeepOffer(_) | Effect::KeepChunk { .. } | Effect::DropDownload => {}
        }
        Ok(())
    }

    /// Of an honest site a late word or a clock that is off may look like misbehaviour; a forgery or a contradiction not.
    fn suspect(&mut self, at: usize, site: SiteId, what: &Offence) -> Result<(), Violation> {
        self.say(|| format!("         site {at} suspects {site:?}: {what}"));
        let host = self.place(&site).map(|place| &self.hosts[place]);
        let lies = host.is_some_and(|host| host.lies);
        if !self.hosts[at].is_sound() {
            return Ok(());
        }
        match what {
            Offence::Clock { .. } | Offence::AbsurdRound if !lies => self.summary.suspicions += 1,
            _ if !lies => {
                return Err(Violation(format!("site {at} accuses the honest site {site:?}: {what}")));
            }
            Offence::Equivocation(_) => self.mark(Mark::Equivocation),
            Offence::ForgedVote | Offence::ForgedProposal | Offence::ForgedRecord(_) => self.mark(Mark::Forgery),
            Offence::BadCertificate { .. } | Offence::BadCommitted { .. } => self.mark(Mark::FalseHistory),
            Offence::BadBlock(_) => self.mark(Mark::BadProposal),
            _ => {}
        }
        Ok(())
    }

    fn commit(&mut self, at: usize, commit: Commit, queue: &mut VecDeque<Step>) -> Result<(), Violation> {
        let height = commit.committed.certificate.height;
        if height != self.hosts[at].disk.height.next() {
            let before = self.hosts[at].disk.height;
            return Err(Violation(format!("site {at} commits block {height} on block {before}")));
        }
        self.follow_recovery(at, &commit)?;
        if self.witness.commit(self.hosts[at].id, &commit)? {
            self.mark_commit(&commit);
            self.check_alone_commit(&commit)?;
            self.check_early_commit(&commit)?;
            self.check_takeovers(&commit)?;
            self.check_groups(&commit)?;
            self.check_fleet_commit(&commit)?;
            self.check_stranger_commit(&commit)?;
            self.check_revisions(&commit)?;
            self.check_returns(&commit)?;
            self.report_protection();
            self.checker.committed(self.witness.state_at(Height(height.0 - 1)), &self.hosts, &commit)?;
            for event in &commit.events {
                self.say(|| format!("         block {height}: {event:?}"));
                self.count(event);
                self.entrust(event);
                match event {
                    Event::Opened { offer, body, .. } => {
                        self.requested.extend(body.why.is_requested().then_some(*offer))
                    }
                    Event::MembershipChanged { change } => self.reformed.push((self.now, change.clone())),
                    _ => {}
                }
            }
        }
        let host = &mut self.hosts[at];
        host.disk.height = height;
        if let Some(retained) = host.retain {
            host.disk.prune(retained);
        }
        let next = commit.state.next_sequence(&host.id);
        if let Some(process) = &mut host.process {
            process.author.seen(next);
            for id in &commit.records {
                process.author.settle(id);
                host.fleets.memory.settle(id, true);
            }
        }
        if host.is_renewed_in(&commit.state) {
            return self.restart(at);
        }
        // While it does not know the ledger it acts on none of what was long ago.
        let acts = host.process.as_ref().is_some_and(|process| process.brain.is_awake());
        self.time_awards(at, &commit.events);
        if acts {
            let time = commit.committed.block.header.time;
            queue.extend(commit.events.into_iter().map(|event| Step::Site(site::Input::Ledger { time, event })));
            queue.push_back(Step::Failover(godwit_ledger::failover::Input::Tick));
        }
        Ok(())
    }

    /// Takes the time of awards of this site's own offers.
    fn time_awards(&mut self, at: usize, events: &[Event]) {
        for event in events {
            let Event::Awarded { offer, .. } = event else { continue };
            let auction = self.witness.state().offer(offer);
            if auction.is_some_and(|auction| auction.source == self.hosts[at].id)
                && let Some(since) = self.offered.remove(offer)
            {
                self.awarded.push(self.now.since(since).0);
            }
        }
    }

    /// Adopts a fetched snapshot. The site state machine has missed the events before it, so the process restarts.
    fn adopt(&mut self, at: usize, adopted: &Adopted) -> Result<(), Violation> {
        let height = adopted.state.height();
        if height > self.witness.height() || self.witness.state_at(height).root() != adopted.state.root() {
            return Err(Violation(format!("site {at} adopts a state of height {height} that is not the mesh's")));
        }
        let disk = &mut self.hosts[at].disk;
        (disk.height, disk.pruned) = (height, height);
        disk.empty_log();
        self.mark(Mark::Adopted);
        self.restart(at)
    }

    /// Sends what the replica wants said, or what a site that lies makes of it.
    fn post(&mut self, at: usize, to: &[SiteId], message: &LedgerMessage) -> Result<(), Violation> {
        if self.hosts[at].lies {
            let me = self.hosts[at].id;
            for to in to.iter().filter(|to| **to != me) {
                for lie in self.lie_to(at, *to, message).unwrap_or_default() {
                    self.post_as_is(at, &[*to], &lie)?;
                }
            }
            return Ok(());
        }
        let signs = matches!(message, LedgerMessage::Vote { .. } | LedgerMessage::Proposal(_));
        if signs && !self.hosts[at].disk.unsynced.is_empty() {
            return Err(Violation(format!("site {at} sends a {} before its log is synced", message.name())));
        }
        self.checker.said(at, message)?;
        self.check_readable(at, records_of(message).into_iter())?;
        if let LedgerMessage::Proposal(proposed) = message
            && proposed.proposal.body.polka.is_some()
            && self.now.since(proposed.header.time) > OLD
        {
            self.mark(Mark::Reproposal);
        }
        self.post_as_is(at, to, message)
    }

    pub(super) fn post_as_is(&mut self, at: usize, to: &[SiteId], message: &LedgerMessage) -> Result<(), Violation> {
        let malformed = |bad| Violation(format!("site {at} sends a malformed message: {bad}"));
        let bytes = encode(message).map_err(malformed)?;
        let message = decode(&bytes).map_err(malformed)?;
        let sent = Arc::new(Sent { message, bytes: bytes.len(), hash: Hash::of(&bytes) });
        for to in to.iter().filter_map(|to| self.place(to)).filter(|to| *to != at).collect::<Vec<_>>() {
            self.summary.messages += 1;
            self.deliver(at, to, sent.bytes, |from| Happening::Ledger(from, to, Arc::clone(&sent)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::state::Auction;
    use godwit_protocol::{Epoch, OfferId};

    use super::*;
    use crate::check::Checker;
    use crate::plan::{Faults, Plan};
    use crate::world::{FOUNDED, container};

    /// A mesh with one container, which a site has just taken over.
    fn taken_over() -> (World, OfferId, Auction) {
        let mut world = World::new(Plan { containers: 1, ..Plan::new(7, Faults::NONE) }, false);
        let received = (0..60_000).find_map(|_| {
            world.run_until(world.now.after(Millis(1))).expect("nothing goes wrong");
            let received = world.witness.state().offers().find(|(_, auction)| auction.receiver().is_some());
            received.map(|(id, auction)| (*id, auction.clone()))
        });
        let (offer, auction) = received.expect("the container moves");
        (world, offer, auction)
    }

    #[test]
    fn a_receipt_of_what_was_never_yielded_is_noticed() {
        let (mut world, offer, auction) = taken_over();
        let height = world.witness.height();
        let committed = world.witness.blocks(height, height).next().expect("it was committed");
        let state = world.witness.state().clone();
        // Who knows nothing of the container yet expects its first epoch.
        let (attempt, owner, epoch) = (auction.attempt, auction.receiver().expect("a receipt"), Epoch(1));
        let event = Event::Received { offer, attempt, container: auction.body.container, owner, epoch };
        let commit = Commit { committed, state: state.clone(), events: vec![event], records: vec![] };
        let check = |world: &World| Checker::default().committed(&state, &world.hosts, &commit);
        assert_eq!(check(&world), Ok(()));
        let source = world.place(&auction.source).expect("a site");
        world.hosts[source].disk.journal.clear();
        assert!(check(&world).is_err());
    }

    #[test]
    fn a_bid_that_leaves_no_room_for_a_container_on_its_way_is_noticed() {
        let (world, _, auction) = taken_over();
        let target = auction.receiver().and_then(|site| world.place(&site)).expect("a site");
        // It keeps room for one container, which is too little for a bid while that one arrives.
        let bid = Checker::bid(world.now, &world.hosts[target], world.witness.state());
        assert!(bid.is_err_and(|Violation(why)| why.contains("keeps only")));
    }

    #[test]
    fn a_requested_bid_may_pass_the_thresholds_and_must_fit_the_site() {
        use godwit_protocol::site::Input;

        use crate::host::{CONTAINER_MEMORY, MEMORY};

        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        assert_eq!(world.go(), Ok(()));
        let (now, state) = (world.now, world.witness.state());
        let host = world.hosts.iter_mut().find(|host| !host.engine.copies.contains_key(&container(0))).expect("a site");
        for (lacking, fits) in [(0, true), (1, false)] {
            let (clock, mut load) = (host.clock(now), host.load());
            load.memory.used.0 = MEMORY.0 - CONTAINER_MEMORY.0 + lacking;
            let brain = &mut host.process.as_mut().expect("it is up").brain;
            // The same room as for a bid.
            brain.keep_room_for([container(0)].into());
            drop(brain.step(clock, Input::Load(load)));
            assert!(Checker::bid(now, host, state).is_err());
            assert_eq!(Checker::bid_for(now, host, state, true, &[]).is_ok(), fits);
        }
    }

    #[test]
    fn a_container_that_its_owner_cannot_offer_is_noticed_in_the_end() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        assert_eq!(world.go(), Ok(()));
        let owner = world.witness.state().container(&container(0)).expect("it is registered").owner;
        let at = world.place(&owner).expect("a site");
        let clock = world.hosts[at].clock(world.now);
        let process = world.hosts[at].process.as_mut().expect("it is up");
        // It takes the container for one on offer, of which the ledger never hears.
        let wish = site::OperatorCommand::Migrate { container: container(0), prefer: None };
        process.brain.step(clock, site::Input::Operator(wish));
        assert!(world.settled().is_err_and(|Violation(why)| why.contains("cannot offer")));
    }

    #[test]
    fn an_award_that_leaves_out_the_best_bidder_is_noticed() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        world.run_until(FOUNDED.after(Millis(30_000))).expect("nothing goes wrong");
        // In the first state that shows it, it was just awarded.
        let (state, offer, award) = (1..=world.witness.height().0)
            .map(|height| world.witness.state_at(Height(height)))
            .flat_map(|state| state.offers().map(move |(id, auction)| (state, *id, auction.award.clone())))
            .find_map(|(state, id, award)| Some((state, id, award.filter(|award| award.ranking.len() > 1)?)))
            .expect("some offer has several bidders");
        let committed = world.witness.blocks(state.height(), state.height()).next().expect("it was committed");
        let before = world.witness.state_at(Height(state.height().0 - 1));
        let check = |award| {
            let events = vec![Event::Awarded { offer, award }];
            let commit = Commit { committed: committed.clone(), state: state.clone(), events, records: vec![] };
            Checker::default().committed(before, &world.hosts, &commit)
        };
        assert_eq!(check(award.clone()), Ok(()));
        let mut without = award;
        without.ranking.remove(0);
        assert!(check(without).is_err());
    }
}
