//! Sets up the lab, runs the schedule beside the clients, and collects the history.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::check::{self, RECOVERY_MS, RETRANSMIT_MS};
use super::client::{Client, Side};
use super::history::{ClientHistory, Command, ContainerHistory, History, Line, Performed, Report, Verb, clock};
use super::operator::Operator;
use super::schedule::Step;
use super::services::{Kind, SERVICES};
use super::site::{ChaosSite, POLL};
use super::{Plan, SITES, inject, leftovers, load, lock};
use crate::genesis::Settings;
use crate::protection::now_ms;
use crate::vehicle::Vehicle;
use crate::wait::{LONG, until};
use crate::{Lab, Mesh, Node, Workload, inspect, store, workload};

/// The time in which the vehicle crosses a cell.
const CELL: Duration = Duration::from_secs(15);

/// The mesh with its containers deployed.
struct Stage {
    mesh: Mesh,
    sites: Vec<ChaosSite>,
    vehicle: Vehicle,
    /// The address of each of the services.
    addresses: Vec<Mutex<Ipv4Addr>>,
}

/// Sets its flag when it is dropped, so that the threads of a scope also end after an error or a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Runs the plan, and returns its history and the directory with the logs.
pub fn record(plan: &Plan) -> Result<(History, PathBuf)> {
    let stage = Stage::new(plan)?;
    let (logs, stop) = (stage.lab().logs().to_owned(), AtomicBool::new(false));
    // This sleeper gets no orders.
    let waking = format!(
        "waking a container container={:.8}",
        stage.mesh.until("the sleeper is listed", LONG, |mesh| mesh.node(1).container("sleeper-resume"))?.container
    );
    let history = thread::scope(|scope| {
        let stopping = StopOnDrop(&stop);
        let pollers: Vec<_> = stage.sites.iter().map(|site| repeat(scope, &stop, POLL, || site.poll())).collect();
        let played = stage.play(plan);
        inspect::keep(&stage.mesh.nodes, &logs);
        let mut history = played?;
        let wakings = stage.mesh.nodes.iter().map(|node| node.logged(&waking)).sum::<Result<u64>>()?;
        ensure!(wakings > 0, "no sleeper has slept by itself");
        println!("the protected sleeper has woken {wakings} times");
        history.unsettled_fleets = super::fleets::settle_and_remove(&stage.sites);
        history.leftovers = leftovers::find(&stage.sites, &check::stranded(&history));
        drop(stopping);
        pollers.into_iter().try_for_each(join)?;
        history.exits = stage.sites.iter().flat_map(|site| lock(&site.exits).clone()).collect();
        anyhow::Ok(history)
    });
    Ok((history.with_context(|| format!("logs in {}", logs.display()))?, logs))
}

impl Stage {
    fn new(plan: &Plan) -> Result<Self> {
        workload::build()?;
        let link = if plan.lossy { &crate::lab::LOSSY_LINK[..] } else { &[] };
        // A disk in memory can be full without filling the machine's.
        let mesh = Mesh::joined_in_lab(&[&["--tmpfs"], link].concat(), &vec![Settings::default(); SITES])?;
        mesh.node(1).site().lab().injects_faults();
        add_store(mesh.node(1))?;
        let vehicle = Vehicle::enroll(&mesh, "car")?;
        for node in &mesh.nodes {
            node.site().shell(inject::FREE_DISK)?;
            node.enable_live_restore()?;
            workload::load_image(node.site())?;
        }
        super::fleets::deploy(mesh.node(1))?;
        let mut addresses = Vec::new();
        for (index, service) in SERVICES.iter().enumerate() {
            let (home, router) = (&mesh.nodes[index % SITES], router(&mesh, index));
            service.deploy(home, &vehicle.id).map_err(|why| mesh.explained(why))?;
            // The next home must know the container, in order to join its group.
            let next = &mesh.nodes[(index + 1) % SITES];
            let address = mesh.until("the container is in the ledger", LONG, |_| next.container(service.name))?.address;
            // This routes the backbone's packets for the address.
            Workload::at(router.site(), &address)?;
            addresses.push(Mutex::new(address.parse()?));
        }
        vehicle.start_client()?;
        let sites = (1..).zip(&mesh.nodes).map(|(number, node): (_, &Node)| ChaosSite::new(number, node));
        Ok(Self { sites: sites.collect::<Result<_>>()?, mesh, vehicle, addresses })
    }

