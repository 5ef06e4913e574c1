//! The claims that this process holds on containers, and the changes that a claim permits.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use godwit_containers::containers::pod::{PodOps, PodRun};
use godwit_containers::containers::{SleepOps, UpdateOps, UpdateStep};
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::{LifecycleOps, MigrationOps, ProtectionOps};
use godwit_containers::{Answer, Deploy, Deployed};
use godwit_protocol::capacity::Platform;
use godwit_protocol::{Address, ContainerId, ImageId};
use parking_lot::Mutex;

use super::{Activity, Ask, Decision, Hindrance, Request, decide};

/// Names a task that makes several requests, such as a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder(u64);

impl Holder {
    pub fn unique() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The right to change a container. Other requests meet its activity until the last clone is dropped.
#[derive(Clone)]
pub struct Claim {
    pub container: ContainerId,
    runtime: Arc<LazyRuntime>,
    _held: Arc<()>,
}

/// A site's claims. Clones share them.
#[derive(Clone)]
pub struct Claims {
    runtime: Arc<LazyRuntime>,
    book: Arc<Mutex<Book>>,
}

#[derive(Default)]
struct Book {
    entries: Vec<Entry>,
    used: BTreeSet<ContainerId>,
}

struct Entry {
    container: ContainerId,
    activity: Activity,
    holder: Option<Holder>,
    held: Weak<()>,
}

impl Book {
    fn held(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| entry.held.strong_count() > 0)
    }

    fn has(&self, container: &ContainerId, activity: Activity, except: Option<Holder>) -> bool {
        let mut others = self.held().filter(|entry| except.is_none() || entry.holder != except);
        others.any(|entry| (entry.container, entry.activity) == (*container, activity))
    }

    fn check(&self, ask: &Ask, members: &[ContainerId], facts: Facts<'_>) -> Result<(), Hindrance> {
        ask.judge(members, |id, activity| self.has(id, activity, ask.holder) || facts(id, activity))
    }
}

/// Says whether a container has an activity by anything but a claim.
type Facts<'a> = &'a dyn Fn(&ContainerId, Activity) -> bool;

impl Claims {
    pub fn new(runtime: Arc<LazyRuntime>) -> Self {
        Self { runtime, book: Arc::default() }
    }

    /// Decides a request without claiming anything. `members` are those of the container's group.
    pub fn check(&self, ask: &Ask, members: &[ContainerId], facts: Facts<'_>) -> Result<(), Hindrance> {
        self.book.lock().check(ask, members, facts)
    }

    /// Decides a request, and claims its container in the same step.
    pub fn grant(&self, ask: &Ask, members: &[ContainerId], facts: Facts<'_>) -> Result<Claim, Hindrance> {
        let mut book = self.book.lock();
        book.check(ask, members, facts)?;
        Ok(self.enter(&mut book, ask.container, ask.request.activity(), ask.holder))
    }

    /// Claims a container for work that nothing may refuse: its creation, the rest of interrupted work, or a stop that the ledger or a
    /// full disk demands.
    pub fn impose(&self, container: ContainerId, activity: Activity, holder: Option<Holder>) -> Claim {
        self.enter(&mut self.book.lock(), container, activity, holder)
    }

    fn enter(&self, book: &mut Book, container: ContainerId, activity: Activity, holder: Option<Holder>) -> Claim {
        let held = Arc::new(());
        book.entries.retain(|entry| entry.held.strong_count() > 0);
        book.entries.push(Entry { container, activity, holder, held: Arc::downgrade(&held) });
        if decide(Request::IdleSleep, activity, true) != Decision::Go {
            book.used.insert(container);
        }
        Claim { container, runtime: Arc::clone(&self.runtime), _held: held }
    }

    pub fn has(&self, container: &ContainerId, activity: Activity) -> bool {
        self.book.lock().has(container, activity, None)
    }

    /// The containers whose claims hinder a request, each with the activity of its newest such claim.
    pub fn hindering(&self, request: Request) -> BTreeMap<ContainerId, Activity> {
        let book = self.book.lock();
        let hindering = book.held().filter(|entry| decide(request, entry.activity, true) != Decision::Go);
        hindering.map(|entry| (entry.container, entry.activity)).collect()
    }

    /// The containers that were not idle since the last call, by their claims, however short.
    pub fn take_used(&self) -> BTreeSet<ContainerId> {
        std::mem::take(&mut self.book.lock().used)
    }
}

/// Forwards calls to the runtime. Those marked `container` get the claimed container as their first argument.
macro_rules! changes {
    ($($(#[$id:ident])? $name:ident($($argument:ident: $kind:ty),*) -> $answer:ty;)*) => {$(
        pub fn $name(&self, $($argument: $kind),*) -> Answer<'_, $answer> {
            self.runtime.$name($(self.$id,)? $($argument),*)
        }
    )*};
}

#[allow(clippy::disallowed_methods)] // These are the checked twins.
impl Claim {
    changes! {
        #[container] start() -> ();
        #[container] start_in_turn(seen: PodRun) -> ();
        #[container] stop() -> ();
        #[container] signal_member(kills: bool) -> ();
        #[container] remove() -> ();
        #[container] salvage_volumes() -> ();
        #[container] exchange_volume(name: String, tree: std::path::PathBuf, aside: std::path::PathBuf) -> bool;
        #[container] discard(elsewhere: bool) -> ();
        #[container] update_step(step: UpdateStep) -> ();
        #[container] wake(platform: Platform) -> ();
        sleep(members: Vec<ContainerId>, platform: Platform, ends_at_boot: bool) -> ();
        deploy(deploy: Deploy) -> Deployed;
        deploy_image(deploy: Deploy, image: ImageId) -> Deployed;
        recover(checkpoint: Arc<Unpacked>, former: Address, with_memory: bool) -> ();
        create_restored(saved: Arc<Unpacked>, unnamed: Vec<(String, std::path::PathBuf)>) -> ();
        resume_restored(members: Vec<(Arc<Unpacked>, Address)>) -> ();
    }
}
