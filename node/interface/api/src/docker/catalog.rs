//! The containers as a holder sees them: the ledger's views, with the labels and ports that only their owners know.
//!
//! Invariant: a container is left out until its labels are known. Without them a proxy would publish it by its default rules.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_options::{DEFAULT_NETWORK, HostNamespace, project_network};
use godwit_os::deadline::scaled;
use godwit_protocol::{ContainerId, Epoch, Time};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::SiteHandle;
use crate::caller::{CALLER, Caller, UserRole};
use crate::error::{ApiProblem, Kind};
use crate::operation::{Operation, Target};
use crate::view::{ContainerState, ContainerView, Health, SpecView};

/// The age up to which all requests share one list of views.
pub(super) const FRESH: Duration = Duration::from_millis(250);

/// How long a list waits for the owner of a container that is new to this site, and a holder for its own registration.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);

/// The first and the longest pause before an owner is asked again.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(30));

/// The most questions to owners at once. They leave room in the site's backlog of commands.
const QUESTIONS_MAX: usize = 16;

/// The age up to which a holder's last list is the state from which its events begin.
const LIST_LASTS: Duration = Duration::from_secs(10);

/// The silence of a site after which its containers are unhealthy. A restart of its daemon takes far less.
const SILENCE: Duration = Duration::from_secs(60);

/// The digits of an engine's id of a container. The mesh's ids are shorter.
const ENGINE_ID_DIGITS: usize = 64;

/// What a site knows of the containers for all holders.
pub(super) struct Catalog {
    site: SiteHandle,
    views: tokio::sync::Mutex<Option<(Instant, Views)>>,
    records: Mutex<HashMap<ContainerId, Record>>,
    last_lists: Mutex<HashMap<ContainerId, (Instant, Vec<Entry>)>>,
    questions: Semaphore,
}

pub(super) type Views = Arc<[Arc<ContainerView>]>;

/// A revision's number, and whether it is on trial. The owner installs a revision some time after the ledger has it.
type Version = (u32, bool);

/// What is remembered of one container.
struct Record {
    details: Option<(Version, Arc<Details>)>,
    /// Whether the details lack what the owner's engine knows.
    is_partial: bool,
    /// When a holder first needed the details.
    first_wanted: Option<Instant>,
    /// The time from which its owner may be asked; none while it is being asked.
    due: Option<Instant>,
    pause: Duration,
    status: Status,
    /// The last epoch in which it was stopped, or had a result of its health check.
    settled: Option<Epoch>,
    /// Since when its state has been unknown.
    unknown_since: Option<Instant>,
}

/// The parts of a container's specification that are shown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Details {
    pub hostname: String,
    pub command: Vec<String>,
    pub entrypoint: Option<Vec<String>>,
    pub labels: BTreeMap<String, String>,
    pub service: Option<String>,
    /// The names of its networks, or `host` or `none`.
    pub networks: Vec<String>,
    pub exposed: BTreeSet<String>,
    /// The name of the volume at each mount point.
    pub volumes: BTreeMap<String, String>,
    pub has_health_check: bool,
    pub created: Time,
}

/// A container's state in Docker's terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Status {
    /// None while it runs.
    pub exit_code: Option<i64>,
    pub health: Option<Health>,
}

/// A container as one holder sees it.
#[derive(Clone)]
pub(super) struct Entry {
    pub view: Arc<ContainerView>,
    /// Its name, after its tenant's if that is not the holder's.
    pub name: String,
    pub details: Arc<Details>,
    pub status: Status,
}

/// The container whose socket a request came through.
#[derive(Clone)]
pub(super) struct Holder {
    catalog: Arc<Catalog>,
    container: ContainerId,
    caller: Caller,
}

impl Catalog {
    pub fn new(site: SiteHandle) -> Self {
        let (views, records, last_lists) = Default::default();
        Self { site, views, records, last_lists, questions: Semaphore::new(QUESTIONS_MAX) }
    }

