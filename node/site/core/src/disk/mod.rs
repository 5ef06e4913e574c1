//! Bounds the disk use of guests and of images, and keeps a reserve of the disk for the ledger. `docs/limits.md` and
//! `docs/images.md` describe the behaviour.
//!
//! Invariant: no file of a container, no set-aside data, and no image with an upload's name is deleted to make room.
//! Invariant: never waits for the event loop, which may itself be waiting for room.

mod account;
mod collector;
mod images;
mod measure;
mod needs;
mod pause;
mod reserve;
mod space;
mod stop;
mod survey;
mod temporary;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

pub use account::Account;
use account::{Balance, Books};
use collector::Collector;
pub use collector::ImageCache;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::request::Notice;
use godwit_api::view::Problem;
use godwit_config::Config;
use godwit_config::storage::json;
use godwit_config::storage::layout::DISK_ACCOUNTS;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::migration::warm::WarmStore;
use godwit_ledger::state::State;
use godwit_os::disk::{DiskUsage, Project, Reserve};
use godwit_protocol::operator::Home;
use godwit_protocol::{ContainerId, SiteId};
use godwit_space::SetAside;
use measure::Sizes;
pub use needs::Need;
use parking_lot::{Mutex, MutexGuard};
pub use reserve::open_reserve;
pub use survey::SurveyedImage;
pub use temporary::{ChargedWriter, TemporaryCharge};
use tokio::sync::{broadcast, watch};
use tracing::warn;

use super::metrics::Metrics;
use crate::activity::{Claim, Claims};
use crate::admission::Inherited;
use crate::keeper::Keepers;

const LIMIT_REMEDY: &str = "delete files in its containers, or use `godwit rm`, `godwit volume rm` and `godwit rmi`; the site's \
                            operator can raise `guest_disk_mb`";

const FULL_REMEDY: &str = "the site's operator must free space on the disk of its data directory";

type OperatorTest = dyn Fn(&Home) -> Option<bool> + Send + Sync;

/// The site's handles that the keeper needs.
pub struct DiskParts {
    pub me: SiteId,
    pub warm: WarmStore,
    pub runtime: Arc<LazyRuntime>,
    pub claims: Claims,
    pub ledger: watch::Receiver<State>,
    pub notices: broadcast::Sender<Notice>,
    pub metrics: Metrics,
    pub keepers: Keepers,
    pub inherited: Inherited,
    pub reserve: Reserve,
    pub retention: Arc<godwit_space::retention::Retention>,
    /// Whether a home counts as one of this site's operator; none while the site starts or stops.
    pub is_own: Box<OperatorTest>,
}

/// The keeper of the guests' limit and of the ledger's reserve.
pub struct DiskKeeper {
    parts: DiskParts,
    data_dir: PathBuf,
    /// The limit of each account in bytes; zero is none.
    limit: u64,
    /// Whether the limit is only the default that an upgrade has brought, and so must stop no guest from before it.
    exempts_inherited: bool,
    reserve_bytes: u64,
    collector: Collector,
    pub set_aside: SetAside,
    /// Each run of restic shares this lock, which keeps its cache from being deleted.
    pub backup_cache: tokio::sync::RwLock<()>,
    /// Admits one collection of leftovers at a time.
    collecting: Arc<tokio::sync::Mutex<()>>,
    /// Admits one measurement of all parts at a time.
    measuring: tokio::sync::Mutex<()>,
    shared: Mutex<Shared>,
    /// The last size of each guest. Its lock admits one measurement at a time.
    sizes: tokio::sync::Mutex<Sizes>,
    /// The books as they are on disk. Its lock admits one writer at a time.
    saved: Mutex<Vec<u8>>,
    /// Wakes the reserve's watch when a write waits for room.
    is_full: Arc<tokio::sync::Notify>,
    /// Wakes the watch of the paused containers.
    has_paused: Arc<tokio::sync::Notify>,
}

#[derive(Default)]
struct Shared {
    books: Books,
    /// The accounts of containers that are being deployed, and are not in the ledger yet.
    deploying: BTreeMap<ContainerId, Account>,
    /// The containers that are being started. Each start holds a clone.
    starting: BTreeMap<ContainerId, Arc<()>>,
    /// The containers that are being stopped, whose files must not change meanwhile.
    stopping: BTreeSet<ContainerId>,
    /// For each account, the lock that admits one arriving image at a time.
    image_turns: BTreeMap<Account, Arc<tokio::sync::Mutex<()>>>,
    /// For each account, the sum of its [`TemporaryCharge`]s.
    temporary: BTreeMap<Account, u64>,
    /// Whether a part of the reserve was released, and is not refilled yet.
    is_drawn: bool,
    /// The containers that are paused until the disk has room, each with the claim that tells other requests so.
    paused: BTreeMap<ContainerId, Claim>,
    /// The engine's directories, when it last answered.
    engine_paths: Vec<PathBuf>,
}