    fn lab(&self) -> &Lab {
        self.mesh.node(1).site().lab()
    }

    /// Runs the clients from before the first step until the mesh has recovered from the last.
    fn play(&self, plan: &Plan) -> Result<History> {
        let (clients, stop) = (self.clients(), AtomicBool::new(false));
        let mut history = History { seed: plan.seed, verbs: Verb::REQUIRED.into(), ..History::default() };
        let mut commands = Vec::new();
        let written: Vec<ClientHistory> = thread::scope(|scope| {
            let stopping = StopOnDrop(&stop);
            let writers: Vec<_> = clients.iter().map(|client| scope.spawn(|| client.run(&stop))).collect();
            until("all containers are protected and answer", LONG, || self.is_settled(&clients, 0))?;
            history.began_ms = now_ms();
            (history.steps, commands) = self.run_orders_and_schedule(plan, history.began_ms)?;
            self.await_recovery(
                &clients,
                commands.iter().flatten().map(|it| it.span.to_ms).fold(history.healed_ms(), u64::max),
            );
            history.stopped_ms = now_ms();
            drop(stopping);
            anyhow::Ok(writers.into_iter().map(join).collect())
        })?;
        history.containers =
            commands.into_iter().enumerate().map(|(service, its)| self.final_state(service, its)).collect();
        for (client, written) in clients.iter().zip(written) {
            history.containers[client.service].clients.push(written);
        }
        Ok(history)
    }

