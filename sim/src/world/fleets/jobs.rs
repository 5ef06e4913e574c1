//! Carries out a site's duties as the daemon does: one job in each lane, on the site's own copy of the ledger.

use godwit_ledger::fleet::{Condition, Duty, Fleet, Lane, LocalView, duties};
use godwit_ledger::replica;
use godwit_ledger::state::State;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::fleet::Slot;
use godwit_protocol::record::fleet::{FleetChange, SlotBid, Stage, Verdict};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::record::revision::{Revision, RevisionChange};
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::{Bytes, ContainerId, FleetId, Hash, Message, Millis, Signed, SiteId};

use crate::check::Violation;
use crate::fleet_host::Job;
use crate::fleet_host::JobStep::{self, Fetch, Wait, Work};
use crate::host::{CONTAINER_MEMORY, Host};
use crate::marks::Mark;
use crate::world::{Happening, World};

/// The wait for a record's commit. Records live longer, so some are committed after their job has failed.
const COMMIT_WAIT: Millis = Millis(10_000);

/// The pause of a lane after a failed step.
const BACKOFF: Millis = Millis(1_000);

type JobKey = (FleetId, Lane);

/// The result of a step.
enum Progress {
    After(Millis),
    Submit(Box<Message>),
    Failed,
}

impl World {
    /// Runs at each tick.
    pub(in crate::world) fn run_fleet_jobs(&mut self, at: usize) -> Result<(), Violation> {
        if !self.plan.has_fleets() {
            return Ok(());
        }
        for (key, job) in self.new_jobs(at)? {
            if !self.hosts[at].fleets.memory.jobs.contains_key(&key) {
                self.say(|| format!("         site {at} begins {key:?}: {:?}", job.steps));
                self.hosts[at].fleets.memory.jobs.insert(key, job);
            }
        }
        while let Some((key, _)) = self.hosts[at].fleets.memory.jobs.iter().find(|(_, job)| job.next <= self.now)
            && let Some(state) = self.own_state(at)
        {
            self.advance_job(at, &state.clone(), key.clone())?;
        }
        Ok(())
    }

    fn new_jobs(&self, at: usize) -> Result<Vec<(JobKey, Job)>, Violation> {
        let (host, mut jobs) = (&self.hosts[at], Vec::new());
        let Some(state) = self.own_state(at) else { return Ok(jobs) };
        for fleet in state.fleets() {
            // A trial that has lost its job is rolled back.
            for (container, member) in fleet.members_at(state, &host.id) {
                let job = |number| Job { steps: [roll_back(container, number)].into(), ..Job::default() };
                jobs.extend(
                    state.trial(&container).map(|number| ((fleet.id, Lane::Slot(member.slot.clone())), job(number))),
                );
            }
            for (lane, duty) in
                duties(state, fleet, host.id, host.clock(self.now), &View { world: self, at, host, state })
            {
                if matches!(&duty, Duty::Update(.., id) if self.would_stop_last_replica(at, state, fleet, id)) {
                    return Err(Violation(format!("site {at} stops the last healthy replica of {}", fleet.name)));
                }
                jobs.push(((fleet.id, lane), Job::new(duty.clone(), self.steps_of(at, state, fleet, duty))));
            }
        }
        Ok(jobs)
    }

