//! Turns each event into inputs of the state machines, and steps them until no input is left.

use godwit_api::acting;
use godwit_api::request::Notice;
use godwit_daemon_core::handoff::Finished;
use godwit_daemon_core::loop_core::{Fatal, Fate, Step};
use godwit_daemon_core::{port_conflicts, warm};
use godwit_ledger::replica;
use godwit_options::clock::now;
use godwit_protocol::handoff::{Action, JournalEntry, Outcome};
use godwit_protocol::site::{self, Observation};
use godwit_protocol::version::SiteStatus;
use godwit_protocol::{Bytes, ContainerId, Message, Millis, RecordId, SiteId};
use tracing::warn;

use super::{Event, Host, early};

/// The largest backward step of the clock that causes no restart. Such a step delays every pending timeout by its size.
const SET_BACK: Millis = Millis(5_000);

impl Host {
    /// Handles one event, and all steps that it queues.
    pub(super) fn handle(&mut self, event: Event) -> Result<(), Fatal> {
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Tick => {
                self.ticked()?;
                self.report();
            }
            Event::Net(event) => self.handle_net_event(event),
            Event::Vehicle(input) => self.core.enqueue_site_input(*input),
            Event::Finished(Finished { task, outcome }) => {
                let members = self.core.ledger.state().group_members(&task.container);
                if task.action == Action::Discard {
                    members.iter().for_each(|member| self.core.routes.not_coming(*member));
                }
                if outcome == Outcome::Resumed {
                    members.iter().for_each(|member| self.lifecycle.supervisor.arrived(*member, task.offer));
                    early::route_to_winner(&mut self.core, &self.access.gateway, task.offer);
                }
                if matches!(outcome, Outcome::Restored | Outcome::Resumed) {
                    self.core.routes.deliver_ahead(&task.offer);
                }
                self.core.enqueue_site_input(site::Input::Outcome { offer: task.offer, action: task.action, outcome });
                if matches!(task.action, Action::Resume | Action::Thaw) && self.core.owns(&task.container) {
                    self.drain()?;
                    self.resumed(task.container);
                }
            }
            Event::Advance(advance) => {
                drop(self.context.notices.send(Notice::Progress {
                    subject: advance.offer.to_string(),
                    task: format!("pull {:?}", advance.part).to_lowercase(),
                    done: advance.progress.done,
                    total: advance.progress.total,
                }));
            }
            Event::Load((mut load, observed)) => {
                load.memory = self.warm.discount(load.memory);
                self.context.metrics.measured(&load);
                self.measure_governance();
                self.measure_protection();
                self.core.load = load.clone();
                self.core.is_measured.send_replace(true);
                self.lifecycle.observe(&mut self.core);
                self.lifecycle.judge_started_alone(&mut self.core);
                self.report();
                self.note_summary_facts();
                self.restart_requested |= godwit_daemon_core::identity::must_restart(&self.context);
                self.observe_for_placement(observed);
                self.core.enqueue_site_input(site::Input::Load(load));
            }
            Event::Call(call) => call(self),
            Event::Timer(token) => self.core.queue.push_back(Step::Replica(replica::Input::Timer(token))),
            Event::Verified(records) => self.receive_verified(records),
        }
        self.drain()?;
        if is_tick {
            self.publisher.observe_if_due(&self.core);
            self.publish();
        }
        Ok(())
    }

    /// Publishes a snapshot for reads.
    pub(super) fn publish(&self) {
        self.publisher.publish(&self.core, self.failures.forecasts(), self.failover.activating(&self.core));
    }

    /// Publishes a snapshot with fresh gossip and measurements.
    pub(super) fn observe(&mut self) {
        self.publisher.observe(&self.core);
        self.publish();
    }

    /// Updates the report of container states that other sites read.
    fn report(&mut self) {
        self.lifecycle.report(&self.core, self.failover.report(&self.core));
    }

    fn resumed(&mut self, container: ContainerId) {
        for member in self.core.ledger.state().group_members(&container) {
            self.lifecycle.resumed(&self.core, member);
        }
        self.report();
    }

    fn measure_protection(&mut self) {
        self.failover.measure(&self.core);
        if let Some(snapshot) = self.publisher.latest() {
            snapshot.measure_protection(&self.core.states.table(), &self.context.metrics);
        }
    }

    fn observe_for_placement(&mut self, observed: Vec<Observation>) {
        let round_trips = self.context.net.take_round_trips().into_iter().map(|(site, span)| Observation::RoundTrip {
            site,
            micros: u32::try_from(span.as_micros()).unwrap_or(u32::MAX),
        });
        let rates = self.probes.take_rates().into_iter().map(|(site, rate)| Observation::LinkRate(site, Bytes(rate)));
        for observation in round_trips.chain(rates).chain(observed).chain([Observation::Warm(self.warm.sizes())]) {
            self.core.enqueue_site_input(site::Input::Observed(observation));
        }
    }

    /// Runs queued steps until the queue is empty or a restart is requested.
    pub(super) fn drain(&mut self) -> Result<(), Fatal> {
        // A closure may have stored a pending change, and its container must be kept here before the next step.
        self.follow_provisional()?;
        loop {
            self.run_queue()?;
            if !self.restart_requested {
                self.settle_alone()?;
            }
            if self.core.queue.is_empty() || self.restart_requested {
                return Ok(());
            }
        }
    }

    fn run_queue(&mut self) -> Result<(), Fatal> {
        while let Some(step) = self.core.queue.pop_front().filter(|_| !self.restart_requested) {
            match step {
                Step::Failover(input) => self.failover.step(&mut self.core, input)?,
                Step::Effects(effects) => drop(self.apply_effects(effects)?),
                Step::Operator(command, actor, sender) => {
                    let effects = self.core.site.step(now(), site::Input::Operator(command));
                    let offers = acting::call(actor, || self.apply_effects(effects))?;
                    self.observe();
                    drop(sender.send(offers.first().map(|offer| self.core.records.watch(RecordId(offer.0)))));
                }
                Step::Reexecute => self.restart_requested = true,
                Step::Recovered(container) => self.resumed(container),
                Step::Site(input) => {
                    port_conflicts::note_offer(&mut self.core, &input);
                    let effects = self.core.site.step(now(), input);
                    self.apply_effects(effects)?;
                }
                Step::Replica(input) => {
                    let effects = self.core.ledger.step(now(), input);
                    for effect in effects {
                        self.perform(effect)?;
                    }
                    self.follow_provisional()?;
                    self.wake()?;
                }
            }
        }
        Ok(())
    }

    /// Recovers the site state machine from the ledger and the journal, once the replica has every block that this site
    /// may have acted on.
    pub(super) fn wake(&mut self) -> Result<(), Fatal> {
        if self.core.site.is_awake() || self.restart_requested || !self.core.ledger.replica().has_its_past() {
            return Ok(());
        }
        self.core.ledger.begin_projecting();
        self.follow_provisional()?;
        if !self.core.ledger.replica().is_current() {
            self.core.site.defer_arrivals();
        }
        self.hold_unjournaled()?;
        self.failover.repair_activations(&mut self.core);
        self.core.tasks.clear(&self.core.journaled.iter().map(JournalEntry::offer).collect());
        let (state, now) = (self.core.ledger.committed(), now());
        let (roles, containers, open) = (state.roles(), state.known(now), state.open());
        self.core.site.recover_extensions(state.site_extensions());
        self.core.site.recover_identities(state.identities());
        self.core.site.set_hosting(self.context.hosting(state));
        self.core.site.set_caveats(state.all_caveats(), state.with_lasting_standby());
        self.core.site.recover_trials(state.trials());
        self.core.site.recover_protections(state.protections().collect());
        let effects = self.core.site.recover(now, roles, containers, open, &self.core.journaled);
        self.apply_effects(effects)?;
        early::continue_resumed(&mut self.core, &mut self.failover);
        godwit_daemon_core::lifecycle::drain::resume(&mut self.core);
        self.lifecycle.wake(&self.core);
        self.context.keepers.end_rebuild();
        Ok(())
    }

    fn ticked(&mut self) -> Result<(), Fatal> {
        if self.is_set_back() {
            warn!("the clock was set back: restarting so that handoff timeouts stay correct; containers keep running");
            self.restart_requested = true;
            return Ok(());
        }
        let bound = Millis(self.core.ledger.state().founding().clock_bound_ms);
        for (id, message) in self.core.records.author.expire(now(), bound) {
            self.core.records.settle(&id, Fate::Expired);
            // Resubmit expired evidence: it stays valid however long the ledger could not commit.
            if let Message::Evidence(evidence) = &message {
                self.accuse(evidence.clone())?;
            }
            self.core.enqueue_site_input(site::Input::Refused(message));
        }
        if self.core.ledger.has_ended(now()) {
            self.core.ledger.admit(&self.context.net, &mut self.core.history);
        }
        self.review_contact();
        self.core.ledger.note_other_validators();
        self.core.ledger.date_loss(|| self.context.mesh_clock.is_confirmed());
        self.governance.announce(&mut self.core);
        self.tend_neighbours();
        self.probe_links();
        self.access.listen_for_vehicles(&self.core);
        warm::evict(&self.warm, &self.core);
        self.failures.watch(&mut self.core);
        for offer in self.core.tasks.taken() {
            self.core.enqueue_site_input(site::Input::Taken(offer));
        }
        self.core.site.set_due_returns(self.core.ledger.committed().due_returns(&self.context.me, now()));
        self.core.hold_back_replicas();
        self.core.enqueue_site_input(site::Input::Tick);
        self.failover.tidy(&self.core);
        self.core.enqueue_failover(godwit_ledger::failover::Input::Tick);
        Ok(())
    }

    /// Measures the links between sites that can both run containers.
    fn probe_links(&mut self) {
        let site = &self.core.site;
        if self.context.config.link_probes && !self.core.load.engine_absent && site.is_awake() {
            let status = |other: &SiteId| site.announced(now(), other)?.get::<SiteStatus>();
            self.probes.advance(|other| status(other).is_some_and(|status| !status.engine_absent));
        }
    }

    /// Whether the clock was set back by more than [`SET_BACK`], and a restart is safe.
    fn is_set_back(&mut self) -> bool {
        let now = now();
        self.latest = self.latest.max(now);
        self.latest.since(now) > SET_BACK && self.may_restart()
    }

    /// Whether a restart is safe: the disconnected validators form no quorum, even with the most Byzantine ones
    /// tolerated. Otherwise the restarted site could not continue its incoming handoffs, and a container whose
    /// post-copy stalls for long is killed.
    pub(super) fn may_restart(&self) -> bool {
        !self.core.ledger.state().quorum().may_decide(self.core.validators_down())
    }
}
