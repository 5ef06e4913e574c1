//! Loads the site's settings into one validated [`Config`]. Flags override `GODWIT_*` variables, which override the
//! TOML file. A setting has one name everywhere: `gossip_ms`, `GODWIT_GOSSIP_MS`, `--set gossip_ms=5000`.
//!
//! Invariant: an invalid setting stops the program at start, with an error that names its source, its key and a remedy.

mod access;
mod addresses;
mod admission;
mod example_file;
mod keys;
mod layers;
mod misspelling;
mod parse;
mod removed;
pub mod storage;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use access::Access;
pub use addresses::Addresses;
pub use example_file::example;
use godwit_api::view::{ConstraintsView, Registration};
use godwit_net::ReachSettings;
use godwit_options::engine::{EngineKind, KubernetesSettings};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::{Label, MAX_LABELS};
use godwit_protocol::handoff::Timeouts;
use godwit_protocol::policy::Limits;
use godwit_protocol::policy::mobility::Mobility;
use godwit_protocol::policy::warm::WarmLimits;
use godwit_protocol::record::offer::MAX_WINDOW;
use godwit_protocol::site::PlacementConfig;
use godwit_protocol::{Address, Dbm, Millis, OperatorId, PerMille};
pub use keys::KEYS;
use layers::Layers;
pub use layers::{BadConfig, Setting, Source};
use libp2p::Multiaddr;
use parse::Engine;

/// Where the configuration is looked for unless `--config` names another file.
pub const DEFAULT_FILE: &str = "/etc/godwit/godwit.toml";

/// The bound of the ledger's store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerLimit {
    None,
    /// A share of the disk.
    Auto,
    Bytes(u64),
}

