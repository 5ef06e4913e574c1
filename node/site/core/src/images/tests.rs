//! Tests of uploads, against an engine that only records what it is given.

use std::io::Write;
use std::sync::Mutex;

use bytes::Bytes;
use flate2::write::GzEncoder;
use futures::stream;
use godwit_api::caller::UserRole;
use godwit_containers::{Answer, Layered, NamedImage};
use godwit_protocol::ImageId;

use super::*;

const LIMIT: u64 = 1 << 20;

#[derive(Debug, Default)]
struct Recorder(Mutex<Vec<NamedImage>>);

impl ImageOps for Recorder {
    fn image_present(&self, _: ImageId) -> Answer<'_, bool> {
        unreachable!()
    }

    fn images(&self) -> Answer<'_, Vec<Layered>> {
        unreachable!()
    }

    fn save_image(&self, _: ImageId, _: PathBuf) -> Answer<'_, ()> {
        unreachable!()
    }

    fn load_image(&self, _: ImageId, _: PathBuf) -> Answer<'_, ()> {
        unreachable!()
    }

    fn named_images(&self) -> Answer<'_, Vec<NamedImage>> {
        Box::pin(async { Ok(self.0.lock().unwrap().clone()) })
    }

    /// Applies the archive's own tags too, as Docker does.
    fn add_image(&self, archive: PathBuf, name: Option<String>) -> Answer<'_, (ImageId, Vec<String>)> {
        let archive = Archive::open(&archive).unwrap();
        let (image, names): (_, Vec<String>) = (archive.id(), archive.names.into_iter().chain(name).collect());
        self.0.lock().unwrap().push(NamedImage { image, names: names.clone(), size: None });
        Box::pin(async move { Ok((image, names)) })
    }
}

struct Site {
    root: tempfile::TempDir,
    images: NamedImages,
}

impl Site {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("uploads/left-by-a-crash")).unwrap();
        let mut images = NamedImages::open(Arc::new(Recorder::default()), root.path().join("uploads"), LIMIT).unwrap();
        images.spool.free = |_| Ok(u64::MAX);
        Self { root, images }
    }

    fn archive(&self, layer: &[u8]) -> Vec<u8> {
        let path = self.root.path().join("archive");
        saved(&path, layer);
        fs::read(path).unwrap()
    }

    async fn upload(&self, caller: Caller, length: Option<u64>, body: Body) -> Result<ImageView, ApiProblem> {
        let answer = self.images.upload(Upload { caller, name: None, length, body: Mutex::new(body) }, u64::MAX).await;
        assert_eq!(fs::read_dir(&self.images.spool.directory).unwrap().count(), 0, "files are left");
        answer
    }

    async fn refusal(&self, length: Option<u64>, body: Body) -> ApiProblem {
        let problem = self.upload(Caller::local(), length, body).await.unwrap_err();
        assert!(problem.remedy.is_some() && self.images.list(&Caller::local()).await.unwrap().images.is_empty());
        problem
    }
}

pub(super) fn tenant(name: &str) -> Caller {
    Caller { role: UserRole::Deployer, tenant: Some(name.to_owned()), ..Caller::local() }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn endless() -> Body {
    Body::from_stream(stream::repeat_with(|| Ok::<_, io::Error>(Bytes::from_static(&[0; 1 << 16]))))
}

fn unread() -> Body {
    Body::from_stream(stream::repeat_with(|| -> io::Result<Bytes> { panic!("the body is read") }))
}

#[tokio::test]
async fn tenants_that_upload_the_same_name_neither_replace_nor_see_each_others_images() {
    let site = Site::new();
    let shared = site.upload(Caller::local(), None, site.archive(b"shared").into()).await.unwrap();
    let acme = site.upload(tenant("acme"), None, gzip(&site.archive(b"acme's")).into()).await.unwrap();
    let other = site.upload(tenant("acme-2"), None, site.archive(b"other's").into()).await.unwrap();
    assert_eq!(shared.names, ["redis:7"]);
    assert_eq!(acme.names, ["tenants.invalid/acme/redis:7"]);
    assert!(acme.names != other.names && acme.names != shared.names);
    let listed = site.images.list(&tenant("acme")).await.unwrap().images;
    assert_eq!(listed, [ListedImage { image: acme.image, names: acme.names, size_bytes: None }]);
    assert_eq!(site.images.list(&Caller::local()).await.unwrap().images.len(), 3);
}

#[tokio::test]
async fn the_limit_holds_by_the_declared_length_while_streaming_and_after_decompression() {
    let site = Site::new();
    assert_eq!(site.refusal(Some(LIMIT + 1), unread()).await.kind, Kind::TooLarge);
    assert_eq!(site.refusal(None, endless()).await.kind, Kind::TooLarge);
    assert_eq!(site.refusal(None, gzip(&vec![0; 2 << 20]).into()).await.kind, Kind::TooLarge);
}

#[tokio::test]
async fn a_disk_without_room_refuses_an_upload_at_once_or_while_it_streams() {
    let mut site = Site::new();
    site.images.spool = Spool { limit: 1 << 40, free: |_| Ok(RESERVE + CHECK_EVERY - 1), ..site.images.spool.clone() };
    for (length, body) in [(Some(CHECK_EVERY), unread()), (None, endless())] {
        let problem = site.refusal(length, body).await;
        assert!(problem.kind == Kind::Unavailable && problem.error.contains("MiB are free"), "{problem}");
    }
}

#[tokio::test]
async fn an_upload_that_breaks_off_or_is_no_image_is_refused_with_the_reason() {
    let site = Site::new();
    let archive = site.archive(b"layer");
    let broken = stream::iter([Ok(archive.clone()), Err(io::Error::other("connection reset"))]);
    assert!(site.refusal(None, Body::from_stream(broken)).await.error.contains("broke off"));
    for bytes in [Vec::new(), b"a holiday photo".to_vec(), archive[..1500].to_vec(), gzip(&archive)[..60].to_vec()] {
        let problem = site.refusal(None, bytes.into()).await;
        assert!(problem.error.contains("not an archive of one image"), "{problem}");
    }
}

/// Writes an archive of `redis:7`, whose configuration lists its layer twice.
fn saved(path: &Path, layer: &[u8]) {
    let digest = format!("sha256:{}", data_encoding::HEXLOWER.encode(&<sha2::Sha256 as sha2::Digest>::digest(layer)));
    let config = serde_json::json!({ "rootfs": { "diff_ids": [digest, digest] } }).to_string();
    let manifest = br#"[{"Config":"c","RepoTags":["redis:7","other:1"],"Layers":["l","l"]}]"#;
    let mut archive = tar::Builder::new(File::create(path).unwrap());
    for (name, content) in [("c", config.as_bytes()), ("l", layer), ("manifest.json", manifest)] {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, name, content).unwrap();
    }
}