    fn steps_of(&self, at: usize, state: &State, fleet: &Fleet, duty: Duty) -> Vec<JobStep> {
        let record = |change: FleetChange| append(change.of(fleet.id));
        let end = |slot, revision| {
            let is_healthy = self.is_healthy(at, fleet, revision);
            record(FleetChange::End(
                slot,
                revision,
                if is_healthy { Verdict::Passed } else { Verdict::Failed(Text::default()) },
            ))
        };
        match duty {
            Duty::Record(change) => vec![record(change)],
            Duty::Prepare(revision) => vec![Fetch(revision), Work(2_000), JobStep::MarkPrepared(revision)],
            Duty::Bid { revision, is_open } => match slot_bid(&self.hosts[at]) {
                bid if bid.room > 0 || is_open => vec![Fetch(revision), record(FleetChange::Bid(bid))],
                _ => vec![Wait(BACKOFF)],
            },
            Duty::Update(slot, revision, container) if !fleet.policy().starts_first => {
                let (mut steps, number) = (vec![Fetch(revision)], state.last_revision(&container) + 1);
                if fleet.members[&container].stage == Stage::Serving {
                    steps.push(record(FleetChange::Stage(container, Stage::Withdrawn)));
                }
                steps.extend([Work(1_000), JobStep::BeginTrial(slot.clone(), revision, container), Work(2_000)]);
                // An unhealthy revision with an odd number fails only at the check after its trial.
                if self.is_healthy(at, fleet, revision) || revision % 2 == 1 {
                    steps.push(append(RevisionChange::Keep { container, number }.into()));
                } else {
                    steps.extend([roll_back(container, number), end(slot, revision)]);
                }
                steps
            }
            Duty::Fill(slot, revision) | Duty::Update(slot, revision, _) => {
                vec![Fetch(revision), Work(1_000), JobStep::Register(slot, revision)]
            }
            Duty::Judge(slot, revision, _) => {
                vec![Fetch(revision), Work(2_000), Wait(fleet.policy().monitor), end(slot, revision)]
            }
            Duty::Stop(id) => vec![Work(1_000), JobStep::Stop(id)],
            Duty::Start(id) => vec![JobStep::Start(id), Work(1_000), record(FleetChange::Stage(id, Stage::Serving))],
            Duty::Remove(id) => vec![Work(1_000), JobStep::Stop(id), JobStep::Retire(id)],
            Duty::Move(id) => vec![JobStep::Offer(id), Wait(Millis(13_000))],
        }
    }

    fn advance_job(&mut self, at: usize, state: &State, key: JobKey) -> Result<(), Violation> {
        let mut job = self.hosts[at].fleets.memory.jobs.remove(&key).expect("it is due");
        let progress = match (state.fleet(&key.0), job.awaits.take(), job.steps.pop_front()) {
            (Some(_), Some(_), _) => Progress::Failed,
            (Some(fleet), None, Some(step)) => self.take_step(at, state, fleet, step)?,
            _ => return Ok(()),
        };
        let (host, mut submitted) = (&mut self.hosts[at], None);
        match progress {
            Progress::After(span) => job.next = self.now.after(span),
            Progress::Submit(message) => {
                let clock = host.clock(self.now);
                let written = host.process.as_mut().expect("it is awake").author.write(clock, *message);
                let (id, record) =
                    written.map_err(|bad| Violation(format!("site {at} appends a malformed record: {bad}")))?;
                (job.awaits, job.next, submitted) = (Some(id), self.now.after(COMMIT_WAIT), Some(record));
            }
            Progress::Failed => {
                let release = |(slot, revision)| append(FleetChange::End(slot, revision, Verdict::Released).of(key.0));
                job.steps = job.turn.take().map(release).into_iter().chain([Wait(BACKOFF)]).collect();
            }
        }
        host.fleets.memory.jobs.insert(key, job);
        submitted.map_or(Ok(()), |record| self.replica(at, replica::Input::Submit(record)))
    }

    fn take_step(&mut self, at: usize, state: &State, fleet: &Fleet, step: JobStep) -> Result<Progress, Violation> {
        let submit = |message: Option<Message>| Ok(message.map(Box::new).map_or(Progress::Failed, Progress::Submit));
        match step {
            Work(_) if self.dice.chance(self.faults.task) => return Ok(Progress::Failed),
            Work(most) => {
                let times = if self.dice.chance(self.faults.slow) { 10 } else { 1 };
                return Ok(Progress::After(self.dice.span(0..most * times)));
            }
            Wait(span) => return Ok(Progress::After(span)),
            Fetch(revision) if self.fetch_specification(at, state, fleet, revision)? => {}
            Fetch(_) => return Ok(Progress::Failed),
            JobStep::MarkPrepared(revision) => {
                self.hosts[at].fleets.memory.prepared.extend(fleet.revision(revision).map(|its| its.release.digest));
            }
            JobStep::Append(message) => return Ok(Progress::Submit(message)),
            JobStep::Register(slot, revision) => {
                return submit(registration(state, fleet, &slot, revision, ContainerId(self.dice.bytes())));
            }
            JobStep::BeginTrial(slot, revision, id) => return submit(self.trial_of(at, fleet, &slot, revision, id)),
            JobStep::Stop(id) => {
                self.mark(Mark::MemberStopped);
                self.hosts[at].fleets.stopped.insert(id);
            }
            JobStep::Start(id) => drop(self.hosts[at].fleets.stopped.remove(&id)),
            JobStep::Retire(container) => {
                return submit(self.is_at_rest(at, &container).then_some(Message::Retire(Retire { container })));
            }
            JobStep::Offer(container) => {
                self.put(Millis(0), Happening::Wished(at, OperatorCommand::Migrate { container, prefer: None }))
            }
        }
        Ok(Progress::After(Millis(0)))
    }

