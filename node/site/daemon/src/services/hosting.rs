//! The owner's side of a service: books requests to its containers, starts and displaces containers, and removes idle ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Intent, Serve};
use godwit_api::view::Deploy;
use godwit_containers::admission::ServiceImage;
use godwit_containers::engine::docker::has_login;
use godwit_containers::traits::StateOps;
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::lifecycle::Origin;
use godwit_daemon_core::problem::{unknown, unmeasured};
use godwit_daemon_core::snapshot::Resources;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::policy::deadline::{Candidate, Decision, Plan, decide, plan};
use godwit_protocol::profile::{Instance, MIN_IDLE};
use godwit_protocol::site::Input;
use godwit_protocol::{ContainerId, MilliCpu, Millis, Time};
use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::Services;
use super::candidates::{Instances, Wanted};

/// Timeouts for a new container to listen on its port, and for a displaced container to migrate away.
const READY_WAIT: Duration = Duration::from_secs(120);
const LEAVE_WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// The interval at which service containers are checked for idleness.
const IDLE_CHECK: Duration = Duration::from_secs(2);

/// A container counts as running for this long before its first measurement.
const UNMEASURED: Millis = Millis(5_000);

/// A container counts as busy above its CPU limit divided by this, because devices may send it requests without a new assignment.
const BUSY_DIVISOR: u32 = 20;

