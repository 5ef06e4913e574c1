use std::future::{pending, ready};
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use futures::FutureExt;
use godwit_checkpoint::inventory::Terms;
use godwit_chunks::PartKey;
use godwit_containers::traits::{ImageOps, StateOps};
use godwit_containers::{Answer, Description, ErrorKind, Filled, Frozen, Layered, Resumed, Spec, State};
use godwit_net::testing::{Site, TCP, pair, soon};
use godwit_protocol::Millis;
use godwit_protocol::container::Mode;
use godwit_protocol::handoff::Action;
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

use super::streams::Which;
use super::*;

const CONTAINER: ContainerId = ContainerId([1; 16]);
const OFFER: OfferId = OfferId([2; 32]);
const IMAGE: ImageId = ImageId([3; 32]);

/// The configuration of an image without layers.
const CONFIGURATION: &str = r#"{"rootfs":{"diff_ids":[]}}"#;

/// A mock engine on which most calls hang. `save_image` and `describe` notify `asked`, and `save_image` completes only once
/// `describe` has been called.
#[derive(Debug)]
struct Silent {
    asked: Arc<Notify>,
    writes: Notify,
    files: UnixStream,
}

macro_rules! silent {
        ($($name:ident($($argument:ty),*) -> $answer:ty;)*) => {$(
            fn $name(&self, $(_: $argument),*) -> Answer<'_, $answer> {
                Box::pin(pending())
            }
        )*};
    }

impl StateOps for Silent {
    fn state(&self, container: ContainerId) -> Answer<'_, State> {
        Box::pin(ready(Ok(if container == CONTAINER { State::Running } else { State::Prepared })))
    }
}

impl ImageOps for Silent {
    silent! {
        image_present(ImageId) -> bool;
        images() -> Vec<Layered>;
        load_image(ImageId, PathBuf) -> ();
        add_image(PathBuf, Option<String>) -> (ImageId, Vec<String>);
    }

    fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
        self.asked.notify_one();
        Box::pin(async move {
            self.writes.notified().await;
            std::fs::write(dir.join(image.to_string()), CONFIGURATION).unwrap();
            Ok(())
        })
    }
}

impl MigrationOps for Silent {
    silent! {
        prepare(ContainerId, PathBuf, PathBuf) -> Spec;
        send_precopy(ContainerId, Mode) -> UnixStream;
        receive_precopy(ContainerId, PathBuf) -> ();
        converge(ContainerId) -> Option<Millis>;
        note_source_lost(ContainerId) -> ();
        freeze(ContainerId, PathBuf) -> Frozen;
        pages(ContainerId) -> UnixStream;
        restore(ContainerId, PathBuf, PathBuf) -> ();
        resume(ContainerId, PathBuf, PathBuf) -> Resumed;
        await_postcopy(ContainerId, PathBuf, PathBuf) -> Filled;
        thaw(ContainerId) -> Resumed;
        discard(ContainerId, bool) -> ();
        release(ContainerId) -> ();
    }

    fn describe(&self, _: ContainerId, _: PathBuf) -> Answer<'_, Description> {
        self.writes.notify_one();
        self.asked.notify_one();
        Box::pin(ready(Err(godwit_containers::Error {
            operation: "describe",
            container: None,
            cause: ErrorKind::Absent,
        })))
    }

    fn files(&self, _: ContainerId) -> Answer<'_, UnixStream> {
        Box::pin(ready(Ok(self.files.try_clone().unwrap())))
    }
}

#[derive(Debug)]
struct Unguarded;

impl Guard for Unguarded {
    fn before<'a>(&'a self, _: &'a Task) -> BoxFuture<'a, Result<Permit, godwit_containers::Error>> {
        Box::pin(ready(Ok(Permit { is_granted: true, _lock: None })))
    }
}

fn order(action: Action, step: Step) -> Order {
    let (task, guard) = (Task { offer: OFFER, container: CONTAINER, action }, Arc::new(Unguarded));
    Order { task, step, members: vec![(CONTAINER, IMAGE)], is_group: false, guard }
}

/// Returns a site's `Tasks` over a [`Silent`] engine, the engine's `asked` signal, and the container's end of the file stream.
fn tasks_of(site: &Site, root: &Path) -> (Tasks, Arc<Notify>, UnixStream) {
    let (asked, (files, container)) = (Arc::new(Notify::new()), UnixStream::pair().unwrap());
    let runtime: Arc<dyn MigrationOps> = Arc::new(Silent { asked: Arc::clone(&asked), writes: Notify::new(), files });
    let images = Images::open(runtime.clone(), root.join("images")).unwrap();
    let dirs = HandoffDirs { disk: root.join("disk"), memory: root.join("memory") };
    let (server, net) = (godwit_chunks::Server::start(&site.net), site.net.clone());
    let (finished, advances) = (mpsc::unbounded_channel().0, mpsc::unbounded_channel().0);
    (Tasks::new(runtime, server, images, net, dirs, finished, advances), asked, container)
}

