//! Turns each event into inputs of the state machines, and steps them until no input is left.

use godwit_ledger::block::may_decide;
use godwit_ledger::replica;
use godwit_protocol::handoff::{Action, JournalEntry};
use godwit_protocol::policy::room::GpuUse;
use godwit_protocol::site::{self, Observation};
use godwit_protocol::{Message, Millis};
use tracing::{info, warn};

use super::handoff::Finished;
use super::{Event, Fatal, Fate, Host, LoopCommand, Step};
use crate::api::request::Notice;
use crate::clock::now;

/// Whatever waits for a time waits longer by as much as the clock is set back. More than this is worth a new beginning.
const SET_BACK: Millis = Millis(5_000);

impl Host {
    /// One event, with everything that follows from it.
    pub(super) fn handle(&mut self, event: Event) -> Result<(), Fatal> {
        let is_tick = matches!(event, Event::Tick);
        match event {
            Event::Tick => {
                self.ticked()?;
                self.answer_deferred()?;
                self.publish_states();
            }
            Event::Net(event) => self.handle_net_event(event),
            Event::Request(ask) => {
                if let Some(ask) = self.route_request(ask) {
                    self.answer_or_defer(ask)?;
                }
            }
            Event::Vehicle(input) => self.enqueue_site_input(*input),
            Event::Finished(Finished { task, outcome }) => {
                if task.action == Action::Discard {
                    self.routes.not_coming(task.container);
                }
                if outcome == godwit_protocol::handoff::Outcome::Resumed {
                    self.supervisor.arrived(task.container, task.offer);
                }
                self.enqueue_site_input(site::Input::Outcome { offer: task.offer, action: task.action, outcome });
                if matches!(task.action, Action::Resume | Action::Thaw) {
                    self.drain()?;
                    self.resumed(task.container);
                }
            }
            Event::Advance(advance) => {
                drop(self.notices.send(Notice::Progress {
                    subject: advance.offer.to_string(),
                    task: format!("pull {:?}", advance.part).to_lowercase(),
                    done: advance.progress.done,
                    total: advance.progress.total,
                }));
            }
            Event::Load((mut load, gpu)) => {
                load.memory = self.warm.discount(load.memory);
                self.metrics.measured(&load);
                self.measure_governance();
                self.measure_protection();
                self.load = load.clone();
                self.observe_states();
                self.observe_for_placement(gpu);
                self.enqueue_site_input(site::Input::Load(load));
            }
            Event::Command(LoopCommand::Append(message, fate)) => {
                let id = self.append(*message)?;
                self.waiting.insert(id, fate);
            }
            Event::Command(LoopCommand::Call(call)) => call(self)?,
            Event::Command(LoopCommand::Show(container, reply)) => reply.send(self.show(&container)),
            Event::Command(LoopCommand::IsNamed(container, tell)) => drop(tell.send(self.is_named(&container))),
            Event::Command(LoopCommand::Revive(container, tell)) => self.revive(container, tell),
            Event::Timer(token) => self.queue.push_back(Step::Replica(replica::Input::Timer(token))),
            Event::Verified(records) => self.queue.push_back(Step::Replica(replica::Input::Records(records))),
        }
        self.drain()?;
        if is_tick {
            self.observe();
        }
        Ok(())
    }

    fn observe_for_placement(&mut self, gpu: GpuUse) {
        let round_trips = self.net.take_round_trips().into_iter().map(|(site, span)| Observation::RoundTrip {
            site,
            micros: u32::try_from(span.as_micros()).unwrap_or(u32::MAX),
        });
        for observation in round_trips.chain([Observation::Gpu(gpu), Observation::Warm(self.warm.sizes())]) {
            self.enqueue_site_input(site::Input::Observed(observation));
        }
    }

    pub(super) fn enqueue_site_input(&mut self, input: site::Input) {
        self.queue.push_back(Step::Site(input));
    }

    /// Steps until nothing follows any more.
    pub(super) fn drain(&mut self) -> Result<(), Fatal> {
        while let Some(step) = self.queue.pop_front().filter(|_| !self.restart_requested) {
            match step {
                Step::Failover(input) => self.step_failover(input)?,
                Step::Site(input) => {
                    let effects = self.site.step(now(), input);
                    self.apply_effects(effects)?;
                }
                Step::Replica(input) => {
                    let effects = self.ledger.step(now(), input);
                    for effect in effects {
                        self.perform(effect)?;
                    }
                    self.wake()?;
                }
            }
        }
        Ok(())
    }

    /// The brain goes on from the ledger and its promises, as soon as all that these rest on is known here.
    pub(super) fn wake(&mut self) -> Result<(), Fatal> {
        if self.site.is_awake() || self.restart_requested || !self.ledger.is_current() {
            return Ok(());
        }
        self.tasks.clear(&self.promises.iter().map(JournalEntry::offer).collect());
        let (state, now) = (self.ledger.state(), now());
        let (roles, containers, open) = (state.roles(), state.known(now), state.open());
        self.site.recover_extensions(state.site_extensions());
        let effects = self.site.recover(now, roles, containers, open, &self.promises);
        self.apply_effects(effects)?;
        if self.context.config.data_dir.join(crate::storage::layout::DRAINED).exists() {
            info!("this site is still being drained; `godwit drain --off` ends it");
            self.enqueue_site_input(site::Input::Operator(site::OperatorCommand::Drain(true)));
        }
        // In this life nothing was deployed or removed yet: that is refused until here.
        self.unsettled().begin();
        self.revive_all();
        Ok(())
    }

    fn ticked(&mut self) -> Result<(), Fatal> {
        if self.is_set_back() {
            warn!("the clock was set back: restarting so that handoff timeouts stay correct; containers keep running");
            self.restart_requested = true;
            return Ok(());
        }
        let bound = Millis(self.ledger.state().founding().clock_bound_ms);
        for (id, message) in self.author.expire(now(), bound) {
            self.settle(&id, Fate::Expired);
            // A contradiction stays one, however long the mesh could not decide.
            if let Message::Evidence(evidence) = &message {
                self.accuse(evidence.clone())?;
            }
            self.enqueue_site_input(site::Input::Refused(message));
        }
        if self.ledger.has_ended(now()) {
            self.ledger.admit(&self.net, &mut self.history);
        }
        self.listen_for_vehicles();
        self.evict_warm_copies();
        self.watch_failures();
        for offer in self.tasks.taken() {
            self.enqueue_site_input(site::Input::Taken(offer));
        }
        self.enqueue_site_input(site::Input::Tick);
        self.tidy_failover();
        self.enqueue_failover(godwit_ledger::failover::Input::Tick);
        Ok(())
    }

    /// Whether the clock was set back, and this site may start anew.
    fn is_set_back(&mut self) -> bool {
        let now = now();
        self.latest = self.latest.max(now);
        self.latest.since(now) > SET_BACK && self.may_restart()
    }

    /// Whether so many validators are there that the rest, with as many liars as there can be, decides nothing. Else a
    /// site that starts does not go on with what it takes over, and a container that lacks memory for long is ended.
    pub(super) fn may_restart(&self) -> bool {
        let validators = self.ledger.state().validators();
        let absent = validators.iter().filter(|site| **site != self.me && !self.net.is_connected(site)).count();
        !may_decide(absent, validators.len())
    }
}
