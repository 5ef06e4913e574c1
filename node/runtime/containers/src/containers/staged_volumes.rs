//! Keeps the volumes of a container that is removed before its takeover has brought it up, and so exists only as a checkpoint.
//!
//! The volumes are written to `staged/ID/SCOPE/NAME` in the state directory before the ledger retires the container, because the
//! checkpoint is deleted after that. They become kept volumes only when the container is removed from the engine.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_copy::scratch;
use godwit_protocol::ContainerId;

use super::Containers;
use super::kept_volumes::{KEPT, as_removed, each_volume, kept_name};
use super::volume_dirs::VolumeDirs;
use crate::disk::sync;
use crate::migration::saved::Unpacked;
use crate::tree_move::{delete_blocking, delete_tree, rename_synced};
use crate::{ErrorKind, State};

fn staged_dir(state: &Path, container: ContainerId) -> PathBuf {
    state.join("staged").join(container.to_string())
}

/// Stages those volumes of a store's checkpoint that outlive a container, and that no other of the present `members` names. Blocks.
pub fn stage_volumes(
    store: &Path,
    state: &Path,
    container: ContainerId,
    members: &[ContainerId],
) -> Result<(), ErrorKind> {
    let mut saved = Arc::new(Unpacked::open_group(store)?).members();
    saved.retain(|one| members.contains(&one.spec.deploy.container));
    let (own, others): (Vec<_>, Vec<_>) = saved.iter().partition(|one| one.spec.deploy.container == container);
    let Some(own) = own.first() else { return Ok(()) };
    let (deploy, staged) = (&as_removed(state, own.spec.deploy.clone()), staged_dir(state, container));
    let Some(scope) = deploy.volume_scope else { return Ok(()) };
    let partial = staged.with_extension("partial");
    let clear = |path: &Path| if path.exists() { godwit_os::disk::remove_tree(path) } else { Ok(()) };
    clear(&partial).map_err(ErrorKind::io("remove", &partial))?;
    let mut volumes = Vec::new();
    for at in own.mount_points() {
        let is_shared =
            |name: &String| others.iter().any(|one| one.spec.deploy.options.named_volumes.contains_key(name));
        let Some(name) = kept_name(deploy, &at).filter(|name| !is_shared(name)) else { continue };
        let path = partial.join(scope.to_string()).join(name);
        DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(ErrorKind::io("create", &path))?;
        volumes.push((at, path));
    }
    if volumes.is_empty() {
        return Ok(());
    }
    own.lay_out_volumes(&volumes).inspect_err(|_| drop(clear(&partial)))?;
    // An empty volume is kept only if it has a name.
    for (_, path) in volumes.iter().filter(|(at, _)| deploy.volume_named_at(at).is_none()) {
        drop(fs::remove_dir(path));
    }
    sync(std::slice::from_ref(&partial))?;
    staged.parent().into_iter().for_each(scratch::sweep);
    delete_blocking(&staged)?;
    rename_synced(&partial, &staged).map_err(ErrorKind::io("move", &partial))
}

fn entries(directory: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}

impl Containers {
    /// Keeps the staged volumes of a container that is being removed, unless it has come up since. Idempotent.
    pub(super) async fn settle_staged(&self, container: ContainerId, found: State) -> Result<(), ErrorKind> {
        let staged = staged_dir(&self.config.state, container);
        if !staged.exists() {
            return Ok(());
        }
        if matches!(found, State::Absent | State::Prepared) {
            for scope in entries(&staged).map_err(ErrorKind::io("read", &staged))? {
                let (from, to) = (staged.join(&scope), self.config.state.join(KEPT).join(&scope));
                let mut names = entries(&from).map_err(ErrorKind::io("read", &from))?;
                names.retain(|name| !scratch::is_scratch(&name.to_string_lossy()));
                let volumes =
                    names.iter().map(|name| VolumeDirs { own: from.join(name), kept: to.join(name), is_named: true });
                each_volume(container, volumes.collect(), VolumeDirs::keep).await?;
            }
        }
        delete_tree(&staged).await
    }
}
