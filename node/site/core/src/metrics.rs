//! The daemon's Prometheus metrics: ledger height, offers, containers, misbehaviour and downtime.

pub mod backups;
pub mod jobs;

use godwit_api::view::EndCause;
use godwit_keeper::KeeperMetrics;
use godwit_protocol::record::done::Spans;
use godwit_protocol::site::Load;
use godwit_protocol::{ContainerId, Event, Millis, OfferId, SiteId};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The `kind` of a failing container that is in a crash loop, whatever its cause.
pub const CRASH_LOOP: &str = "crash-loop";

/// The `kind` label.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Kind {
    kind: &'static str,
}

/// The `part` label: a phase of the downtime.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Part {
    part: &'static str,
}

/// The labels of a protected container: its id, and its standby's.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CopyLabels {
    container: String,
    standby: String,
}

/// The labels of a guest's disk space.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct GuestLabels {
    guest: String,
    kind: &'static str,
}

/// The daemon's metrics. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Height of the last committed block.
    pub height: Gauge,
    /// Offers that have not ended.
    pub open_offers: Gauge,
    /// Operations on the tables of the ledger's state.
    state_operations: Counter,
    /// Containers that this site owns.
    pub containers: Gauge,
    /// Containers of which this site has a warm copy.
    pub warm_copies: Gauge,
    /// The memory that the warm copies take.
    pub warm_bytes: Gauge,
    /// The disk space that is set aside for the ledger now.
    pub ledger_reserve_bytes: Gauge,
    guest_disk_bytes: Family<GuestLabels, Gauge>,
    disk_stops: Family<Kind, Counter>,
    pub disk: godwit_space::DiskMetrics,
    pub backups: backups::BackupMetrics,
    pub keepers: KeeperMetrics,
    pub jobs: jobs::JobMetrics,
    container_endings: Family<Kind, Counter>,
    containers_failing: Family<Kind, Gauge>,
    /// The size of the pulled, received and cached images.
    pub image_bytes: Gauge,
    images_removed: Family<Kind, Counter>,
    images_removed_bytes: Family<Kind, Counter>,
    /// Local containers whose standby has a copy.
    pub containers_protected: Gauge,
    /// Local containers that are to be protected, and whose standby has no copy.
    pub containers_unprotected: Gauge,
    /// The age of the standby's copy of each local container.
    copy_age_ms: Family<CopyLabels, Gauge>,
    /// For each of them that keeps its writes, whether the standby has them all, and how long its commits wait.
    standby_in_step: Family<CopyLabels, Gauge>,
    commit_wait_us: Family<CopyLabels, Gauge>,
    /// The bytes of synced writes that were sent to standbys, and the pauses of containers for them.
    pub logged_bytes: Counter,
    pub log_pauses: Counter,
    /// Copies that this site has as a standby.
    pub standby_copies: Gauge,
    /// Checkpoints for standbys, by outcome.
    pub checkpoints: Family<Kind, Counter>,
    /// The bytes of checkpoints sent to standbys.
    pub checkpoint_bytes: Counter,
    /// The total time for which containers were frozen for standbys' checkpoints.
    pub checkpoint_frozen_ms: Counter,
    /// Containers that were taken from a lost site.
    pub takeovers: Counter,
    /// Containers that were to resume, and were restarted without their memory.
    pub memory_losses: Counter,
    /// The site's CPU in thousandths of a core, `used` and `total`.
    pub cpu_m: Family<Kind, Gauge>,
    /// The site's memory, `used` and `total`.
    pub memory_bytes: Family<Kind, Gauge>,
    /// The site's GPUs, `used` and `total`.
    pub gpus: Family<Kind, Gauge>,
    /// 1 while the container engine answers.
    pub engine_up: Gauge,
    /// The number of validators in the mesh.
    pub validators: Gauge,
    /// Validators that this site is not connected to.
    pub validators_down: Gauge,
    /// The number of further validators that can fail without losing the quorum.
    pub validator_margin: Gauge,
    /// Proposals that wait for approvals.
    pub proposals_pending: Gauge,
    /// Protocol violations by members.
    pub misbehaviour: Family<Kind, Counter>,
    /// Records of this site that the ledger refused, by kind.
    pub refused: Family<Kind, Counter>,
    /// Connections, messages and packets that the gateway for vehicles refused.
    pub access_refused: Family<Kind, Counter>,
    /// Finished offers, by outcome.
    pub offers: Family<Kind, Counter>,
    /// Downtime by phase, in ms, summed over the handoffs counted as `done`.
    pub standstill_ms: Family<Part, Counter>,
}

