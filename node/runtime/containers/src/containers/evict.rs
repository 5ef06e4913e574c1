//! Ends the local copy of a container that was taken from this site, and sets its files aside in `evicted/` for the operator.
//!
//! Invariant: the container is killed, not asked to stop: it must do nothing more.
//! Invariant: a volume that members of a group share is set aside with the last of them.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use godwit_layer::Form;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind;

use super::Containers;
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::migration::dump;
use crate::migration::file_sync::SyncRoot;
use crate::migration::process::Init;
use crate::migration::saved::Unpacked;
use crate::tree_move::move_tree;
use crate::{Deploy, ErrorKind, State};

/// The directory of the files of evicted containers, in the runtime's state directory.
pub const EVICTED: &str = "evicted";

/// Held while a member of a group is evicted, so that one of them is the last.
static EVICTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

impl Containers {
    pub(super) async fn evict_found(&self, container: ContainerId) -> Result<Option<PathBuf>, ErrorKind> {
        self.close_update(container).await?;
        self.stop_precopy(container).await?;
        self.unready_sleeper(container).await?;
        // A container that the previous process has released looks prepared until this call.
        self.pending_start(container).await?;
        let (mut kept, found) = (None, self.find(container).await?);
        let is_member =
            found.as_ref().is_some_and(|it| it.spec().is_ok_and(|spec| spec.deploy.options.group.is_some()));
        let _turn = if is_member { Some(EVICTING.lock().await) } else { None };
        if let Some(mut found) = found.filter(|found| found.state != State::Prepared) {
            let mut upper = self.carried(container, found.clone())?.upper();
            self.kill(container, &found).await?;
            if upper.is_none() && found.spec()?.deploy.kind == Kind::Stateful {
                let locate = |is_mounted: bool| std::future::ready(Ok(found.upper().filter(|_| is_mounted)));
                upper = self.with_layer(container, locate).await?;
            }
            let deploy = found.spec()?.deploy;
            self.keep_ports(container).await?;
            self.forget_absent_members(&deploy).await?;
            found.volumes.retain(|(at, _)| !self.is_shared_volume(&deploy, at));
            let directory = directory_for(&self.config.state, &deploy);
            kept = set_aside(upper, &found.volumes, &directory).await?.then_some(directory);
        }
        self.discard_prepared(container, true).await.map(|()| kept)
    }

    pub(super) async fn kill(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        if let Some(init) = found.pid.and_then(|pid| Init::of(pid).ok()) {
            // A paused process of cgroup v1 dies only when it is thawed.
            init.kill();
            self.unpause(container).await?;
            let work_dir = self.work_dir(container);
            on_thread(move || dump::kill(&work_dir, init)).await?;
        }
        for _ in 0..600 {
            if self.find(container).await?.is_none_or(|found| found.state != State::Running) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(ErrorKind::StillRunning)
    }
}

/// Moves the trees that have content into a directory, and says whether there are any.
async fn set_aside(upper: Option<PathBuf>, volumes: &[(String, PathBuf)], directory: &Path) -> Result<bool, ErrorKind> {
    let volumes = volumes.iter().map(|(at, path)| (volume_name(at), path.clone()));
    let mut trees: Vec<_> = upper.map(|path| ("layer".to_owned(), path)).into_iter().chain(volumes).collect();
    trees.retain(|(_, path)| fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()));
    for (number, (name, path)) in trees.iter().enumerate() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(ErrorKind::io("create", directory))?;
        move_tree(path, &directory.join(format!("{number}-{name}"))).await?;
        fs::create_dir(path).map_err(ErrorKind::io("create", path))?;
    }
    Ok(!trees.is_empty())
}

/// Writes the files of a store's checkpoint into `evicted/` of a state directory, and returns their directory. Each follower
/// has a subdirectory. Blocks.
pub fn set_aside_checkpoint(store: &Path, state: &Path) -> Result<PathBuf, ErrorKind> {
    let checkpoint = Arc::new(Unpacked::open_group(store)?);
    let directory = directory_for(state, &checkpoint.spec.deploy);
    for follower in &checkpoint.members()[1..] {
        write_files(follower, &directory.join(follower.spec.deploy.container.to_string()))?;
    }
    write_files(&checkpoint, &directory).map(|()| directory)
}

fn write_files(checkpoint: &Unpacked, directory: &Path) -> Result<(), ErrorKind> {
    let volumes = checkpoint.info.volumes.iter().map(|at| (volume_name(at), Form::Plain));
    let mut roots = Vec::new();
    for (number, (name, form)) in [("layer".to_owned(), Form::Overlay)].into_iter().chain(volumes).enumerate() {
        let path = directory.join(format!("{number}-{name}"));
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(ErrorKind::io("create", &path))?;
        roots.push(SyncRoot { path, form });
    }
    checkpoint.lay_out(&roots, None)
}

fn directory_for(state: &Path, deploy: &Deploy) -> PathBuf {
    state.join(EVICTED).join(format!("{}.{}.{}", deploy.name, deploy.container.short(), now().0 / 1000))
}

/// The names of the containers whose files were set aside in a state directory within the last day.
pub fn recently_evicted(state: &Path) -> BTreeSet<String> {
    let name = |directory: &str| {
        let (rest, seconds) = directory.rsplit_once('.')?;
        let is_recent = (now().0 / 1000).abs_diff(seconds.parse().ok()?) < 24 * 3600;
        Some(rest.rsplit_once('.').filter(|_| is_recent)?.0.to_owned())
    };
    fs::read_dir(state.join(EVICTED))
        .into_iter()
        .flatten()
        .filter_map(|it| name(it.ok()?.file_name().to_str()?))
        .collect()
}

fn volume_name(mount_point: &str) -> String {
    format!("volume{}", mount_point.replace('/', "-")).chars().take(60).collect()
}

/// The tree of the volume at a mount point, in the directory of an evicted container.
pub fn evicted_volume(directory: &Path, mount_point: &str) -> Option<PathBuf> {
    let is_it = |name: &str| name.split_once('-').is_some_and(|(_, rest)| rest == volume_name(mount_point));
    let mut found =
        fs::read_dir(directory).ok()?.flatten().filter(|entry| entry.file_name().to_str().is_some_and(is_it));
    found.next().filter(|_| found.next().is_none()).map(|entry| entry.path())
}
