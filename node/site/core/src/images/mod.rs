//! Lists the site's images, and receives uploaded archives.
//!
//! Invariant: an upload leaves no file behind, however it ends. A crash leaves its files until the next start.
//! Invariant: the engine gets one verified image with one name, which for a tenant's user is private to the tenant.

mod names;
mod own_ids;
mod stored;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::body::Body;
use futures::StreamExt;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::query::Upload;
use godwit_api::view::{ImageList, ImageView, ListedImage};
use godwit_containers::ErrorKind;
use godwit_containers::disk::free_bytes;
use godwit_containers::image::archive::Archive;
use godwit_containers::image::book::Room;
use godwit_containers::image::plain;
use godwit_containers::image::repack::repack;
use godwit_containers::traits::ImageOps;
use godwit_os::deadline::scaled;
use names::{checked_name, prefix};
pub use names::{is_tenants_own, restored_name};
pub use stored::StoredImages;
use tokio::io::AsyncWriteExt;
use tokio::sync::Semaphore;

use super::disk::over_limit;
use super::problem::engine;

/// The most concurrent uploads.
const UPLOADS_MAX: usize = godwit_api::shares::UPLOADS.size;

/// An upload that sends nothing for this long is ended.
const STALL: Duration = Duration::from_secs(60);

/// Disk space that uploads leave to the ledger and the journal.
const RESERVE: u64 = 256 << 20;

/// An archive is on the disk twice while it is checked, and while the engine loads it.
const COPIES: u64 = 2;

/// During an upload, free disk space is checked at intervals of this many bytes.
const CHECK_EVERY: u64 = 16 << 20;

/// The largest size of an image's uncompressed layers, as a multiple of the upload limit.
const INFLATION_MAX: u64 = 4;

/// The site's images, as the API's users see them.
#[derive(Debug)]
pub struct NamedImages {
    runtime: Arc<dyn ImageOps>,
    spool: Spool,
    turns: Semaphore,
    pub own_ids: own_ids::OwnIds,
}

/// The directory for uploaded archives, with their size limit.
#[derive(Clone, Debug)]
struct Spool {
    directory: PathBuf,
    limit: u64,
    /// The bytes that the uploader's disk limit leaves.
    room: u64,
    free: fn(&Path) -> Result<u64, ErrorKind>,
}

impl NamedImages {
    /// Empties or creates the directory for uploads.
    pub fn open(runtime: Arc<dyn ImageOps>, directory: PathBuf, limit: u64) -> io::Result<Self> {
        match godwit_os::disk::remove_tree(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => DirBuilder::new().mode(0o700).create(&directory)?,
        }
        Ok(Self {
            runtime,
            spool: Spool { directory, limit, room: u64::MAX, free: free_bytes },
            turns: Semaphore::new(UPLOADS_MAX),
            own_ids: own_ids::OwnIds::default(),
        })
    }

    /// Lists the named images. A tenant sees only its own: a shared image's name may reveal what another tenant has pulled.
    pub async fn list(&self, caller: &Caller) -> Result<ImageList, ApiProblem> {
        let own = prefix(caller);
        let mut images = Vec::new();
        for mut image in self.runtime.named_images().await.map_err(engine)? {
            image.names.retain(|name| name.starts_with(&own));
            image.names.sort();
            if !image.names.is_empty() {
                images.push(ListedImage { image: image.image, names: image.names, size_bytes: image.size });
            }
        }
        images.sort_by(|one, other| one.names.cmp(&other.names));
        Ok(ImageList { images, upload_limit_bytes: self.spool.limit })
    }

    /// The reference by which a tenant's user deploys an image: the tenant's own upload of that name, or else a registry's name.
    pub async fn resolve(&self, caller: &Caller, reference: &str) -> Result<String, ApiProblem> {
        let own = match self.list(caller).await {
            Ok(own) => own.images,
            // A site without an engine has no uploads, and may still deploy at another.
            Err(_) => Vec::new(),
        };
        names::resolve(caller, reference, &own)
    }

    /// The engine's spelling of the name of an image that the caller sees.
    pub async fn find(&self, caller: &Caller, name: &str) -> Result<String, ApiProblem> {
        let own = prefix(caller);
        let normal = |name: &str| {
            checked_name(caller, name.strip_prefix(&own).unwrap_or(name)).unwrap_or_else(|_| name.to_owned())
        };
        let named = |listed: ListedImage| listed.names.into_iter().find(|its| normal(its) == normal(name));
        self.list(caller).await?.images.into_iter().find_map(named).ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, "this site has no image of that name")
                .remedy("give the name that `godwit load` printed")
        })
    }

    /// The room that an upload needs. One that is too large needs none.
    pub fn room_for(&self, length: Option<u64>, allowed: u64) -> Room {
        let size = Some(length.unwrap_or(0)).filter(|size| *size <= self.spool.limit.min(allowed));
        Room::free(size.map_or(0, |size| size * COPIES + RESERVE))
    }

    /// Receives an image of at most `room` bytes, which is what its tenant's disk limit leaves.
    pub async fn upload(
        &self,
        Upload { caller, name, length, body }: Upload,
        room: u64,
    ) -> Result<ImageView, ApiProblem> {
        let name = name.map(|name| checked_name(&caller, &name)).transpose()?;
        let spool = Spool { room, ..self.spool.clone() };
        spool.admit(length.unwrap_or(1), length.unwrap_or(0).saturating_mul(COPIES))?;
        let _turn = self.turns.try_acquire().map_err(|_| {
            ApiProblem::new(Kind::Unavailable, format!("this site is receiving {UPLOADS_MAX} uploads already"))
                .remedy("try again when one of them has ended")
        })?;
        let files = tempfile::tempdir_in(&self.spool.directory).map_err(|error| disk(&error))?;
        let (received, clean) = (files.path().join("received"), files.path().join("image.tar"));
        spool.receive(body.into_inner().unwrap_or_else(PoisonError::into_inner), &received).await?;
        let target = clean.clone();
        let checked = tokio::task::spawn_blocking(move || {
            let archive = spool.open(&received)?;
            let name = name.map_or_else(|| checked_name(&caller, first_name(&archive)?), Ok)?;
            let size = repack(&archive, &target, spool.limit.saturating_mul(INFLATION_MAX)).map_err(refused)?;
            fs::remove_file(&received).map_err(|error| disk(&error))?;
            spool.is_within_room(size).and_then(|()| spool.has_room(size)).map(|()| name)
        });
        let name = checked.await.map_err(|error| ApiProblem::failed(&error))??;
        let (image, names) = self.runtime.add_image(clean, Some(name)).await.map_err(engine)?;
        Ok(ImageView { image, names })
    }
}