/// The validated settings of a site.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where ledger, journal and chunks are kept.
    pub data_dir: PathBuf,
    /// The tmpfs directory for the sockets and checkpoints of migrating containers.
    pub run_dir: PathBuf,
    /// The mesh's genesis.
    pub genesis: PathBuf,
    /// The site's secret key.
    pub key: PathBuf,
    /// Where other sites reach this one, and how it finds them.
    pub net: Net,
    /// Where and how the site serves vehicles.
    pub access: Access,
    /// The local API.
    pub api: Api,
    /// Thresholds for offering and accepting containers.
    pub limits: Limits,
    /// The site's class, GPU thresholds and power draw.
    pub placement: PlacementConfig,
    /// The site's labels.
    pub labels: List<Label, MAX_LABELS>,
    /// The constraints of the containers and services that are deployed here without their own.
    pub default_constraints: ConstraintsView,
    /// The operator's programs for sleep and wake.
    pub hooks: Hooks,
    /// The address of the HTTP ingress for services.
    pub ingress: Option<SocketAddr>,
    /// The addresses at which the site answers `NAME.godwit` for its host and its LAN.
    pub dns_listen: Vec<std::net::SocketAddrV4>,
    /// The networks that may route to the containers' addresses.
    pub routed_networks: Vec<ipnet::IpNet>,
    /// Whether the LAN has a route to the containers' addresses.
    pub dns_routed: bool,
    /// How containers follow their clients.
    pub mobility: Mobility,
    /// How long this site waits for the other side of a handoff, by its own clock.
    pub patience: Timeouts,
    /// How long bidding on this site's offers lasts at most.
    pub offer_window: Millis,
    /// The budget and lifetime of warm copies.
    pub warm: WarmLimits,
    /// The largest image archive that the API accepts, in bytes.
    pub upload_limit: u64,
    /// The disk space of each tenant and each other operator, in bytes; zero is no limit.
    pub guest_disk: u64,
    /// Whether `guest_disk_mb` is set. The default spares some containers, and a chosen limit none.
    pub is_guest_disk_chosen: bool,
    /// The disk space that is set aside for the ledger, in bytes.
    pub ledger_reserve: u64,
    /// The size of pulled, received and cached images above which unneeded ones are collected, in bytes.
    pub image_limit: Option<u64>,
    /// The free disk space below which unneeded images are collected, in bytes.
    pub image_min_free: u64,
    /// The time between two checks of a backup store; none: this site checks no store.
    pub backup_check_every: Option<Millis>,
    /// The MiB of a store's data that a check reads.
    pub backup_check_mb: u64,
    /// How many of the newest blocks are kept; none: all.
    pub retain: Option<u64>,
    /// Whether a seat makes the site an archive, which keeps all blocks whatever `retain` is.
    pub validators_retain_all: bool,
    /// The bound of the ledger's store.
    pub ledger_limit: LedgerLimit,
    /// Whether `godwit health` fails in a mesh without an archive.
    pub expect_archive: bool,
    /// The container engine.
    pub engine: EngineKind,
    /// The CRIU program: a path, or a name to look up in `PATH`.
    pub criu: PathBuf,
    /// Whether every move from this site is forced.
    pub force_moves: bool,
    /// Whether this site consents to early handoffs.
    pub early_handoffs: bool,
    /// The most sleeping containers that are kept ready for their restore.
    pub ready_sleepers: usize,
    /// Whether a vehicle, an overload or a return may take a container to a site from which it could not come back.
    pub one_way_moves: bool,
    /// Whether the containers that a drain moves away come back afterwards.
    pub return_after_drain: bool,
    /// The baseline of the containers that start here and name none.
    pub baseline: godwit_options::BaselineChoice,
    /// The limit of all transfers together, in bytes a second.
    pub transfer_limit: Option<NonZeroU64>,
    /// Whether the site measures the links from other sites before any transfer has.
    pub link_probes: bool,
    /// The factor for all deadlines. `patience` and `offer_window` already include it.
    pub deadline_scale: u32,
    /// Whether containers are started again after a reboot.
    pub revive: bool,
    /// Whether that happens without a quorum too.
    pub revive_alone: bool,
    /// The deadline of the drain at a shutdown; zero for no drain.
    pub shutdown_drain: Millis,
    /// Whether containers sleep through a shutdown of the machine.
    pub sleep_on_shutdown: bool,
    /// The time for which the volumes of a former client's member are kept; none is for ever.
    pub keep_client_volumes: Option<Millis>,
    /// Whether the mesh may give this site a validator's seat by itself.
    pub vote: bool,
    /// The operators whose proposals and commands this site obeys, beside the author of its own mandate.
    pub operators: Vec<OperatorId>,
    /// The sites whose checkpoints this site verifies.
    pub verification: godwit_protocol::hosting::Verification,
    /// The sites whose checkpoints this site restores; all if absent.
    pub restore_from: Option<std::collections::BTreeSet<godwit_protocol::SiteId>>,
    /// The capabilities beyond Docker's default set that guests may have.
    pub guest_capabilities: godwit_protocol::application::AddedCapabilities,
    /// The grants and limits for deployers and guests.
    pub admission: godwit_admission::Policy,
    /// What the containers from before this site's upgrade may have beyond that.
    pub former_grants: godwit_admission::FormerGrants,
    /// Whether 0.4.0, with these settings, let a new container run at any operator's sites.
    pub was_open_to_all: bool,
    /// Logging.
    pub log: Log,
    /// Warnings about unknown `GODWIT_*` variables, and about values that are ignored.
    pub warnings: Vec<String>,
}

/// The mesh's network.
#[derive(Clone, Debug)]
pub struct Net {
    /// Multiaddresses to listen on.
    pub listen: Vec<Multiaddr>,
    /// Multiaddresses of other sites to try first.
    pub peers: Vec<Multiaddr>,
    /// Look for sites on the local network.
    pub mdns: bool,
    /// How other sites reach this one.
    pub reach: ReachSettings,
    /// Where other sites and clients reach this one.
    pub addresses: Addresses,
    /// The IPv4 address under which containers see this site. It need not be the host's.
    pub address: Address,
    /// The operator's name for the network: sites of the same name are near each other.
    pub network: Text<64>,
    /// How often capacity is gossiped at least.
    pub gossip: Duration,
}

/// Where the API listens.
#[derive(Clone, Debug)]
pub struct Api {
    /// The UNIX socket.
    pub socket: PathBuf,
    /// `listen` with `token_file`, if both are set and the address is loopback.
    pub loopback: Option<(SocketAddr, PathBuf)>,
    /// The TCP address.
    pub listen: Option<SocketAddr>,
    /// The file with a bearer token that has an admin's rights.
    pub token_file: Option<PathBuf>,
    /// The files of the operator's TLS certificate and of its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// How new users get an account.
    pub registration: Registration,
    /// Whether records have a keyed hash in place of a user's name.
    pub hashes_names: bool,
    /// The file with the client secret for the identity provider.
    pub oidc_secret_file: Option<PathBuf>,
    /// The id and the secret's file of the identity provider's client for the device flow, if that is another.
    pub oidc_device_client: Option<(String, Option<PathBuf>)>,
}