    /// Waits for the registration of a container that has just started.
    pub async fn holder(self: &Arc<Self>, container: ContainerId) -> Result<Holder, ApiProblem> {
        let began = Instant::now();
        loop {
            match self.views().await?.iter().find(|view| view.container == container) {
                Some(view) if view.foreign => {
                    return Err(ApiProblem::new(Kind::Forbidden, "this site is another operator's")
                        .remedy("move the container to one of its operator's sites"));
                }
                Some(view) => {
                    let (name, tenant) = (format!("(Docker API) {}", view.name), view.tenant.clone());
                    let caller = Caller { name, role: UserRole::Viewer, tenant };
                    return Ok(Holder { catalog: Arc::clone(self), container, caller });
                }
                None if began.elapsed() < scaled(PATIENCE) => tokio::time::sleep(FRESH).await,
                None => return Err(ApiProblem::new(Kind::Unavailable, "the ledger does not have this container yet")),
            }
        }
    }

    pub async fn views(&self) -> Result<Views, ApiProblem> {
        let mut kept = self.views.lock().await;
        if let Some((_, views)) = kept.as_ref().filter(|(at, _)| at.elapsed() < FRESH) {
            return Ok(Arc::clone(views));
        }
        let views: Views = self.site.reads.containers().await?.into_iter().map(Arc::new).collect();
        let present: BTreeSet<_> = views.iter().map(|view| view.container).collect();
        self.records.lock().retain(|container, _| present.contains(container));
        self.last_lists.lock().retain(|_, (at, _)| at.elapsed() < LIST_LASTS);
        *kept = Some((Instant::now(), Arc::clone(&views)));
        Ok(views)
    }

    /// Asks a container's owner for its specification.
    async fn ask(self: Arc<Self>, container: ContainerId, version: Version, project: Option<String>) {
        let _turn = self.questions.acquire().await;
        let caller = Caller { name: "(Docker API)".to_owned(), role: UserRole::Viewer, tenant: None };
        let asking = self.site.command::<SpecView>(PATIENCE, Target::Container(container), Operation::Inspect);
        let answer = CALLER.scope(caller, asking).await;
        if let Some(record) = self.records.lock().get_mut(&container) {
            // An owner whose engine has not answered sends no time of creation, and none of the image's ports.
            record.is_partial = answer.as_ref().map_or(record.is_partial, |spec| spec.created_ms.is_none());
            let is_done = answer.is_ok() && !record.is_partial;
            record.pause = if is_done { Duration::ZERO } else { (record.pause * 2).clamp(PAUSES.0, PAUSES.1) };
            record.due = Some(Instant::now() + record.pause);
            if let Ok(spec) = answer {
                record.details = Some((version, Arc::new(Details::of(spec, project.as_deref()))));
            }
        }
    }
}

impl Holder {
    pub fn site(&self) -> &SiteHandle {
        &self.catalog.site
    }

    /// Begins a request to the site in the holder's name.
    pub fn acting<T>(&self, begin: impl FnOnce(&SiteHandle) -> T) -> T {
        CALLER.sync_scope(self.caller.clone(), || begin(self.site()))
    }

    /// The containers whose owners have answered, and those whose answers are still worth a wait.
    pub async fn known(&self) -> Result<(Vec<Entry>, Vec<Arc<ContainerView>>), ApiProblem> {
        let (views, now) = (self.catalog.views().await?, Instant::now());
        let (mut records, mut entries, mut awaited) = (self.catalog.records.lock(), Vec::new(), Vec::new());
        for view in views.iter().filter(|view| !view.foreign && self.caller.sees(view)) {
            let (record, version) =
                (records.entry(view.container).or_insert_with(|| Record::new(now)), (view.revision, view.updating));
            let status = record.observe(view, now);
            let entry = |name, details| Entry { view: Arc::clone(view), name, details, status };
            // A tenant's labels must not steer the operator's proxy.
            if let Some(tenant) = view.tenant.as_ref().filter(|_| self.caller.tenant.is_none()) {
                entries.push(entry(format!("{tenant}.{}", view.name), Arc::default()));
                continue;
            }
            if let Some((_, details)) = &record.details {
                entries.push(entry(view.name.clone(), Arc::clone(details)));
            } else if record.first_wanted.get_or_insert(now).elapsed() < scaled(PATIENCE) {
                awaited.push(Arc::clone(view));
            }
            if record.details.as_ref().is_none_or(|(its, _)| *its != version || record.is_partial)
                && record.due.take_if(|due| *due <= now).is_some()
            {
                tokio::spawn(Arc::clone(&self.catalog).ask(view.container, version, view.project.clone()));
            }
        }
        Ok((entries, awaited))
    }