/// The answer to [`Serve`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Served {
    Booked(Booked),
    /// The site declines, and returns its exact load for the sender's next choice.
    Declined(Box<Candidate>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Booked {
    pub container: ContainerId,
    pub cpu: MilliCpu,
    pub predicted: Millis,
    pub started: bool,
    pub displaced: Option<ContainerId>,
}

/// The load that assigned requests put on each of this site's service containers.
#[derive(Default)]
pub(super) struct Bookings {
    containers: BTreeMap<ContainerId, Booking>,
    /// The name of the container that is being started and does not listen yet.
    starting: Option<Text<63>>,
}

struct Booking {
    /// The time at which the container was first seen at this site.
    since: Time,
    /// The predicted end of the container's requests, or the last time at which it was busy.
    busy_until: Time,
    /// The deadline and predicted delay of the container's request with the least slack.
    tightest: Option<(Millis, Millis)>,
}

impl Bookings {
    fn of(&mut self, container: ContainerId, now: Time) -> &mut Booking {
        self.containers.entry(container).or_insert(Booking { since: now, busy_until: now, tightest: None })
    }

    fn book(&mut self, container: ContainerId, wanted: &Wanted, cpu: MilliCpu) {
        let (now, new) = (now(), (wanted.request.deadline, wanted.request.model.delay(cpu)));
        let booking = self.of(container, now);
        booking.busy_until = booking.busy_until.max(now).after(new.1);
        booking.tightest =
            booking.tightest.into_iter().chain([new]).min_by_key(|(deadline, delay)| deadline.minus(*delay));
    }
}

/// This site's capacity and service containers at one moment, before `Bookings` are added.
struct Figures {
    state: State,
    candidate: Candidate,
    measured: Vec<ContainerId>,
}

impl Figures {
    fn with(mut self, bookings: &mut Bookings) -> Candidate {
        let now = now();
        for running in &mut self.candidate.containers {
            let name = self.state.container(&running.container).map(|known| &known.register.name);
            let is_starting = name == bookings.starting.as_ref();
            let booking = bookings.of(running.container, now);
            let runs = self.measured.contains(&running.container) || now.since(booking.since) < UNMEASURED;
            running.serves &= runs && !is_starting;
            running.backlog = running.backlog.plus(booking.busy_until.since(now));
            (running.deadline, running.delay) = booking.tightest.unwrap_or((running.deadline, running.delay));
        }
        self.candidate
    }
}

/// The result of trying to reuse a running container: the booking, or else this site's exact load.
enum Found {
    Booked(Booked),
    None(Candidate),
}

impl Services {
    /// Serves a request at this site. It runs in a task of its own, so a start is completed even if the sender has gone.
    pub(crate) async fn host_request(self: Arc<Self>, serve: Serve) -> Result<Served, ApiProblem> {
        tokio::spawn(async move { self.host(serve).await }).await.map_err(|error| ApiProblem::failed(&error))?
    }

    async fn host(&self, serve: Serve) -> Result<Served, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let wanted = Wanted::of(&state, serve.profile, serve.workload.as_ref(), Some(serve.deadline))?;
        let is_starting = self.bookings().starting.is_some();
        match self.reuse(&wanted, &serve).await? {
            Found::Booked(booked) => return Ok(Served::Booked(booked)),
            Found::None(exact) if serve.intent == Intent::Reuse && !is_starting => {
                return Ok(Served::Declined(Box::new(exact)));
            }
            Found::None(_) => {}
        }
        // Before any container is displaced for it.
        let way = way_of(&wanted).await;
        self.context.admission().check_new(&way, &deployment(&wanted, wanted.profile.cpu))?;
        let _turn = self.starting.lock().await;
        let mut displaced = None;
        loop {
            let mut exact = match self.reuse(&wanted, &serve).await? {
                Found::Booked(booked) => return Ok(Served::Booked(Booked { displaced, ..booked })),
                Found::None(exact) => exact,
            };
            match (plan(&wanted.request, &exact), serve.intent) {
                (Ok(plan), Intent::Start | Intent::Displace(_)) => {
                    let container = self.start_container(&wanted, way, plan.cpu).await?;
                    let Plan { cpu, predicted, .. } = plan;
                    return Ok(Served::Booked(Booked { container, cpu, predicted, started: true, displaced }));
                }
                (Err(_), Intent::Displace(victim)) if displaced.is_none() => {
                    let may_yield = self.may_yield(&wanted, &exact, victim).await?;
                    if may_yield && self.displace(victim).await? {
                        displaced = Some(victim);
                        continue;
                    }
                    exact
                        .containers
                        .iter_mut()
                        .filter(|one| one.container == victim)
                        .for_each(|one| one.move_time = None);
                }
                _ => {}
            }
            return Ok(Served::Declined(Box::new(exact)));
        }
    }

    fn bookings(&self) -> MutexGuard<'_, Bookings> {
        self.bookings.lock()
    }

    /// Books the request to a running container, if one meets the deadline.
    async fn reuse(&self, wanted: &Wanted, serve: &Serve) -> Result<Found, ApiProblem> {
        let figures = self.figures(wanted, serve.round_trip).await?;
        let mut bookings = self.bookings();
        let exact = figures.with(&mut bookings);
        let Ok(Plan { reuse: Some(container), cpu, predicted, .. }) = plan(&wanted.request, &exact) else {
            return Ok(Found::None(exact));
        };
        bookings.book(container, wanted, cpu);
        Ok(Found::Booked(Booked { container, cpu, predicted, started: false, displaced: None }))
    }

    async fn figures(&self, wanted: &Wanted, round_trip: Millis) -> Result<Figures, ApiProblem> {
        let own = self.event_loop.core(|core| {
            let (has, traits) = (Resources::from(&core.site.capacity(now())?), core.site.traits(&core.context.me)?);
            Some((
                core.ledger.state().clone(),
                has,
                traits,
                core.site.devices(),
                core.load.containers.keys().copied().collect(),
            ))
        });
        let (state, has, traits, devices, measured) = own.await?.ok_or_else(unmeasured)?;
        let candidate = Instances::of(&state, wanted).candidate(self.context.me, &has, &traits, &devices, round_trip);
        Ok(Figures { state, candidate, measured })
    }

    /// Whether the `deadline` policy also chooses `victim` for displacement when it is given this site's exact load.
    async fn may_yield(&self, wanted: &Wanted, exact: &Candidate, victim: ContainerId) -> Result<bool, ApiProblem> {
        let mut sites = super::assign::candidates(&*self.snapshots.latest().await?, &self.context.net, wanted, false);
        sites.retain(|site| site.is_cloud);
        sites.push(exact.clone());
        Ok(matches!(decide(&wanted.request, &sites), Decision::Displace { victim: chosen, .. } if chosen == victim))
    }

    /// Offers a container, and waits for the outcome. Returns whether it has left.
    async fn displace(&self, victim: ContainerId) -> Result<bool, ApiProblem> {
        self.event_loop.core(move |core| core.enqueue_site_input(Input::Displace(victim))).await?;
        let outcome = async {
            loop {
                let stage = self.event_loop.core(move |core| match core.owns(&victim) {
                    true => core.site.may_offer(now(), &victim).then_some(false),
                    false => (!core.load.containers.contains_key(&victim)).then_some(true),
                });
                match stage.await? {
                    Some(has_left) => return Ok(has_left),
                    None => sleep(POLL).await,
                }
            }
        };
        timeout(scaled(LEAVE_WAIT), outcome).await.unwrap_or(Ok(false))
    }

    /// Starts a container, waits until it listens, and books the request to it.
    async fn start_container(&self, wanted: &Wanted, way: Way, cpu: MilliCpu) -> Result<ContainerId, ApiProblem> {
        let name = Text::clipped(&format!("{}-{:08x}", wanted.profile.name, rand::random::<u32>()));
        let defined_by = self.context.name_of(&wanted.home.site);
        info!(%name, %cpu, %defined_by, deadline = %wanted.request.deadline, "starting a container for a request");
        self.bookings().starting = Some(name.clone());
        let started = self.deploy(wanted, way, name, cpu).await;
        let mut bookings = self.bookings();
        bookings.starting = None;
        started.inspect(|container| bookings.book(*container, wanted, cpu))
    }

    async fn deploy(
        &self,
        wanted: &Wanted,
        way: Way,
        name: Text<63>,
        cpu: MilliCpu,
    ) -> Result<ContainerId, ApiProblem> {
        let (profile, service) = (&wanted.profile, &wanted.service);
        let deploy = Deploy { name: Some(name), constraints: (&wanted.constraints).into(), ..deployment(wanted, cpu) };
        let instance =
            Instance { profile: wanted.id, revision: profile.revision(), delay: wanted.request.model.delay(cpu) };
        let container =
            self.lifecycle.deploy(deploy, way, Origin::Named, Attributes::default().with(&instance)).await?;
        let address =
            self.context.ledger.borrow().container(&container).ok_or_else(|| unknown(&container))?.register.address;
        let ended = async {
            while self
                .context
                .runtime
                .state(container)
                .await
                .is_ok_and(|state| state == godwit_containers::State::Running)
            {
                sleep(POLL * 25).await;
            }
        };
        tokio::select! {
            Ok(_) = timeout(scaled(READY_WAIT), connect(SocketAddr::new(address.0.into(), service.port))) => return Ok(container),
            _ = timeout(scaled(READY_WAIT), ended) => {}
        }
        self.remove(container).await;
        let error = format!("the container of `{}` did not listen on port {}", profile.name, service.port);
        Err(ApiProblem::new(Kind::Failed, error)
            .remedy("check the service's image, command and port with `godwit deploy`"))
    }

    async fn remove(&self, container: ContainerId) {
        if let Err(problem) = self.lifecycle.remove(container, true).await {
            debug!(container = %container.short(), %problem, "cannot remove a service's container");
        }
    }

    pub(super) fn remove_idle(self: Arc<Self>) {
        let keeper = self.context.keepers.define("services", "remove the idle containers of services");
        keeper
            .not_while(&self.context.ledger, godwit_daemon_core::gate::is_shut)
            .woken_by(changes(&self.context.ledger))
            .paced(IDLE_CHECK)
            .spawn(self, |this| Box::pin(this.check_idleness()));
    }

    /// Removes this site's service containers once they have been idle for their service's idle timeout.
    async fn check_idleness(&self) -> Outcome {
        let snapshot = self.snapshots.latest().await?;
        let (state, now) = (&snapshot.state, now());
        let mut idle = Vec::new();
        if snapshot.is_awake {
            let mut bookings = self.bookings();
            bookings.containers.retain(|id, _| state.container(id).is_some_and(|known| known.owner == snapshot.me));
            for (id, known) in state.containers_of(&snapshot.me) {
                let Some(instance) = state.container_attributes(id).get::<Instance>() else { continue };
                let is_starting = bookings.starting.as_ref() == Some(&known.register.name);
                let used = snapshot.observed.usage.get(id).map_or(0, |usage| usage.cpu.0);
                let booking = bookings.of(*id, now);
                if is_starting
                    || !self.context.allows(id, Request::Access)
                    || used > known.register.profile.cpu.0 / BUSY_DIVISOR
                {
                    booking.busy_until = booking.busy_until.max(now);
                }
                let service = state.profile(&instance.profile).and_then(|stored| stored.profile.service.as_ref());
                if now.since(booking.busy_until) > service.map_or(MIN_IDLE, |service| service.idle) {
                    idle.push(*id);
                }
            }
        }
        for container in idle {
            info!(container = %container.short(), "removing an idle container of a service");
            self.remove(container).await;
        }
        // The snapshot may be older than the block that has woken the keeper.
        let latest = self.context.ledger.borrow().clone();
        let is_used = [state, &latest].into_iter().any(|state| {
            state.containers_of(&snapshot.me).any(|(id, _)| state.container_attributes(id).has::<Instance>())
        });
        Ok(Next::poll_if(is_used, IDLE_CHECK))
    }
}