/// The operator's programs for sleep and wake.
#[derive(Clone, Debug, Default)]
pub struct Hooks {
    /// Runs when this site goes to sleep.
    pub sleep: Option<PathBuf>,
    /// Runs when this site wakes or starts.
    pub wake: Option<PathBuf>,
    /// Runs when this site needs a sleeping peer that is silent.
    pub wake_peer: Option<PathBuf>,
}

/// Settings of the site's log on standard error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// As text or as JSON.
    pub format: LogFormat,
    /// What is written, as `tracing`'s filter directives.
    pub filter: String,
}

/// The form of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// For machines.
    Json,
}

impl Config {
    /// Reads the file (or the default one, if there is one), the environment and the flags.
    ///
    /// # Errors
    /// [`BadConfig`] names the place, the key and what to do.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        flags: &[Setting],
    ) -> Result<Self, BadConfig> {
        let layers = Layers::collect(file, environment, flags)?;
        Self::check(&layers)
    }

    fn check(layers: &Layers) -> Result<Self, BadConfig> {
        let deadline_scale = layers.get("deadline_scale", parse::integer(1, godwit_os::deadline::SCALE_MAX))?;
        let offer_window: u64 = layers.get("offer_window_ms", parse::integer(50, MAX_WINDOW.0))?;
        let net = Net::check(layers)?;
        let kubernetes = KubernetesSettings {
            kubeconfig: layers.get("kubeconfig", parse::path)?,
            node: layers.get("kubernetes_node", parse::node_name)?,
            containerd: layers.get("containerd", parse::auto_or_path)?,
            address: net.address.0,
            guest_namespaces: layers.get("guest_namespaces", parse::namespaces)?,
            guest_fields: layers.get("guest_pod_fields", parse::pod_fields)?,
        };
        Ok(Self {
            data_dir: layers.get("data_dir", parse::path)?,
            run_dir: layers.get("run_dir", parse::socket_dir)?,
            genesis: layers.get("genesis", parse::path)?,
            key: layers.get("key", parse::path)?,
            access: Access::check(layers, &net)?,
            net,
            api: Api::check(layers)?,
            limits: limits(layers)?,
            placement: PlacementConfig {
                class: layers.get("class", parse::class)?,
                gpu_threshold: PerMille(layers.get("gpu_threshold", parse::integer(1, 1000))?),
                gpu_memory_threshold: PerMille(layers.get("gpu_memory_threshold", parse::integer(1, 1000))?),
                milliwatts_per_core: layers.get("milliwatts_per_core", parse::integer(0, 1_000_000))?,
            },
            labels: layers.get("labels", parse::labels)?,
            default_constraints: ConstraintsView {
                pin: None,
                sites: layers.get("default_sites", parse::site_names)?,
                operators: layers.get("default_operators", parse::operators_or_own)?,
                require: layers.get("default_require", parse::requirements)?,
            },
            hooks: Hooks {
                sleep: layers.get("sleep_hook", parse::optional_path)?,
                wake: layers.get("wake_hook", parse::optional_path)?,
                wake_peer: layers.get("wake_peer_hook", parse::optional_path)?,
            },
            ingress: layers.get("ingress_listen", parse::optional_socket)?,
            dns_listen: layers.get("dns_listen", parse::dns_addresses)?,
            routed_networks: layers.get("routed_networks", parse::networks)?,
            dns_routed: layers.get("dns_routed", parse::boolean)?,
            mobility: layers.get("mobility", parse::mobility)?,
            patience: timeouts(layers, deadline_scale)?,
            offer_window: Millis(offer_window * u64::from(deadline_scale)).min(MAX_WINDOW),
            warm: WarmLimits {
                budget: PerMille(layers.get("warm_budget", parse::integer(0, 1000))?),
                ttl: Millis(layers.get("warm_ttl_ms", parse::integer(1_000, 86_400_000))?),
            },
            guest_disk: layers.get("guest_disk_mb", parse::integer(0_u64, 1 << 30))? << 20,
            is_guest_disk_chosen: layers.is_given("guest_disk_mb"),
            ledger_reserve: layers.get("ledger_reserve_mb", parse::integer(0_u64, 1 << 20))? << 20,
            image_limit: Some(layers.get("image_limit_mb", parse::integer(0_u64, 1 << 30))? << 20)
                .filter(|bytes| *bytes > 0),
            image_min_free: layers.get("image_min_free_mb", parse::integer(0_u64, 1 << 30))? << 20,
            backup_check_every: Some(Millis(layers.get("backup_check_s", parse::integer(0_u64, 1 << 30))? * 1000))
                .filter(|every| every.0 > 0),
            backup_check_mb: layers.get("backup_check_mb", parse::integer(1_u64, 1 << 30))?,
            upload_limit: layers.get("upload_limit_mb", parse::integer(0_u64, 1 << 20))? << 20,
            retain: layers.get("retain", parse::retain)?,
            validators_retain_all: layers.get("retain", |value| Ok(value.as_str() == Some("auto")))?,
            ledger_limit: layers.get("ledger_limit_mb", parse::ledger_limit)?,
            expect_archive: layers.get("expect_archive", parse::boolean)?,
            engine: match layers.get("engine", parse::engine)? {
                Engine::Docker => EngineKind::Docker(layers.get("docker", parse::unix_socket)?),
                Engine::Runc => EngineKind::Runc,
                Engine::Kubernetes => EngineKind::Kubernetes(Box::new(kubernetes)),
            },
            early_handoffs: layers.get("early_handoffs", parse::boolean)?,
            ready_sleepers: layers.get("ready_sleepers", parse::integer(0, 1000))?,
            force_moves: layers.get("force_moves", parse::boolean)?,
            one_way_moves: layers.get("one_way_moves", parse::boolean)?,
            return_after_drain: layers.get("return_after_drain", parse::boolean)?,
            baseline: layers.get("baseline", parse::baseline)?,
            transfer_limit: NonZeroU64::new(layers.get("transfer_mbit", parse::integer(0_u64, 100_000))? * 125_000),
            link_probes: layers.get("link_probes", parse::boolean)?,
            criu: layers.get("criu", parse::auto_or_path)?.unwrap_or_else(default_criu),
            deadline_scale,
            revive: layers.get("revive", parse::boolean)?,
            shutdown_drain: Millis(layers.get("shutdown_drain_s", parse::integer(0_u64, 150))? * 1_000),
            sleep_on_shutdown: layers.get("sleep_on_shutdown", parse::boolean)?,
            keep_client_volumes: layers.get("keep_client_volumes_days", parse::days_or_forever)?,
            revive_alone: layers.get("revive_alone", parse::boolean)?,
            vote: layers.get("vote", parse::boolean)?,
            operators: layers.get("operators", parse::operators)?,
            verification: layers.get("verify_checkpoints", parse::verification)?,
            restore_from: layers.get("restore_from", parse::sites_or_all)?,
            guest_capabilities: layers.get("guest_capabilities", parse::capabilities)?,
            admission: admission::policy(layers)?,
            former_grants: admission::former_grants(layers),
            was_open_to_all: !layers.is_given("other_operators"),
            log: Log {
                format: layers.get("log_format", parse::log_format)?,
                filter: layers.get("log", parse::log_filter)?,
            },
            warnings: layers.warnings.clone(),
        })
    }
}