/// A guest's account, with the keeper.
#[derive(Clone)]
pub struct GuestDisk {
    keeper: Arc<DiskKeeper>,
    account: Account,
}

/// Charges a container to an account until the ledger names its home.
pub struct Deploying(Arc<DiskKeeper>, ContainerId);

impl DiskKeeper {
    pub fn open(config: &Config, parts: DiskParts) -> Arc<Self> {
        let path = config.data_dir.join(DISK_ACCOUNTS);
        let books = json::read(&path).unwrap_or_else(|error| {
            warn!(%error, "cannot read {}: guests' earlier images no longer count for their limit", path.display());
            Some(Books { had_limit: Some(true), ..Books::default() })
        });
        let mut books: Books = books.unwrap_or_default();
        let saved = Mutex::new(serde_json::to_vec(&books).unwrap_or_default());
        let had_limit = books.note_former_limit(config.is_guest_disk_chosen);
        let keeper = Arc::new(Self {
            parts,
            data_dir: config.data_dir.clone(),
            limit: config.guest_disk,
            exempts_inherited: !had_limit && !config.is_guest_disk_chosen,
            reserve_bytes: config.ledger_reserve,
            collector: Collector::new(config),
            set_aside: SetAside::open(&config.data_dir),
            backup_cache: tokio::sync::RwLock::default(),
            collecting: Arc::default(),
            measuring: tokio::sync::Mutex::default(),
            saved,
            shared: Mutex::new(Shared { books, ..Shared::default() }),
            sizes: tokio::sync::Mutex::default(),
            is_full: Arc::default(),
            has_paused: Arc::default(),
        });
        let weak = Arc::downgrade(&keeper);
        keeper
            .parts
            .runtime
            .projects
            .0
            .get_or_init(|| Box::new(move |container| weak.upgrade()?.project_of(container)));
        keeper
    }

    /// Starts the keepers that measure and enforce.
    pub fn watch(self: &Arc<Self>) {
        let keepers = &self.parts.keepers;
        self.watch_guests(keepers);
        self.watch_reserve(keepers);
        self.watch_paused(keepers);
        self.watch_images(keepers);
        self.watch_space(keepers);
        let this = Arc::clone(self);
        tokio::spawn(async move { this.save().await });
    }

    /// The handle of an account; none if guests have no limit.
    pub fn guest(self: &Arc<Self>, account: Account) -> Option<GuestDisk> {
        (self.limit > 0).then(|| GuestDisk { keeper: Arc::clone(self), account })
    }

    /// The handle for a container of this home; none if it has no limit.
    pub fn guest_at(self: &Arc<Self>, home: Option<&Home>) -> Option<GuestDisk> {
        self.guest(self.account_at(home?)?)
    }

    /// The handle for a container of the ledger; none if it has no limit.
    pub fn guest_of(self: &Arc<Self>, container: &ContainerId) -> Option<GuestDisk> {
        self.guest(self.account_of(container)?)
    }

    /// The problems and the notes for `godwit health`. A guest above its limit is no problem of the site.
    pub fn health(&self) -> (Vec<Problem>, Vec<Problem>) {
        let note = |(account, balance): (&Account, &Balance)| {
            let is_full = self.limit > 0 && balance.used().charge() >= self.limit - self.limit / account::SLACK_SHARE;
            is_full.then(|| Problem {
                problem: self.describe(account, balance.used()),
                remedy: Some(LIMIT_REMEDY.to_owned()),
            })
        };
        let books = self.shared().books.clone();
        let stopped = books.stopped.iter().filter_map(|(container, why)| {
            let name = self.parts.ledger.borrow().container(container)?.register.name.clone();
            Some(Problem { problem: format!("{name} was {why}"), remedy: None })
        });
        let problems = self.space_problem().into_iter().chain(self.reserve_problem()).chain(self.pause_problems());
        let notes = books.accounts.iter().filter_map(note).chain(stopped).chain(self.exemption_note());
        (problems.collect(), notes.collect())
    }

    fn is_exempt(&self, container: &ContainerId) -> bool {
        self.exempts_inherited && self.parts.inherited.has(container)
    }

    /// Names the guests at this site that have no limit.
    fn exemption_note(&self) -> Option<Problem> {
        let state = self.parts.ledger.borrow().clone();
        let is_guest =
            |home: Home| (self.parts.is_own)(&home).is_some_and(|is_own| Account::of(&home, is_own).is_some());
        let exempt = state
            .containers_of(&self.parts.me)
            .filter(|(id, _)| self.is_exempt(id) && state.home(id).is_some_and(is_guest));
        let names = Vec::from_iter(exempt.map(|(_, known)| known.register.name.as_str()));
        (!names.is_empty()).then(|| Problem {
            problem: format!("these guests are older than the site's disk limit, and have none: {}", names.join(", ")),
            remedy: Some("to limit them too, set `guest_disk_mb`".to_owned()),
        })
    }