fn deployment(Wanted { profile, service, request, portion, .. }: &Wanted, cpu: MilliCpu) -> Deploy {
    let mut deploy = Deploy {
        gpu: profile.gpu,
        command: List::first(service.command.iter().map(|word| Text::clipped(word.as_str()))),
        kind: profile.kind,
        profile: Some(profile.name.clone()),
        ..Deploy::new(service.image.clone(), cpu, profile.memory, request.deadline)
    };
    deploy.options.host.device_share = portion.map(Into::into);
    deploy
}

async fn way_of(wanted: &Wanted) -> Way {
    let image = wanted.service.image.clone();
    let has_login = tokio::task::spawn_blocking(move || has_login(image.as_str())).await.unwrap_or(true);
    Way::Service(Box::new(wanted.home.clone()), ServiceImage { reference: wanted.service.image.to_string(), has_login })
}

/// Retries a TCP connection until it succeeds. The caller sets the timeout.
pub(super) async fn connect(address: SocketAddr) -> TcpStream {
    loop {
        // Bound each attempt: a SYN sent before the route exists is lost, and TCP retransmits it only after a second.
        if let Ok(Ok(stream)) = timeout(scaled(Duration::from_secs(1)), TcpStream::connect(address)).await {
            return stream;
        }
        sleep(POLL).await;
    }
}