impl Net {
    fn check(layers: &Layers) -> Result<Self, BadConfig> {
        let addresses = Addresses::find(layers.get("address", parse::address)?).ok_or(BadConfig::NoAddress)?;
        Ok(Self {
            listen: addresses::bindable(layers.get("listen", parse::listen)?),
            peers: layers.get("peers", parse::peers)?,
            mdns: layers.get("mdns", parse::boolean)?,
            reach: ReachSettings {
                reachable: layers.get("reachable", parse::auto_or_boolean)?,
                relay_mbit: layers.get("relay_mbit", parse::integer(0, 100_000))?,
            },
            address: Address(addresses.source()),
            addresses,
            network: layers.get("network", parse::label)?,
            gossip: Duration::from_millis(layers.get("gossip_ms", parse::integer(100, 10_000))?),
        })
    }
}

impl Api {
    fn check(layers: &Layers) -> Result<Self, BadConfig> {
        let listen = layers.get("api_listen", parse::optional_socket)?;
        let token_file = layers.get("api_token_file", parse::optional_path)?;
        let certificate = layers.get("api_tls_cert", parse::optional_path)?;
        let key = layers.get("api_tls_key", parse::optional_path)?;
        if certificate.is_some() != key.is_some() {
            let (set, other) =
                if key.is_some() { ("api_tls_key", "api_tls_cert") } else { ("api_tls_cert", "api_tls_key") };
            return Err(layers.refuse(set, &format!("`{other}` to be set too")));
        }
        let device_id = layers.get("oidc_device_client_id", parse::optional_client_id)?;
        let device_secret = layers.get("oidc_device_secret_file", parse::optional_path)?;
        if device_secret.is_some() && device_id.is_none() {
            return Err(layers.refuse("oidc_device_secret_file", "`oidc_device_client_id` to be set too"));
        }
        Ok(Self {
            socket: layers.get("api_socket", parse::path)?,
            loopback: listen.filter(|address| address.ip().is_loopback()).zip(token_file.clone()),
            listen,
            token_file,
            certificate: certificate.zip(key),
            registration: layers.get("registration", parse::registration)?,
            hashes_names: layers.get("ledger_names", parse::hashes_names)?,
            oidc_secret_file: layers.get("oidc_client_secret_file", parse::optional_path)?,
            oidc_device_client: device_id.map(|id| (id, device_secret)),
        })
    }
}

