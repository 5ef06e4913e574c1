//! Keeps the named volumes of a removed container, and gives them to the next container that names them.
//!
//! While its container exists, a named volume is one of the container's volumes, and moves with it. Afterwards it lies in
//! `volumes/SCOPE/NAME` of the site at which the container was removed.
//!
//! Invariant: only [`Containers::remove_kept`] deletes a volume that has content.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use godwit_checkpoint::inventory::Obstacle;
use godwit_oci::remount::CONTENT;
use godwit_protocol::container::{Kind, LOSES_VOLUME};
use godwit_protocol::{ContainerId, Hash};
use tokio::sync::Mutex;

use super::Containers;
use crate::clock::now;
use crate::runtime::blocking::on_thread;
use crate::runtime::disk::{free_bytes, sync, tree_size};
use crate::runtime::engine::{Container, Engine};
use crate::runtime::{Deploy, ErrorKind, State};

/// Held while a member with named volumes is removed. Two at once would each leave a shared volume to the other.
static LEAVING: Mutex<()> = Mutex::const_new(());

/// The directory of all kept volumes, in the runtime's state directory.
pub(super) const KEPT: &str = "volumes";

/// The directory of a scope's kept volumes.
pub(crate) fn kept_volumes_dir(state: &Path, scope: Hash) -> PathBuf {
    state.join(KEPT).join(scope.to_string())
}

/// The name under which the volume at a mount point outlives its container, if it does.
pub(crate) fn kept_name(deploy: &Deploy, at: &str) -> Option<String> {
    let derived = |prefix| format!("{prefix}.{}", Hash::of_parts("godwit/volume", &[at.as_bytes()]).short());
    deploy.volume_named_at(at).cloned().or_else(|| deploy.options.volume_prefix.as_ref().map(derived))
}

/// The obstacle of a stateless container that has a volume which outlives it. It would start with an empty one at the target, and
/// the source would delete the data. No move is forced past this. `mounted` is the engine's list, which has the image's volumes.
pub(super) fn lost_volume(deploy: &Deploy, mounted: &[(String, PathBuf)]) -> Option<Obstacle> {
    if deploy.kind != Kind::Stateless {
        return None;
    }
    let mut paths = deploy.volumes.iter().chain(mounted.iter().map(|(at, _)| at));
    let unnamed = || paths.find(|at| kept_name(deploy, at).is_some()).map(|at| format!("at {at}"));
    let volume = deploy.options.named_volumes.keys().next().cloned().or_else(unnamed)?;
    Some(Obstacle::of_container(
        format!("{LOSES_VOLUME} {volume}"),
        "deploy it again as stateful, which keeps the data",
    ))
}

/// Refuses to move a container that has a [`lost_volume`].
pub(super) fn refuse_lost_volume(deploy: &Deploy, mounted: &[(String, PathBuf)]) -> Result<(), ErrorKind> {
    lost_volume(deploy, mounted).map_or(Ok(()), |obstacle| Err(obstacle.into()))
}

/// Moves one scope's kept volumes into another's. A volume whose name is taken there gets the present time as a suffix.
pub(crate) fn merge_kept_volumes(state: &Path, from: Hash, to: Hash) -> Result<(), ErrorKind> {
    let (entries, to) = (fs::read_dir(kept_volumes_dir(state, from)), kept_volumes_dir(state, to));
    // A name with `~` is a copy in progress.
    for entry in
        entries.into_iter().flatten().flatten().filter(|entry| !entry.file_name().to_string_lossy().ends_with('~'))
    {
        let kept = to.join(entry.file_name());
        let kept = if kept.exists() { format!("{}.{}", kept.display(), now().0).into() } else { kept };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&to);
        match created.and_then(|()| fs::rename(entry.path(), kept)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            moved => moved.map_err(ErrorKind::io("move", &entry.path()))?,
        }
    }
    Ok(())
}

impl<E: Engine> Containers<E> {
    fn kept_dir(&self, scope: Hash) -> PathBuf {
        kept_volumes_dir(&self.config.state, scope)
    }

    /// Each volume that outlives a container: its directory in the engine, and the one in which it is kept.
    pub(super) fn lasting(&self, found: &Container, deploy: &Deploy) -> Vec<(PathBuf, PathBuf)> {
        let kept = |(at, directory): &(String, PathBuf)| {
            Some((directory.clone(), self.kept_dir(deploy.volume_scope?).join(kept_name(deploy, at)?)))
        };
        // The first member that names a volume adopts it, and the last keeps it.
        found.volumes.iter().filter(|(at, _)| !self.is_shared_volume(deploy, at)).filter_map(kept).collect()
    }