    /// As [`Self::known`], once no container that `matters` is awaited. A proxy that has just arrived would else drop its routes.
    async fn awaiting(&self, matters: impl Fn(&ContainerView) -> bool) -> Result<Vec<Entry>, ApiProblem> {
        let began = Instant::now();
        loop {
            let (entries, awaited) = self.known().await?;
            if !awaited.iter().any(|view| matters(view)) || began.elapsed() > scaled(PATIENCE) {
                return Ok(entries);
            }
            tokio::time::sleep(FRESH / 10).await;
        }
    }

    pub async fn list(&self) -> Result<Vec<Entry>, ApiProblem> {
        self.awaiting(|_| true).await
    }

    /// Also remembers the list. Clients list the containers and then ask for events, and would miss the changes in between.
    pub async fn list_before_events(&self) -> Result<Vec<Entry>, ApiProblem> {
        let entries = self.list().await?;
        self.catalog.last_lists.lock().insert(self.container, (Instant::now(), entries.clone()));
        Ok(entries)
    }

    /// The state from which a new stream of events begins.
    pub async fn before_events(&self) -> Result<Vec<Entry>, ApiProblem> {
        let last = self.catalog.last_lists.lock().remove(&self.container);
        match last.filter(|(at, _)| at.elapsed() < LIST_LASTS) {
            Some((_, entries)) => Ok(entries),
            None => self.list().await,
        }
    }

    /// As [`Self::find`]. A program that looks itself up reads its engine's id from `/proc`, which the mesh does not know.
    pub async fn find_or_itself(&self, name: &str) -> Result<Entry, ApiProblem> {
        let is_engines = name.len() == ENGINE_ID_DIGITS && name.bytes().all(|digit| digit.is_ascii_hexdigit());
        self.find(&if is_engines { self.container.to_string() } else { name.to_owned() }).await
    }

    /// The container with a name, an id or a unique beginning of its id.
    pub async fn find(&self, name: &str) -> Result<Entry, ApiProblem> {
        let has_id = |view: &ContainerView| view.container.to_string().starts_with(name);
        let entries = self.awaiting(|view| view.name == name || has_id(view)).await?;
        let mut by_id = entries.iter().filter(|entry| has_id(&entry.view));
        let by_id = by_id.next().filter(|_| by_id.next().is_none());
        let found = entries.iter().find(|entry| entry.name == name).or(by_id);
        found.cloned().ok_or_else(|| ApiProblem::new(Kind::NotFound, format!("No such container: {name}")))
    }
}

impl Record {
    fn new(now: Instant) -> Self {
        Self {
            details: None,
            is_partial: false,
            first_wanted: None,
            due: Some(now),
            pause: Duration::ZERO,
            status: Status::default(),
            settled: None,
            unknown_since: None,
        }
    }

