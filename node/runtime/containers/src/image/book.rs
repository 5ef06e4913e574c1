//! Records the images that Godwit has brought to the engine, and keeps their removal from racing with their use.
//!
//! An operation takes an [`ArrivalHold`] before it looks for its image, and keeps it until a container or the ledger names
//! the image. The runtime [touches](ImageBook::touch) every image that it finds or brings.
//!
//! Invariant: no removal begins for an image that was touched since the oldest open hold began.
//! Invariant: a touch returns only once a removal of its image has ended, so the engine's next answer stays true.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use godwit_options::clock::now;
use godwit_protocol::{ImageId, Millis, Time};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{full_name, repository};
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::disk::{read_json, write_json_synced};

/// The book's file in the runtime's state directory.
const FILE: &str = "image-book.json";

/// The file beside it that lists the images which have been here without a name.
const NAMELESS: &str = "nameless-images.json";

/// The time for which a checked deployment can rely on an image that it names by its id.
pub const RESERVATION: Millis = Millis(3_600_000);

/// The way by which an image came. Of several ways the last in this order counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Arrival {
    #[default]
    Received,
    Pulled,
    Uploaded,
}

/// An image that Godwit has brought.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroughtImage {
    pub arrival: Arrival,
    /// The names that Godwit has given it, as the engine spells them. Any other name is the host owner's.
    pub names: BTreeSet<String>,
    /// The reference by which its last container named it; none if it has had no container.
    pub reference: Option<String>,
    /// Its disk space, with the layers that it shares; zero until it is measured.
    pub bytes: u64,
    pub last_used: Time,
    /// The time at which a registry last named it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_pulled: Option<Time>,
    /// The time of its last [reservation](ImageBook::reserve).
    pub reserved: Option<Time>,
}

/// The disk space that an operation is about to take.
#[derive(Clone, Copy, Debug, Default)]
pub struct Room {
    /// The bytes that must be free.
    pub free: u64,
    /// The bytes that will count for the site's bound on images.
    pub arriving: u64,
}

impl Room {
    /// The request of an operation that has failed for disk space, and cannot tell how much it needs.
    pub const ALL: Self = Self::free(u64::MAX);

    pub const fn free(bytes: u64) -> Self {
        Self { free: bytes, arriving: 0 }
    }
}

type Collect = dyn Fn(Room) -> BoxFuture<'static, bool> + Send + Sync;

/// The book of a site. Clones are the same book. The default one has no file.
#[derive(Clone, Default)]
pub struct ImageBook(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// Its lock admits one writer at a time.
    file: Mutex<Option<PathBuf>>,
    images: Mutex<BTreeMap<ImageId, BroughtImage>>,
    /// The images that have been here without a name, the host's included. Docker gives such an image the name of any pull whose
    /// registry states its id, so its names do not show where it is from.
    nameless: Mutex<BTreeSet<ImageId>>,
    uses: Mutex<Uses>,
    collect: OnceLock<Box<Collect>>,
}

#[derive(Default)]
struct Uses {
    /// The numbers of the open holds.
    holds: BTreeSet<u64>,
    last_hold: u64,
    /// The held images, each with the number of the newest hold at its last touch.
    held: BTreeMap<ImageId, u64>,
    /// The removals in progress. Each cancels its token when it ends.
    removals: BTreeMap<ImageId, CancellationToken>,
}

/// Keeps every image that is found or brought while it exists.
#[must_use]
pub struct ArrivalHold(ImageBook, u64);

/// The permission to remove an image.
#[must_use]
pub struct Removal(ImageBook, ImageId);

impl ImageBook {
    pub fn open(state: &Path) -> Self {
        let file = state.join(FILE);
        let images = read_json(&file).unwrap_or_else(|cause| {
            warn!(%cause, "cannot read which images godwit has brought: the present ones are not collected");
            None
        });
        let nameless = read_json(&state.join(NAMELESS)).unwrap_or_else(|cause| {
            warn!(%cause, "cannot read which images have had no name");
            None
        });
        let nameless = Mutex::new(nameless.unwrap_or_default());
        let (file, images) = (Mutex::new(Some(file)), Mutex::new(images.unwrap_or_default()));
        Self(Arc::new(Inner { file, images, nameless, ..Inner::default() }))
    }

