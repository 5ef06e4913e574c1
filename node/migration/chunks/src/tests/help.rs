//! Pulls of image layers from several sites at once.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use godwit_net::testing::{MESH, admit_each_other};
use godwit_protocol::LayerId;

use super::*;

/// A layer size above `WORTH_HELP`, so that helpers are asked.
const LARGE: usize = CHUNK as usize * 90 - 17;

/// A source, a target and a helper that know each other, and an image of two layers.
struct Three {
    source: Site,
    target: Site,
    helper: Site,
    dir: tempfile::TempDir,
    layers: Vec<LayerId>,
    manifest: Manifest,
}

impl Three {
    async fn set() -> Self {
        let start = |seed| Site::start(seed, MESH, TCP);
        let (source, target, helper) = (start(1).await, start(2).await, start(3).await);
        admit_each_other(&[&source, &target, &helper]);
        soon(async {
            while ![site(1), site(3)].iter().all(|other| target.net.is_connected(other)) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
        let dir = tempfile::tempdir().unwrap();
        let layers = vec![LayerId([1; 32]), LayerId([2; 32])];
        std::fs::create_dir(dir.path().join("from")).unwrap();
        for (layer, length) in layers.iter().zip([LARGE, 70_000]) {
            std::fs::write(dir.path().join("from").join(layer.to_string()), noise(layer.0[0], length)).unwrap();
        }
        let manifest = manifest_of(&dir.path().join("from")).await.unwrap();
        Self { source, target, helper, dir, layers, manifest }
    }

    fn source_dir(&self) -> PathBuf {
        self.dir.path().join("from")
    }

    /// An honest site's handler for chunk requests.
    fn chunk(&self) -> impl Fn(ChunkIndex) -> Option<Answer> + Clone + Send + Sync + 'static {
        let (from, manifest) = (self.source_dir(), self.manifest.clone());
        move |place| {
            let file = &manifest.files[place.file as usize];
            let offset = u64::from(place.chunk) * u64::from(CHUNK);
            let mut bytes = vec![0; usize::try_from((file.size.0 - offset).min(u64::from(CHUNK))).unwrap()];
            std::fs::File::open(from.join(file.path.as_str())).unwrap().read_exact_at(&mut bytes, offset).unwrap();
            Some(Answer::Chunk(place, bytes.into()))
        }
    }

    /// Runs a fake source that sends the true manifest, and answers chunk requests with `chunk`.
    async fn source_sends(&self, chunk: impl Fn(ChunkIndex) -> Option<Answer> + Clone + Send + Sync + 'static) {
        let manifest = encode(&self.manifest).unwrap();
        forged(&self.source, move |request| match request {
            Request::Chunk(place) => chunk(place),
            _ => Some(Answer::Manifest(manifest.clone().into())),
        })
        .await;
    }

    fn helper_lends(&self, dir: PathBuf) {
        let manifest = self.manifest.clone();
        Server::start(&self.helper.net).lend(Box::new(move |asked| {
            assert_eq!(asked.len(), 2);
            let lent = (dir.clone(), manifest.clone());
            Box::pin(async move { lent })
        }));
    }

    async fn pull(&self) -> Pulled {
        let pull = Pull::new(&self.target.net, site(1), KEY, &self.dir.path().join("into"));
        // Site 9 does not exist; an unreachable helper must not block the pull.
        let pull = pull.with_help(vec![site(9), site(3)], self.layers.clone());
        let pulled = soon(pull.run(|_| ())).await.unwrap();
        let arrived = manifest_of(&self.dir.path().join("into")).await.unwrap();
        assert_eq!(arrived, self.manifest);
        pulled
    }
}

#[tokio::test]
async fn a_helper_sends_everything_when_the_source_is_gone_after_its_manifest() {
    let three = Three::set().await;
    three.source_sends(|_| None).await;
    three.helper_lends(three.source_dir());
    assert!(three.pull().await.transferred >= three.manifest.bytes().0);
}

#[tokio::test]
async fn a_helper_that_sends_rubbish_is_left_and_the_source_sends_what_it_owed() {
    let three = Three::set().await;
    let spoilt = three.dir.path().join("spoilt");
    std::fs::create_dir(&spoilt).unwrap();
    for (layer, length) in three.layers.iter().zip([LARGE, 70_000]) {
        std::fs::write(spoilt.join(layer.to_string()), vec![7; length]).unwrap();
    }
    three.helper_lends(spoilt);
    // The source withholds its chunks until the target has detected a corrupt one from the helper.
    let (metrics, chunk) = (three.target.net.metrics().clone(), three.chunk());
    three.source_sends(move |place| (metrics.refused(Refusal::CorruptChunk) > 0).then(|| chunk(place)).flatten()).await;
    three.pull().await;
}

#[tokio::test]
async fn a_helper_that_falls_silent_holds_nothing_up() {
    let three = Three::set().await;
    let (manifest, asked) = (encode(&three.manifest).unwrap(), Arc::new(AtomicBool::new(false)));
    let silent = Arc::clone(&asked);
    three.helper.net.serve_transfers(Protocol::Pull, move |_, stream| {
        let (manifest, silent) = (manifest.clone(), Arc::clone(&silent));
        async move {
            let mut frames = Framed::new(stream, framing(ANSWER_MAX));
            frames.next().await.unwrap().unwrap();
            frames.send(Answer::Manifest(manifest.into()).encode()).await.unwrap();
            frames.next().await.unwrap().unwrap();
            silent.store(true, Ordering::Relaxed);
            std::future::pending().await
        }
    });
    let chunk = three.chunk();
    three.source_sends(move |place| asked.load(Ordering::Relaxed).then(|| chunk(place)).flatten()).await;
    three.pull().await;
}

#[tokio::test]
async fn files_that_are_not_wanted_do_not_travel() {
    let three = Three::set().await;
    let server = Server::start(&three.source.net);
    server.publish(KEY, &three.source_dir(), three.manifest.clone(), site(2)).unwrap();
    let (into, wanted) = (three.dir.path().join("into"), three.layers[1].to_string());
    let pull = Pull::new(&three.target.net, site(1), KEY, &into).only([wanted.clone()].into());
    let pulled = soon(pull.run(|_| ())).await.unwrap();
    assert_eq!((pulled.transferred, pulled.manifest.files.len()), (70_000, 1));
    let names: Vec<_> = std::fs::read_dir(&into).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, [wanted.as_str()]);
}