    /// Updates the status, and returns the one to show. A container keeps it during a short silence of its site, and after a move
    /// until its next health check.
    fn observe(&mut self, view: &ContainerView, now: Instant) -> Status {
        let has_check = self.details.as_ref().is_some_and(|(_, details)| details.has_health_check);
        let (last, health) = (self.status.health, view.health.or(has_check.then_some(Health::Starting)));
        let has_arrived = view.epoch.0 > 1
            && self.settled != Some(view.epoch)
            && !view.updating
            && view.restarts == 0
            && view.takeover.is_none();
        let exit_code = match view.state {
            ContainerState::Stopped => Some(view.exit_code.unwrap_or(0)),
            // Docker's code for a container that it cannot run.
            ContainerState::Failed => Some(128),
            ContainerState::Unknown => self.status.exit_code,
            ContainerState::Running | ContainerState::Moving | ContainerState::Frozen => None,
        };
        // No check runs while it moves or sleeps, and a sleeper answers its clients.
        let is_unchecked = has_arrived || view.asleep || view.state != ContainerState::Running;
        let health = match health {
            _ if exit_code.is_some() => None,
            Some(Health::Starting) if is_unchecked => last.or(Some(Health::Healthy)),
            checked => checked,
        };
        if view.state == ContainerState::Stopped || view.health.is_some_and(|health| health != Health::Starting) {
            self.settled = Some(view.epoch);
        }
        self.status = Status { exit_code, health };
        self.unknown_since = (view.state == ContainerState::Unknown).then(|| self.unknown_since.unwrap_or(now));
        let is_lost = exit_code.is_none() && self.unknown_since.is_some_and(|since| now - since > scaled(SILENCE));
        if is_lost { Status { exit_code, health: Some(Health::Unhealthy) } } else { self.status }
    }
}

impl Details {
    fn of(spec: SpecView, project: Option<&str>) -> Self {
        let SpecView { hostname, command, mut options, exposed, created_ms, compose_service, .. } = spec;
        // One of Godwit's labels has a hash of the environment.
        options.labels.retain(|key, _| !key.starts_with("godwit."));
        let networks = match options.network.networks.keys() {
            _ if options.host.shares(HostNamespace::Network) => vec!["host".to_owned()],
            _ if options.network.disabled => vec!["none".to_owned()],
            named if named.len() > 0 => named.cloned().collect(),
            _ => vec![project.map_or_else(|| DEFAULT_NETWORK.to_owned(), project_network)],
        };
        Self {
            hostname,
            command,
            service: compose_service,
            networks,
            exposed: exposed.into_iter().collect(),
            volumes: options.mounted_volumes().map(|(path, name)| (path.clone(), name.clone())).collect(),
            has_health_check: options.health.and_then(|check| check.command).is_some_and(|words| !words.is_empty()),
            entrypoint: options.entrypoint,
            labels: options.labels,
            created: created_ms.unwrap_or_default(),
        }
    }
}

impl Entry {
    pub const fn is_running(&self) -> bool {
        self.status.exit_code.is_none()
    }

    pub const fn state(&self) -> &'static str {
        if self.is_running() { "running" } else { "exited" }
    }

    pub fn health(&self) -> Option<&'static str> {
        self.status.health.map(|health| match health {
            Health::Starting => "starting",
            Health::Healthy => "healthy",
            Health::Unhealthy => "unhealthy",
        })
    }

    /// Its own labels, those that Compose would give it, and those with its site and tenant.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let (view, mut labels) = (&self.view, self.details.labels.clone());
        let mut add = |key: &str, value: &str| drop(labels.insert(key.to_owned(), value.to_owned()));
        if let Some((project, service)) = view.project.as_ref().zip(self.details.service.as_ref()) {
            let number =
                view.name.strip_prefix(&format!("{project}-{service}-")).filter(|it| it.parse::<u32>().is_ok());
            add("com.docker.compose.project", project);
            add("com.docker.compose.service", service);
            add("com.docker.compose.container-number", number.unwrap_or("1"));
            add("com.docker.compose.oneoff", "False");
        }
        add("io.godwit.site", &view.owner_name);
        view.tenant.iter().for_each(|tenant| add("io.godwit.tenant", tenant));
        labels
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_is_unhealthy_only_during_a_long_silence_of_its_site() {
        let (began, later) = (Instant::now(), 2 * scaled(SILENCE));
        let mut record = Record::new(began);
        let mut health = |state, after: Duration| {
            let view = ContainerView { state, health: None, ..crate::fake::containers().remove(0) };
            record.observe(&view, began + after).health
        };
        assert_eq!(health(ContainerState::Unknown, Duration::ZERO), None);
        assert_eq!(health(ContainerState::Unknown, later), Some(Health::Unhealthy));
        assert_eq!(health(ContainerState::Running, later), None);
    }
}