    pub fn images(&self) -> MutexGuard<'_, BTreeMap<ImageId, BroughtImage>> {
        self.0.images.lock()
    }

    /// Records an image's arrival with the names that it has got.
    pub fn note(&self, image: ImageId, arrival: Arrival, names: Vec<String>) {
        if arrival == Arrival::Received {
            self.0.nameless.lock().insert(image);
        }
        let mut images = self.images();
        let brought = images.entry(image).or_default();
        brought.names.extend(names);
        brought.last_pulled = (arrival == Arrival::Pulled).then(now).or(brought.last_pulled);
        (brought.arrival, brought.last_used) = (brought.arrival.max(arrival), now());
    }

    /// Records which of the engine's images have no name, and forgets those that are gone. Precedes each pull. `held` is
    /// [`Self::held`] from before the listing, which misses an image that is being loaded.
    pub async fn note_nameless(
        &self,
        present: &BTreeSet<ImageId>,
        named: &BTreeSet<ImageId>,
        held: &BTreeSet<ImageId>,
    ) {
        {
            let mut nameless = self.0.nameless.lock();
            let held_since = self.held();
            nameless.retain(|image| [present, held, &held_since].iter().any(|all| all.contains(image)));
            nameless.extend(present.difference(named));
        }
        self.save().await;
    }

    pub fn was_nameless(&self, image: ImageId) -> bool {
        self.0.nameless.lock().contains(&image)
    }

    /// Whether an image may be from a reference's repository. One that was nameless is from that which its last container named.
    pub fn may_be_from(&self, image: ImageId, reference: &str) -> bool {
        let used = self.images().get(&image).and_then(|brought| brought.reference.as_deref().map(full_name));
        !self.was_nameless(image) || used.is_some_and(|used| repository(&used) == repository(&full_name(reference)))
    }

    /// Records that a container, a standby's copy or a fleet has the image now.
    pub fn note_use(&self, image: ImageId, reference: &str) {
        if let Some(brought) = self.images().get_mut(&image) {
            (brought.reference, brought.last_used) = (Some(reference.to_owned()), now());
        }
    }

    /// Keeps an image from collection for [`RESERVATION`]. A command can still remove it.
    pub async fn reserve(&self, image: ImageId) {
        self.images().entry(image).and_modify(|brought| brought.reserved = Some(now()));
        self.save().await;
    }

    /// Writes the book. A failure is only logged: an image that the file lacks is kept.
    pub async fn save(&self) {
        let book = self.clone();
        let write = move || {
            let file = book.0.file.lock();
            let Some(file) = file.as_ref() else { return Ok(()) };
            let images = book.images().clone();
            let nameless = book.0.nameless.lock().clone();
            write_if_changed(&file.with_file_name(NAMELESS), &nameless).and(write_if_changed(file, &images))
        };
        if let Err(cause) = on_thread(write).await {
            warn!(%cause, "cannot save which images godwit has brought");
        }
    }

    pub fn hold_arrivals(&self) -> ArrivalHold {
        let mut uses = self.uses();
        uses.last_hold += 1;
        let number = uses.last_hold;
        uses.holds.insert(number);
        ArrivalHold(self.clone(), number)
    }

    /// Puts an image under the open holds, and waits for a removal of it that has begun.
    pub async fn touch(&self, image: ImageId) {
        let removal = {
            let mut uses = self.uses();
            if let Some(&newest) = uses.holds.last() {
                uses.held.insert(image, newest);
            }
            uses.removals.get(&image).cloned()
        };
        if let Some(removal) = removal {
            removal.cancelled().await;
        }
    }

    pub fn held(&self) -> BTreeSet<ImageId> {
        self.uses().held.keys().copied().collect()
    }

    /// Permits the removal of an image unless it is held, or is being removed.
    pub fn begin_removal(&self, image: ImageId) -> Option<Removal> {
        let mut uses = self.uses();
        if uses.held.contains_key(&image) || uses.removals.contains_key(&image) {
            return None;
        }
        uses.removals.insert(image, CancellationToken::new());
        Some(Removal(self.clone(), image))
    }

    /// Sets the site's function behind [`Self::make_room`].
    pub fn collect_with(&self, collect: impl Fn(Room) -> BoxFuture<'static, bool> + Send + Sync + 'static) {
        self.0.collect.get_or_init(|| Box::new(collect));
    }

    /// Has the site collect unneeded images until it has the room. Returns whether anything was removed.
    pub async fn make_room(&self, room: Room) -> bool {
        match self.0.collect.get() {
            Some(collect) => collect(room).await,
            None => false,
        }
    }

    fn uses(&self) -> MutexGuard<'_, Uses> {
        self.0.uses.lock()
    }
}