    fn is_at_rest(&self, at: usize, id: &ContainerId) -> bool {
        let host = &self.hosts[at];
        host.engine.current(id).is_none() && host.process.as_ref().is_some_and(|its| !its.brain.is_busy(id))
    }

    fn trial_of(&self, at: usize, fleet: &Fleet, slot: &Slot, revision: u32, id: ContainerId) -> Option<Message> {
        let host = self.is_at_rest(at, &id).then_some(&self.hosts[at])?;
        let next = self.own_state(at)?.next_revision(&id, host.clock(self.now).after(Millis(30_000)))?;
        let next = Revision { attributes: fleet.member_attributes(slot, revision)?, restarts: true, ..next };
        Some(RevisionChange::Begin(Box::new(Signed::sign(&self.mesh, &host.key, next).ok()?.into_signed())).into())
    }
}

fn append(message: Message) -> JobStep {
    JobStep::Append(Box::new(message))
}

fn roll_back(container: ContainerId, number: u32) -> JobStep {
    append(RevisionChange::RollBack { container, number, reason: Text::default() }.into())
}

fn registration(state: &State, fleet: &Fleet, slot: &Slot, revision: u32, container: ContainerId) -> Option<Message> {
    let release = &fleet.revision(revision)?.release;
    let register = Register {
        container,
        name: Text::clipped(&slot.name(fleet.name.as_str())),
        image: release.image.clone(),
        profile: release.profile,
        address: fleet.spare_address(state, slot).or_else(|| state.free_address(&container.0, |_| false))?,
        clients: List::default(),
    };
    Some(Message::Register(register).with_attributes(fleet.member_attributes(slot, revision)?))
}

fn slot_bid(host: &Host) -> SlotBid {
    let memory = host.load().memory;
    SlotBid {
        room: u16::try_from(memory.total.minus(memory.used).0 / CONTAINER_MEMORY.0).expect("few fit"),
        network: Hash::of(host.config().network.as_str().as_bytes()),
        load: memory.load_with(Bytes(0)),
    }
}

struct View<'a> {
    world: &'a World,
    at: usize,
    host: &'a Host,
    state: &'a State,
}

impl LocalView for View<'_> {
    fn is_accepting(&self) -> bool {
        !self.is_draining()
    }

    fn is_draining(&self) -> bool {
        self.host.process.as_ref().is_some_and(|its| its.brain.is_draining())
    }

    fn has_movable(&self) -> bool {
        let mut own = self.state.containers_of(&self.host.id);
        own.any(|(id, known)| known.open.is_some() || !self.has_stopped(id) && !self.state.must_stay(id))
    }

    fn is_prepared(&self, digest: &Hash) -> bool {
        self.host.fleets.memory.prepared.contains(digest)
    }

    fn has_stopped(&self, container: &ContainerId) -> bool {
        self.host.fleets.stopped.contains(container)
    }

    fn condition(&self, member: &ContainerId) -> Condition {
        self.world.member_condition(self.at, self.state, member)
    }

    fn is_peer_accepting(&self, site: &SiteId) -> bool {
        self.host.process.as_ref().is_some_and(|its| its.brain.is_accepting(self.host.clock(self.world.now), site))
    }

    fn stops_to_update(&self, fleet: &Fleet, _: &ContainerId) -> bool {
        !fleet.policy().starts_first
    }

    fn silence(&self, site: &SiteId) -> Millis {
        self.host.fleets.memory.silence.get(site).copied().unwrap_or_default()
    }
}