    /// Puts kept volumes in the place of those of a container that has not started.
    pub(super) async fn adopt_volumes(&self, found: &Container, deploy: &Deploy) -> Result<(), ErrorKind> {
        for (directory, kept) in self.lasting(found, deploy).into_iter().filter(|(_, kept)| kept.exists()) {
            crate::runtime::disk::remove_tree(&directory).await.map_err(ErrorKind::io("empty", &directory))?;
            rename(&kept, &directory).await?;
        }
        check_claims_present(found, deploy)?;
        self.enclose(deploy.container, &found.id).await
    }

    /// Removes a container, after keeping the volumes that `found` lists.
    pub(super) async fn remove_keeping(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let options = found.spec().map(|spec| spec.deploy.options).ok();
        let may_share = options.is_some_and(|options| options.group.is_some() && !options.named_volumes.is_empty());
        let _turn = if may_share { Some(LEAVING.lock().await) } else { None };
        self.unpause(container).await?;
        self.keep_volumes(found).await?;
        self.settle_staged(container, found.state).await?;
        self.remove_found(container).await
    }

    pub(super) async fn salvage_found(&self, container: ContainerId) -> Result<(), ErrorKind> {
        // A restore from a backup or a checkpoint has adopted nothing.
        let found = if self.pending_start(container).await?.is_some() { None } else { self.find(container).await? };
        let Some(mut found) = found else { return self.settle_staged(container, State::Absent).await };
        let deploy = found.spec().ok().map(|spec| spec.deploy);
        let Some(deploy) = deploy.filter(|deploy| deploy.volume_scope.is_some()) else { return Ok(()) };
        self.forget_absent_members(&deploy).await?;
        if found.state == State::Prepared {
            // The image's files must not displace a volume that it had yet to adopt.
            let lasting = self.lasting(&found, &deploy);
            found.volumes.retain(|(_, own)| !lasting.iter().any(|(directory, kept)| directory == own && kept.exists()));
        }
        self.remove_keeping(container, &found).await
    }

    /// Stops a container that is about to be removed, and keeps its volumes. Idempotent.
    pub(super) async fn keep_volumes(&self, found: &Container) -> Result<(), ErrorKind> {
        let lasting = found.spec().map(|spec| self.lasting(found, &spec.deploy)).unwrap_or_default();
        if !lasting.is_empty() && found.state == State::Running {
            self.engine.stop(&found.with_short_stop()?).await?;
        }
        for (directory, kept) in lasting {
            if keep_if_filled(&directory, &kept).await? {
                fs::create_dir(&directory).map_err(ErrorKind::io("create", &directory))?;
            }
        }
        Ok(())
    }