fn write_if_changed<T: Serialize + DeserializeOwned + PartialEq>(file: &Path, value: &T) -> Result<(), ErrorKind> {
    if read_json::<T>(file).ok().flatten().as_ref() == Some(value) { Ok(()) } else { write_json_synced(file, value) }
}

impl std::fmt::Debug for ImageBook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ImageBook")
    }
}

impl Drop for ArrivalHold {
    fn drop(&mut self) {
        let mut uses = self.0.uses();
        uses.holds.remove(&self.1);
        let oldest = uses.holds.first().copied().unwrap_or(u64::MAX);
        uses.held.retain(|_, newest| *newest >= oldest);
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        if let Some(ended) = self.0.uses().removals.remove(&self.1) {
            ended.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    const A: ImageId = ImageId([1; 32]);
    const B: ImageId = ImageId([2; 32]);

    #[tokio::test]
    async fn an_image_stays_until_the_holds_that_were_open_at_its_touch_have_ended() {
        let book = ImageBook::default();
        let first = book.hold_arrivals();
        book.touch(A).await;
        let second = book.hold_arrivals();
        book.touch(B).await;
        let is_removable = || [A, B].map(|image| book.begin_removal(image).is_some());
        assert_eq!(is_removable(), [false, false]);
        drop(first);
        assert_eq!(is_removable(), [true, false]);
        drop(second);
        assert_eq!(is_removable(), [true, true]);
    }

    #[tokio::test]
    async fn a_lookup_waits_for_the_removal_of_its_own_image_only() {
        let book = ImageBook::default();
        let removal = book.begin_removal(A).unwrap();
        let mut lookup = Box::pin(book.touch(A));
        assert!(poll!(&mut lookup).is_pending());
        book.touch(B).await;
        drop(removal);
        assert!(poll!(lookup).is_ready());
    }

    #[tokio::test]
    async fn a_name_from_a_pull_does_not_show_where_a_nameless_image_is_from() {
        let (state, both, none) = (tempfile::tempdir().unwrap(), BTreeSet::from([A, B]), BTreeSet::new());
        let book = ImageBook::open(state.path());
        // A is a build of the host's owner, and B arrives by a move during the pull.
        book.note_nameless(&[A].into(), &none, &none).await;
        book.note(B, Arrival::Received, Vec::new());
        book.note_use(B, "docker.io/library/redis:7");
        book.note(B, Arrival::Pulled, vec!["example.org/redis:7".to_owned()]);
        book.note_nameless(&both, &both, &none).await;

        let book = ImageBook::open(state.path());
        assert!(!book.may_be_from(A, "example.org/redis:7") && !book.may_be_from(B, "example.org/redis:7"));
        assert!(book.may_be_from(B, "redis"));
        book.note_nameless(&[B].into(), &[B].into(), &none).await;
        assert!(book.may_be_from(A, "example.org/redis:7"), "a pull of an absent image shows where it is from");
    }

    #[tokio::test]
    async fn an_upload_stays_one_after_a_pull_and_a_restart() {
        let state = tempfile::tempdir().unwrap();
        let book = ImageBook::open(state.path());
        book.note(A, Arrival::Uploaded, vec!["app:1".to_owned()]);
        book.note(A, Arrival::Pulled, vec!["example.org/app:1".to_owned()]);
        book.save().await;
        let read = ImageBook::open(state.path()).images()[&A].clone();
        assert_eq!((read.arrival, read.names.len()), (Arrival::Uploaded, 2));
        std::fs::write(state.path().join(FILE), "{").unwrap();
        assert!(ImageBook::open(state.path()).images().is_empty());
    }
}