impl Spool {
    /// Checks an archive's size so far, and the space that is still needed for it.
    fn admit(&self, size: u64, needed: u64) -> Result<(), ApiProblem> {
        if size > self.limit {
            return Err(Upload::too_large(self.limit));
        }
        self.is_within_room(size)?;
        self.has_room(needed)
    }

    fn is_within_room(&self, size: u64) -> Result<(), ApiProblem> {
        if size > self.room {
            return Err(over_limit(format!(
                "the image is larger than the {} MiB of disk that the tenant has left",
                self.room >> 20
            )));
        }
        Ok(())
    }

    fn has_room(&self, needed: u64) -> Result<(), ApiProblem> {
        let (free, needed) = ((self.free)(&self.directory).map_err(refused)?, needed.saturating_add(RESERVE));
        if free < needed {
            let text =
                format!("the image needs {} MiB of the site's disk, and {} MiB are free", needed >> 20, free >> 20);
            return Err(ApiProblem::new(Kind::Unavailable, text)
                .remedy("free space on the disk of the site's data directory, or upload to another site"));
        }
        Ok(())
    }

    async fn receive(&self, body: Body, path: &Path) -> Result<(), ApiProblem> {
        let mut file = tokio::fs::File::create(path).await.map_err(|error| disk(&error))?;
        let (mut chunks, mut size, mut checked) = (body.into_data_stream(), 0, 0);
        let broken = |kind, why: String| ApiProblem::new(kind, why).remedy("upload the archive again");
        let stalled = |_| broken(Kind::Timeout, format!("the upload sent nothing for {} s", scaled(STALL).as_secs()));
        while let Some(chunk) = tokio::time::timeout(scaled(STALL), chunks.next()).await.map_err(stalled)? {
            let chunk = chunk.map_err(|error| broken(Kind::Invalid, format!("the upload broke off: {error}")))?;
            size += chunk.len() as u64;
            if size > self.limit || size - checked >= CHECK_EVERY {
                self.admit(size, size)?;
                checked = size;
            }
            file.write_all(&chunk).await.map_err(|error| disk(&error))?;
        }
        file.flush().await.map_err(|error| disk(&error))
    }

    /// Opens an archive, after decompressing it in place if necessary. Blocks.
    fn open(&self, path: &Path) -> Result<Archive, ApiProblem> {
        let mut magic = Vec::new();
        File::open(path).and_then(|file| file.take(4).read_to_end(&mut magic)).map_err(|error| disk(&error))?;
        if matches!(magic[..], [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd]) {
            self.decompress(path)?;
        }
        let archive = Archive::open(path).map_err(refused)?;
        self.has_room(fs::metadata(path).map_err(|error| disk(&error))?.len())?;
        Ok(archive)
    }

    fn decompress(&self, path: &Path) -> Result<(), ApiProblem> {
        let mut packed = File::open(path).and_then(plain).map_err(|error| disk(&error))?;
        let mut file = fs::remove_file(path).and_then(|()| File::create(path)).map_err(|error| disk(&error))?;
        let mut size = 0;
        loop {
            match io::copy(&mut packed.by_ref().take(CHECK_EVERY), &mut file) {
                Ok(0) => return Ok(()),
                Ok(copied) => size += copied,
                Err(error) if error.kind() == io::ErrorKind::StorageFull => return Err(disk(&error)),
                Err(error) => return Err(not_an_image(&error.to_string())),
            }
            self.admit(size, size)?;
        }
    }
}

fn first_name(archive: &Archive) -> Result<&str, ApiProblem> {
    archive.names.first().map(String::as_str).ok_or_else(|| {
        ApiProblem::new(Kind::Invalid, "the archive gives its image no name").remedy("give it one, such as app:1")
    })
}

fn not_an_image(why: &str) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, format!("the upload is not an archive of one image: {why}"))
        .remedy("create it with `docker save NAME` or `skopeo copy docker://NAME docker-archive:FILE:NAME`")
}

fn refused(error: ErrorKind) -> ApiProblem {
    match error {
        ErrorKind::Archive { why, .. } => not_an_image(&why),
        other => ApiProblem::failed(&other),
    }
}

fn disk(error: &io::Error) -> ApiProblem {
    ApiProblem::new(Kind::Failed, format!("cannot store the upload: {error}"))
        .remedy("check the disk of the site's data directory")
}

#[cfg(test)]
mod tests;