    pub(super) async fn list_kept(&self, scope: Hash) -> Result<Vec<String>, ErrorKind> {
        let entries = fs::read_dir(self.kept_dir(scope)).into_iter().flatten().flatten();
        Ok(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    pub(super) async fn remove_kept(&self, scope: Hash, name: String) -> Result<(), ErrorKind> {
        let is_kept = self.list_kept(scope).await?.contains(&name);
        let path = self.kept_dir(scope).join(name);
        on_thread(move || {
            if is_kept { godwit_disk::remove_tree(&path).map_err(ErrorKind::io("remove", &path)) } else { Ok(()) }
        })
        .await
    }
}

/// Refuses a new container that would start without the data of a claim.
fn check_claims_present(found: &Container, deploy: &Deploy) -> Result<(), ErrorKind> {
    for (claim, volume) in deploy.options.pod_member.iter().flat_map(|member| &member.claims) {
        let own = found.volumes.iter().find(|(at, _)| deploy.volume_named_at(at) == Some(volume));
        if !own.is_some_and(|(_, directory)| directory.join(CONTENT).is_dir()) {
            let why = format!("the data of the claim {claim}, the volume `{volume}`, is not at this site");
            return Err(godwit_kube::Error::Refused(why).into());
        }
    }
    Ok(())
}

/// Moves a volume to the directory in which it is kept, unless it is empty. Returns whether it has moved.
pub(super) async fn keep_if_filled(volume: &Path, kept: &Path) -> Result<bool, ErrorKind> {
    if !fs::read_dir(volume).is_ok_and(|mut entries| entries.next().is_some()) {
        return Ok(false);
    }
    make_room(kept).map_err(ErrorKind::io("make room for", kept))?;
    rename(volume, kept).await.map(|()| true)
}

/// An older volume of the same name gets the present time as a suffix.
fn make_room(kept: &Path) -> io::Result<()> {
    kept.parent().map_or(Ok(()), |scope| DirBuilder::new().recursive(true).mode(0o700).create(scope))?;
    if !kept.exists() {
        return Ok(());
    }
    let renamed = format!("{}.{}", kept.display(), now().0);
    tracing::warn!(%renamed, "a kept volume is renamed, because a removed container leaves another of its name");
    fs::rename(kept, renamed)
}

/// Moves a tree. Between mounts it is copied with all attributes: the original goes last, and a failure leaves no partial copy.
pub(super) async fn rename(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    let (from, to) = (from.to_owned(), to.to_owned());
    on_thread(move || match fs::rename(&from, &to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            let partial = PathBuf::from(format!("{}~", to.display()));
            drop(godwit_disk::remove_tree(&partial));
            copy(&from, &partial).inspect_err(|_| drop(godwit_disk::remove_tree(&partial)))?;
            fs::rename(&partial, &to).map_err(ErrorKind::io("move", &partial))?;
            sync(&[to])?;
            godwit_disk::remove_tree(&from).map_err(ErrorKind::io("remove", &from))
        }
        renamed => renamed.map_err(ErrorKind::io("move", &from)),
    })
    .await
}

pub(super) fn copy(from: &Path, to: &Path) -> Result<(), ErrorKind> {
    let disk = to.parent().unwrap_or(to);
    let (needed, free) = (tree_size(from), free_bytes(disk)?);
    if free < needed {
        return Err(ErrorKind::DiskFull { path: disk.to_owned(), needed, free });
    }
    let failed = |reason: String| ErrorKind::Program { program: "cp", reason };
    let output = Command::new("cp").args(["--archive", "-T"]).args([from, to]).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::containers::testing::{Idle, containers};
    use crate::runtime::spec::tests::spec;

    /// A running stateless container with a volume at `/d`.
    fn stateless(root: &Path, adjust: fn(&mut Deploy)) -> Containers<Idle> {
        let (mut site, mut spec) = (containers(root, State::Running), spec());
        (spec.deploy.kind, spec.deploy.volumes) = (Kind::Stateless, Vec::new());
        adjust(&mut spec.deploy);
        let found = &mut site.engine.found;
        (found.spec, found.pid) = (Some(spec.to_json().unwrap()), Some(std::process::id()));
        found.volumes.push(("/d".into(), root.join("d")));
        site
    }

    #[tokio::test]
    async fn a_stateless_container_with_a_lasting_volume_is_refused_before_it_stops() {
        let named: fn(&mut Deploy) = |deploy| deploy.options.named_volumes = [("data".into(), "/d".into())].into();
        let of_service: fn(&mut Deploy) = |deploy| deploy.options.volume_prefix = Some("shop-db".into());
        for (adjust, volume) in [(named, "its volume data:"), (of_service, "its volume at /d:")] {
            let (root, container) = (tempfile::tempdir().unwrap(), spec().deploy.container);
            let site = stateless(root.path(), adjust);
            let checked = site.check_with_group(container, false).await.unwrap().obstacles[0].to_string();
            assert!(checked.contains(volume) && checked.contains("as stateful"), "{checked}");
            let described = site.describe_into(container, root.path().join("spec")).await.unwrap_err();
            let frozen = site.freeze_into(container, root.path().join("frozen")).await.unwrap_err();
            assert_eq!([described.to_string(), frozen.to_string()], [checked.clone(), checked]);
            assert!(!site.is_frozen(container));
        }
    }

    #[tokio::test]
    async fn a_stateless_container_may_leave_a_volume_that_its_removal_would_delete() {
        let root = tempfile::tempdir().unwrap();
        let checked = stateless(root.path(), |_| ()).check_with_group(spec().deploy.container, false).await;
        assert_eq!(checked.unwrap().obstacles, []);
    }

    #[tokio::test]
    async fn an_empty_claim_is_adopted_and_a_missing_one_is_refused() {
        let (root, mut deploy) = (tempfile::tempdir().unwrap(), spec().deploy);
        let (site, own) = (containers(root.path(), State::Prepared), root.path().join("own"));
        (deploy.volume_scope, deploy.options.pod_member) = (Some(Hash::ZERO), Some(Box::default()));
        deploy.options.add_claim("data", "pvc+a.1");
        let mut found = site.engine.found.clone();
        found.volumes.push((deploy.options.named_volumes["pvc+a.1"].clone(), own.clone()));
        fs::create_dir(&own).unwrap();
        assert!(site.adopt_volumes(&found, &deploy).await.unwrap_err().to_string().contains("the claim data"));
        fs::create_dir_all(site.kept_dir(Hash::ZERO).join("pvc+a.1").join(CONTENT)).unwrap();
        site.adopt_volumes(&found, &deploy).await.unwrap();
        assert!(own.join(CONTENT).is_dir());
    }
}