#[tokio::test]
async fn what_an_operator_wants_does_not_wait_for_the_image_of_a_handoff_that_is_over() {
    let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
    let (mut tasks, asked, _files) = tasks_of(&site, root.path());
    tasks.serve_image(CONTAINER, OFFER, IMAGE, SiteId([4; 32]));
    soon(asked.notified()).await;
    tasks.clean(CONTAINER, OFFER);
    let (stop, stopped) = oneshot::channel();
    tasks.start_other(CONTAINER, async move { stop.send(()).unwrap() });
    soon(stopped).await.unwrap();
}

#[tokio::test]
async fn a_restarted_target_releases_no_further_member_of_a_group_before_the_commit() {
    #[derive(Debug)]
    struct Forbidden;
    impl Guard for Forbidden {
        fn before<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Permit, godwit_containers::Error>> {
            panic!("{task:?} has begun")
        }
    }
    let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
    let (tasks, _, _files) = tasks_of(&site, root.path());
    let orders = [(); 2].map(|()| Order {
        members: vec![(CONTAINER, IMAGE), (ContainerId([5; 16]), IMAGE)],
        guard: Arc::new(Forbidden),
        ..order(Action::Resume, Step::Resume { is_returned: false, source: None })
    });
    assert!(!tasks.context.continue_resumed(&orders).await.unwrap());
}

#[tokio::test]
async fn the_next_target_does_not_wait_for_the_image_that_the_last_one_lacked_and_gets_what_became_of_it() {
    let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
    let (mut tasks, asked, _files) = tasks_of(&site, root.path());
    let ([last, next], image) = ([4, 5].map(|n| SiteId([n; 32])), ImageId(Sha256::digest(CONFIGURATION).into()));
    tasks.serve_image(CONTAINER, OFFER, image, last);
    soon(asked.notified()).await;
    let step = Step::Serve { target: next, mode: Mode::default(), terms: Terms::UNPATCHED, files: None };
    tasks.start(order(Action::Serve { target: next }, step));
    soon(asked.notified()).await;
    tasks.serve_image(CONTAINER, OFFER, image, next);
    let key = PartKey { offer: OFFER, part: Part::Image };
    soon(async {
        while !tasks.context.server.offers(&key, next) {
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert!(tasks.context.disk(OFFER, "image").join(image.to_string()).exists());
    assert!(asked.notified().now_or_never().is_none(), "the engine writes it once");
}

#[tokio::test]
async fn a_worker_goes_when_there_is_nothing_left_to_do_and_comes_back_for_the_next_task() {
    let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
    let (mut tasks, _asked, _files) = tasks_of(&site, root.path());
    let other = |n: u8| ContainerId([n; 16]);
    for n in 2..50 {
        tasks.clean(other(n), OFFER);
    }
    soon(async {
        while tasks.workers.len() > 1 {
            tokio::task::yield_now().await;
            tasks.start_other(CONTAINER, ready(()));
        }
    })
    .await;
    let (work, done) = oneshot::channel();
    tasks.start_other(other(2), async move { work.send(()).unwrap() });
    soon(done).await.unwrap();
}

#[tokio::test]
async fn a_target_gets_nothing_more_of_a_container_once_the_handoff_is_over() {
    let (root, (source, target)) = (tempfile::tempdir().unwrap(), pair(TCP).await);
    let (mut tasks, _asked, mut files) = tasks_of(&source, root.path());
    let (spec, socket) = (root.path().join("spec"), root.path().join("socket"));
    std::fs::create_dir(&spec).unwrap();
    std::fs::write(spec.join("spec.json"), "{}").unwrap();
    tasks.context.leaving.insert(OFFER, CONTAINER, Mode::default());
    tasks.context.publish(OFFER, Part::Spec, spec, target.net.site()).await.unwrap();

    // The target never closes its end of the stream.
    let (from, end) = (source.net.site(), CancellationToken::new());
    let _bridge = streams::Bridge::open(&target.net, OFFER, from, Which::Files, None, &socket, end).unwrap();
    let mut coming = tokio::net::UnixStream::connect(&socket).await.unwrap();
    files.write_all(b"x").unwrap();
    assert_eq!(soon(coming.read_u8()).await.unwrap(), b'x');
    tasks.clean(CONTAINER, OFFER);
    assert_eq!(soon(coming.read(&mut [0])).await.unwrap_or(0), 0);
}

#[tokio::test]
async fn a_restore_after_a_restart_can_ask_for_pages() {
    let source = Some(SiteId([4; 32]));
    for (action, step) in
        [(Action::Restore, Step::Restore { source }), (Action::Resume, Step::Resume { source, is_returned: false })]
    {
        let (root, site) = (tempfile::tempdir().unwrap(), Site::hidden(1));
        let (mut tasks, _asked, _files) = tasks_of(&site, root.path());
        tasks.start(order(action, step));
        soon(async {
            while UnixStream::connect(tasks.context.socket(OFFER)).is_err() {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }
}