fn limits(layers: &Layers) -> Result<Limits, BadConfig> {
    let limits = Limits {
        cpu: PerMille(layers.get("cpu_threshold", parse::integer(1, 1000))?),
        memory: PerMille(layers.get("memory_threshold", parse::integer(1, 1000))?),
        hysteresis: PerMille(layers.get("hysteresis", parse::integer(0, 999))?),
        patience: Millis(layers.get("overload_ms", parse::integer(0, 3_600_000))?),
        dwell: Millis(layers.get("dwell_ms", parse::integer(0, 86_400_000))?),
        retry: Millis(layers.get("retry_ms", parse::integer(0, 86_400_000))?),
        signal: Dbm(layers.get("client_threshold_dbm", parse::integer(-140, 0))?),
        margin: Dbm(layers.get("client_margin_db", parse::integer(0, 60))?),
    };
    if limits.hysteresis >= limits.cpu.min(limits.memory) {
        let expected = "less than `cpu_threshold` and `memory_threshold`, or an overload would never end";
        return Err(layers.refuse("hysteresis", expected));
    }
    Ok(limits)
}

/// The CRIU of Godwit's package, in `lib/godwit` beside this program's `bin`; without it, the one in `PATH`.
fn default_criu() -> PathBuf {
    let packaged = std::env::current_exe().ok().and_then(|own| Some(own.parent()?.parent()?.join("lib/godwit/criu")));
    packaged.filter(|criu| criu.is_file()).unwrap_or_else(|| "criu".into())
}

fn timeouts(layers: &Layers, scale: u32) -> Result<Timeouts, BadConfig> {
    let deadline =
        |key, least: u64, most| layers.get(key, parse::integer(least, most)).map(|ms| Millis(ms * u64::from(scale)));
    Ok(Timeouts {
        ready: deadline("ready_timeout_ms", 100, 3_600_000)?,
        prepare: deadline("prepare_timeout_ms", 1_000, 86_400_000)?,
        fresh: deadline("ready_fresh_ms", 100, 60_000)?,
        receipt: deadline("receipt_timeout_ms", 100, 3_600_000)?,
        bytes_per_ms: layers.get("slowest_link_mbit", parse::integer(1_u64, 100_000))? * BYTES_PER_MS_IN_MBIT,
        yield_: deadline("yield_timeout_ms", 100, 3_600_000)?,
        again: Millis(layers.get("again_ms", parse::integer(100, 600_000))?),
    })
}

/// 1 Mbit/s is 125,000 bytes a second.
const BYTES_PER_MS_IN_MBIT: u64 = 125;

#[cfg(test)]
mod tests;