    /// The account of a home. With a limit, the volumes that its containers leave count for it from now on.
    fn account_at(&self, home: &Home) -> Option<Account> {
        let account = Account::of(home, (self.parts.is_own)(home)?)?;
        if self.limit > 0 {
            self.balance(&account, |balance| balance.scopes.insert(State::name_scope(Some(home))));
        }
        Some(account)
    }

    fn account_of(&self, container: &ContainerId) -> Option<Account> {
        if self.is_exempt(container) {
            return None;
        }
        let deploying = self.shared().deploying.get(container).cloned();
        let home = self.parts.ledger.borrow().home(container);
        match home {
            Some(home) => self.account_at(&home),
            None => deploying.or_else(|| self.shared().books.guests.get(container).cloned()),
        }
    }

    fn project_of(&self, container: &ContainerId) -> Option<Project> {
        self.account_of(container).filter(|_| self.limit > 0).map(|account| self.project(&account))
    }

    fn project(&self, account: &Account) -> Project {
        let outside = self.balance(account, |balance| balance.outside_quota());
        account.project((self.limit > 0).then(|| DiskUsage::allowance(self.limit) - outside))
    }

    fn describe(&self, account: &Account, used: DiskUsage) -> String {
        let limit = DiskUsage::allowance(self.limit);
        if used.charge() > used.bytes {
            format!("{account} has {} files at the site, and may have {}", used.files, limit.files)
        } else {
            format!(
                "{account} uses {} MiB of the site's disk, and may use {}",
                used.bytes.div_ceil(1 << 20),
                limit.bytes >> 20
            )
        }
    }

    fn alert(&self, problem: String, remedy: &str) {
        warn!("{problem}");
        drop(self.parts.notices.send(Notice::Alert { problem, remedy: Some(remedy.to_owned()) }));
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock()
    }

    fn balance<T>(&self, account: &Account, with: impl FnOnce(&mut Balance) -> T) -> T {
        with(self.shared().books.accounts.entry(account.clone()).or_default())
    }

    /// Writes the books if they have changed. After a failure, as on a full disk, the next call tries again.
    pub async fn save(self: &Arc<Self>) {
        self.blocking(|keeper| {
            let mut saved = keeper.saved.lock();
            let books = keeper.shared().books.clone();
            let bytes = serde_json::to_vec(&books).unwrap_or_default();
            if bytes != *saved {
                match json::write(&keeper.data_dir.join(DISK_ACCOUNTS), &books) {
                    Ok(()) => *saved = bytes,
                    Err(error) => warn!(%error, "cannot save the guests' disk accounts"),
                }
            }
        })
        .await;
    }

    async fn blocking<T: Default + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let keeper = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&keeper)).await.unwrap_or_default()
    }
}

impl GuestDisk {
    /// Checks that the account has room for so many more bytes, and removes its unused images if it needs their space.
    pub async fn admit(&self, bytes: u64) -> Result<(), ApiProblem> {
        if self.check(bytes).is_err() {
            self.measure().await;
            self.keeper.remove_unused_images(&self.account, None).await;
        }
        self.check(bytes)
    }

    /// Measures the account now.
    pub async fn measure(&self) {
        self.keeper.measure_guests(Some(&self.account)).await;
    }

    /// Charges a container that is not registered yet to the account.
    pub fn deploying(&self, container: ContainerId) -> Deploying {
        self.keeper.shared().deploying.insert(container, self.account.clone());
        Deploying(Arc::clone(&self.keeper), container)
    }

    fn used(&self) -> DiskUsage {
        self.keeper.balance(&self.account, |balance| balance.used()) + DiskUsage::of_bytes(self.temporary_bytes())
    }

    fn check(&self, bytes: u64) -> Result<(), ApiProblem> {
        self.keeper.check_reserve()?;
        let used = self.used();
        if (used + DiskUsage::of_bytes(bytes)).charge() <= self.keeper.limit {
            return Ok(());
        }
        let more = if bytes > 0 { format!("; {} more are needed", bytes.div_ceil(1 << 20)) } else { String::new() };
        Err(over_limit(self.keeper.describe(&self.account, used) + &more))
    }
}

impl std::fmt::Debug for GuestDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("GuestDisk").field(&self.account).finish()
    }
}

impl Drop for Deploying {
    fn drop(&mut self) {
        self.0.shared().deploying.remove(&self.1);
    }
}

/// The refusal of something that would exceed an account's limit.
pub fn over_limit(why: String) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, why).remedy(LIMIT_REMEDY)
}