    /// Each container has an impatient client at every site, and a patient one outside. The vehicle has one of each.
    fn clients(&self) -> Vec<Client<'_>> {
        let mut clients = Vec::new();
        for (index, (service, address)) in SERVICES.iter().zip(&self.addresses).enumerate() {
            let mut sides: Vec<_> = self.sites.iter().map(|site| (Side::Site(site), false)).collect();
            sides.push((Side::Backbone(self.lab()), true));
            if service.kind == Kind::Follower {
                sides.extend([false, true].map(|patient| (Side::Vehicle(&self.vehicle), patient)));
            }
            clients.extend(sides.into_iter().map(|(side, patient)| {
                let acknowledged_ms = AtomicU64::new(0);
                Client { side, service: index, address, patient, acknowledged_ms }
            }));
        }
        clients
    }

    /// Runs an operator for each container beside the schedule, and returns the steps and each container's commands.
    fn run_orders_and_schedule(&self, plan: &Plan, began_ms: u64) -> Result<(Vec<Performed>, Vec<Vec<Command>>)> {
        let (orders, healed) = (plan.orders(), &OnceLock::new());
        let operate = &|index: usize| {
            let (service, address, router) = (&SERVICES[index], &self.addresses[index], router(&self.mesh, index));
            let operator = Operator { service, sites: &self.sites, address, router, healed, commands: Vec::new() };
            operator.run(orders.iter().filter(|order| order.service == index), began_ms)
        };
        let unloaded = AtomicBool::new(false);
        thread::scope(|scope| {
            // The load is a fault too, so the time for recovery begins without it.
            let loading = StopOnDrop(&unloaded);
            if plan.load {
                load::start(scope, self.lab(), &unloaded)?;
            }
            let operators: Vec<_> = (0..SERVICES.len()).map(|index| scope.spawn(move || operate(index))).collect();
            let steps = self.run_schedule(plan, began_ms);
            drop(loading);
            healed.get_or_init(Instant::now);
            Ok((steps?, operators.into_iter().map(join).collect::<Result<_>>()?))
        })
    }

    /// Performs each step in a thread of its own, while the vehicle drives.
    fn run_schedule(&self, plan: &Plan, began_ms: u64) -> Result<Vec<Performed>> {
        let (steps, stop) = (plan.steps(), AtomicBool::new(false));
        let perform = &|step: &Step| inject::perform(step, &self.sites[step.site - 1], began_ms);
        thread::scope(|scope| {
            let stopping = StopOnDrop(&stop);
            let driver = repeat(scope, &stop, Duration::ZERO, || self.vehicle.cross(1, CELL, &[]).map(drop));
            scope.spawn(|| super::fleets::release_until(&self.sites, &stop));
            let performers: Vec<_> = steps.iter().map(|step| scope.spawn(move || perform(step))).collect();
            let performed = performers.into_iter().map(join).collect();
            drop(stopping);
            join(driver).context("drive the vehicle").and(performed)
        })
    }

    /// Waits out the time for recovery, and then until all is well or TCP must have retransmitted. The checker judges
    /// what is not well by then.
    fn await_recovery(&self, clients: &[Client], healed_ms: u64) {
        println!("{}  the last fault and the last command have ended", clock(healed_ms));
        let deadline_ms = healed_ms + RECOVERY_MS;
        while let Err(why) = self.is_settled(clients, deadline_ms) {
            if now_ms() > deadline_ms + RETRANSMIT_MS {
                return println!("{}  the mesh has not settled: {why:#}", clock(now_ms()));
            }
            thread::sleep(POLL);
        }
    }

    /// Whether, since this time, every client has had an answer, and every site has shown every container as settled.
    fn is_settled(&self, clients: &[Client], since_ms: u64) -> Result<()> {
        for site in &self.sites {
            let mut lines = site.lines(since_ms);
            lines.retain(|line| SERVICES.iter().any(|service| service.name == line.name));
            ensure!(lines.len() == SERVICES.len(), "{} lists {} containers", site.node.name, lines.len());
            let unsettled: Vec<&Line> = lines.iter().filter(|line| !line.is_settled()).collect();
            ensure!(unsettled.is_empty(), "{} shows {:?}", site.node.name, unsettled[0]);
        }
        let waiting = clients.iter().find(|client| client.acknowledged_ms.load(Relaxed) <= since_ms);
        waiting.map_or(Ok(()), |client| anyhow::bail!("a client of {} has no answer", SERVICES[client.service].name))
    }

    /// A container's history, without its clients.
    fn final_state(&self, index: usize, commands: Vec<Command>) -> ContainerHistory {
        let service = &SERVICES[index];
        let mut reports = Vec::new();
        for site in &self.sites {
            reports.extend(lock(&site.reports).iter().filter(|it| it.line.name == service.name).cloned());
        }
        reports.sort_by_key(|report| report.span.to_ms);
        continue_epochs(&mut reports);
        ContainerHistory {
            name: service.name.to_owned(),
            on_site_loss: service.on_site_loss,
            stateless: service.kind == Kind::Stateless,
            post_copy: service.has_post_copy(),
            group: service.group().map(str::to_owned),
            clients: Vec::new(),
            commands,
            reports,
            list: self.sites.iter().find_map(|site| Side::Site(site).list(*lock(&self.addresses[index])).ok()),
        }
    }
}

/// Adds a backup store on one more host, which is no member of the mesh and has no faults.
fn add_store(node: &Node) -> Result<()> {
    let lab = node.site().lab();
    lab.adjust(SITES + 1, &[])?;
    let server = Node::in_lab(&lab.site(SITES + 1));
    store::serve_sftp(&server)?;
    store::add_sftp_store(node, &server).map(drop)
}

/// The site through which the backbone reaches a service.
fn router(mesh: &Mesh, service: usize) -> &Node {
    &mesh.nodes[(service + 2) % SITES]
}

/// A restored container has a new id, whose epochs begin at 1. Adds the last epoch of its predecessor to them.
fn continue_epochs(reports: &mut [Report]) {
    let (mut offsets, mut newest) = (HashMap::new(), 0);
    for Report { line, .. } in reports {
        line.epoch += *offsets.entry(line.container.clone()).or_insert(newest);
        newest = newest.max(line.epoch);
    }
}

/// Starts a thread that calls `act`, with a pause after each call, until it fails or `stop` is set.
fn repeat<'scope>(
    scope: &'scope Scope<'scope, '_>,
    stop: &'scope AtomicBool,
    pause: Duration,
    act: impl Fn() -> Result<()> + Send + 'scope,
) -> ScopedJoinHandle<'scope, Result<()>> {
    scope.spawn(move || {
        while !stop.load(Relaxed) {
            act()?;
            thread::sleep(pause);
        }
        Ok(())
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