impl Metrics {
    /// Registers all metrics with the prefix `godwit_`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("godwit");
        // Export the equivocation series from the start, so that a missing series is not mistaken for zero.
        drop(self.misbehaviour.get_or_create(&Kind { kind: "equivocation" }));
        registry.register("ledger_height", "Height of the last committed block", self.height.clone());
        registry.register(
            "ledger_state_operations",
            "Entries and nodes of the ledger's state that were scanned, compared, changed or hashed",
            self.state_operations.clone(),
        );
        registry.register("offers_open", "Open offers in the mesh", self.open_offers.clone());
        registry.register("containers", "Containers that this site owns", self.containers.clone());
        registry.register("warm_copies", "Containers of which this site has a warm copy", self.warm_copies.clone());
        registry.register("warm_bytes", "Memory that this site's warm copies take, in bytes", self.warm_bytes.clone());
        self.register_protection(registry);
        self.backups.register(registry);
        self.jobs.register(registry);
        self.keepers.register(registry);
        self.register_disk(registry);
        self.disk.register(registry);
        self.register_endings(registry);
        registry.register("cpu_millicores", "This site's CPU, by kind: used or total", self.cpu_m.clone());
        registry.register("memory_bytes", "This site's memory, by kind: used or total", self.memory_bytes.clone());
        registry.register("gpus", "This site's GPUs, by kind: used or total", self.gpus.clone());
        registry.register("engine_up", "1 while this site's container engine answers, else 0", self.engine_up.clone());
        registry.register("validators", "Validators of the mesh", self.validators.clone());
        registry.register(
            "validators_down",
            "Validators that this site is not connected to, or that abstain",
            self.validators_down.clone(),
        );
        registry.register(
            "validator_margin",
            "Voting validators beyond the quorum; negative without a quorum",
            self.validator_margin.clone(),
        );
        registry.register(
            "proposals_pending",
            "Proposals that this site knows of, and that wait for approvals",
            self.proposals_pending.clone(),
        );
        registry.register(
            "misbehaviour",
            "Protocol violations by members, such as equivocation, by kind",
            self.misbehaviour.clone(),
        );
        registry.register(
            "records_refused",
            "Records of this site that the ledger refused, by record kind",
            self.refused.clone(),
        );
        registry.register(
            "access_refused",
            "Connections, messages and packets of vehicles that this site refused, by kind: unenrolled, forged, \
             replayed, flooding, malformed, spoofed or unbound",
            self.access_refused.clone(),
        );
        registry.register(
            "offers_ended",
            "Finished offers in the mesh, by outcome: done, ended or returned",
            self.offers.clone(),
        );
        registry.register(
            "standstill_ms",
            "Total downtime of the mesh's completed handoffs in milliseconds, by phase: freeze, collect, send, pull, \
             commit or switch",
            self.standstill_ms.clone(),
        );
    }

    fn register_endings(&self, registry: &mut Registry) {
        // Prometheus sees no increase in a series that begins at one.
        for cause in EndCause::ALL {
            drop(self.container_endings.get_or_create(&Kind { kind: cause.name() }));
        }
        self.set_failing(&[]);
        registry.register(
            "container_endings",
            "Ends and failures of this site's containers, by kind: stopped, completed, crashed, out-of-memory, \
             start-failed, disk-full, unhealthy or interrupted",
            self.container_endings.clone(),
        );
        registry.register(
            "containers_failing",
            "This site's containers that fail now, by kind: crash-loop, crashed, out-of-memory, start-failed, \
             disk-full, unhealthy or interrupted",
            self.containers_failing.clone(),
        );
    }

    /// Counts the end of a local container, or the failure of its health check.
    pub fn count_ending(&self, cause: EndCause) {
        self.container_endings.get_or_create(&Kind { kind: cause.name() }).inc();
    }

    /// Sets the numbers of failing containers, from the kind of each.
    pub fn set_failing(&self, kinds: &[&str]) {
        let causes = EndCause::ALL.into_iter().filter(|cause| cause.is_failure());
        for kind in causes.map(EndCause::name).chain([CRASH_LOOP]) {
            let count = kinds.iter().map(|its| i64::from(*its == kind)).sum();
            self.containers_failing.get_or_create(&Kind { kind }).set(count);
        }
    }

    fn register_disk(&self, registry: &mut Registry) {
        registry.register("image_bytes", "Size of the pulled, received and cached images", self.image_bytes.clone());
        registry.register(
            "images_removed",
            "Images that this site removed, by kind: disk, limit, guest or command",
            self.images_removed.clone(),
        );
        registry.register(
            "images_removed_bytes",
            "Size of the images that this site removed, by kind: disk, limit, guest or command",
            self.images_removed_bytes.clone(),
        );
        registry.register(
            "guest_disk_bytes",
            "Disk space of each tenant and each other operator at this site, by kind: used or limit",
            self.guest_disk_bytes.clone(),
        );
        registry.register(
            "disk_stops",
            "Containers that this site stopped for their disk limit, or paused for the ledger's reserve, by kind: limit or reserve",
            self.disk_stops.clone(),
        );
        registry.register(
            "ledger_reserve_bytes",
            "Disk space that is set aside for the ledger now",
            self.ledger_reserve_bytes.clone(),
        );
    }

    /// Sets a guest's disk use and limit, in bytes.
    pub fn set_guest_disk(&self, guest: String, used: u64, limit: u64) {
        for (kind, bytes) in [("used", used), ("limit", limit)] {
            self.guest_disk_bytes.get_or_create(&GuestLabels { guest: guest.clone(), kind }).set(bytes.cast_signed());
        }
    }

    pub(crate) fn count_removed_image(&self, kind: &'static str, bytes: u64) {
        self.images_removed.get_or_create(&Kind { kind }).inc();
        self.images_removed_bytes.get_or_create(&Kind { kind }).inc_by(bytes);
    }

    /// Counts a container that was stopped for disk space.
    pub fn count_disk_stop(&self, kind: &'static str) {
        self.disk_stops.get_or_create(&Kind { kind }).inc();
    }

    fn register_protection(&self, registry: &mut Registry) {
        for (name, help, gauge) in [
            ("containers_protected", "This site's containers whose standby has a copy", &self.containers_protected),
            (
                "containers_unprotected",
                "This site's containers that are to be protected, and of which no standby has a running copy",
                &self.containers_unprotected,
            ),
            ("standby_copies", "Containers of which this site has a copy as their standby", &self.standby_copies),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, counter) in [
            ("checkpoint_bytes", "Bytes that this site has sent to standbys", &self.checkpoint_bytes),
            (
                "checkpoint_frozen_ms",
                "Time that containers were frozen for checkpoints, in milliseconds",
                &self.checkpoint_frozen_ms,
            ),
            (
                "logged_bytes",
                "Bytes of synced writes that this site has sent to standbys between checkpoints",
                &self.logged_bytes,
            ),
            (
                "log_pauses",
                "Pauses of containers that sync too often for their writes to be read while they run",
                &self.log_pauses,
            ),
            ("takeovers", "Containers of the mesh that were taken from a lost site", &self.takeovers),
            (
                "memory_losses",
                "Containers of the mesh that were to resume, and were restarted without their memory",
                &self.memory_losses,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        for (name, help, family) in [
            (
                "copy_age_ms",
                "Age of the standby's copy of each of this site's containers in milliseconds, by their ids",
                &self.copy_age_ms,
            ),
            (
                "standby_in_step",
                "1 if a container's standby has every acknowledged write, and 0 if its copy is stale",
                &self.standby_in_step,
            ),
            (
                "commit_wait_us",
                "Mean wait of a container's latest commits for its standby, in microseconds",
                &self.commit_wait_us,
            ),
        ] {
            registry.register(name, help, family.clone());
        }
        registry.register(
            "checkpoints",
            "Checkpoints for standbys, by kind: stored or failed",
            self.checkpoints.clone(),
        );
    }

    /// Forgets the gauges of all containers' copies.
    pub fn clear_copies(&self) {
        [&self.copy_age_ms, &self.standby_in_step, &self.commit_wait_us].into_iter().for_each(Family::clear);
    }

    /// Sets those gauges of a container's copy that have a value: its age, whether it is in step, and the wait of commits.
    pub fn set_copy(&self, container: ContainerId, standby: SiteId, values: [Option<u64>; 3]) {
        let labels = CopyLabels { container: container.to_string(), standby: standby.to_string() };
        for (family, value) in [&self.copy_age_ms, &self.standby_in_step, &self.commit_wait_us].into_iter().zip(values)
        {
            if let Some(value) = value {
                family.get_or_create(&labels).set(i64::try_from(value).unwrap_or(i64::MAX));
            }
        }
    }

    /// Counts a checkpoint for a standby.
    pub fn count_checkpoint(&self, kind: &'static str) {
        self.checkpoints.get_or_create(&Kind { kind }).inc();
    }

    /// Sets the resource and engine gauges from a load measurement.
    pub fn measured(&self, Load { cpu, memory, gpu, engine_absent, .. }: &Load) {
        let set = |family: &Family<Kind, Gauge>, used: u64, total: u64| {
            for (kind, value) in [("used", used), ("total", total)] {
                family.get_or_create(&Kind { kind }).set(i64::try_from(value).unwrap_or(i64::MAX));
            }
        };
        set(&self.cpu_m, cpu.used.0.into(), cpu.total.0.into());
        set(&self.memory_bytes, memory.used.0, memory.total.0);
        set(&self.gpus, gpu.used.into(), gpu.total.into());
        self.engine_up.set((!engine_absent).into());
    }

    /// Counts a protocol violation by a member.
    pub fn misbehave(&self, kind: &'static str) {
        self.misbehaviour.get_or_create(&Kind { kind }).inc();
    }

    /// Brings the counter of operations on the ledger's state up to date. Only the event loop calls it.
    pub fn count_state_operations(&self) {
        self.state_operations.inc_by(godwit_ledger::state::operations().saturating_sub(self.state_operations.get()));
    }

    /// Counts a record of this site that the ledger refused.
    pub fn refuse(&self, kind: &'static str) {
        self.refused.get_or_create(&Kind { kind }).inc();
    }

    /// Counts a refusal by the gateway for vehicles.
    pub fn refuse_client(&self, kind: &'static str) {
        self.access_refused.get_or_create(&Kind { kind }).inc();
    }

    /// Updates the counters of offers, downtime, takeovers and memory losses from a committed event. `spans` gives a handoff's
    /// durations with the absence of a restarted target.
    pub fn committed(&self, event: &Event, spans: impl FnOnce(&OfferId) -> Option<Spans>) {
        let ended = match event {
            Event::Closed { offer, done } => {
                for (part, took) in spans(offer).unwrap_or(done.spans).still() {
                    self.standstill_ms.get_or_create(&Part { part }).inc_by(took.0);
                }
                "done"
            }
            Event::TakenOver { .. } | Event::PassedOn { reason: None, .. } => {
                self.takeovers.inc();
                return;
            }
            Event::MemoryLost { .. } => {
                self.memory_losses.inc();
                return;
            }
            Event::Ended { .. } => "ended",
            Event::Returned { .. } => "returned",
            _ => return,
        };
        self.offers.get_or_create(&Kind { kind: ended }).inc();
    }
}

impl Metrics {
    /// Creates one series in each labelled family, so that the generated reference sees its labels.
    pub fn create_sample_series(&self) {
        self.set_guest_disk("tenant".to_owned(), 0, 0);
        self.count_disk_stop("limit");
        self.disk.create_sample();
        self.jobs.create_sample();
        self.keepers.of("sample");
        self.backups.set(&[(ContainerId([0; 16]), Some(Millis(0)), false)]);
        self.backups.set_troubles(&[]);
        self.backups.set_checks(&[(String::new(), Some(Millis(0)), false)]);
        self.count_removed_image("limit", 0);
        // The pattern has no `..`, so that the compiler points here when a metric is added.
        let Self {
            ledger_reserve_bytes: _,
            guest_disk_bytes: _,
            disk_stops: _,
            disk: _,
            backups: _,
            keepers: _,
            jobs: _,
            container_endings: _,
            containers_failing: _,
            image_bytes: _,
            images_removed: _,
            images_removed_bytes: _,
            height: _,
            open_offers: _,
            state_operations: _,
            containers: _,
            warm_copies: _,
            warm_bytes: _,
            containers_protected: _,
            containers_unprotected: _,
            copy_age_ms: _,
            standby_in_step: _,
            commit_wait_us: _,
            logged_bytes: _,
            log_pauses: _,
            standby_copies: _,
            checkpoints,
            checkpoint_bytes: _,
            checkpoint_frozen_ms: _,
            takeovers: _,
            memory_losses: _,
            cpu_m: _,
            memory_bytes: _,
            gpus: _,
            engine_up: _,
            validators: _,
            validators_down: _,
            validator_margin: _,
            proposals_pending: _,
            misbehaviour,
            refused,
            access_refused,
            offers,
            standstill_ms,
        } = self;
        self.measured(&Load::default());
        self.set_copy(ContainerId([0; 16]), SiteId([0; 32]), [Some(0); 3]);
        for family in [misbehaviour, refused, access_refused, offers, checkpoints] {
            family.get_or_create(&Kind { kind: "sample" }).inc();
        }
        standstill_ms.get_or_create(&Part { part: "sample" }).inc();
    }
}
