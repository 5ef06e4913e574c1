//! Keeps the named volumes of a removed container, and gives them to the next container that names them.
//!
//! While its container exists, a named volume is one of the container's volumes, and moves with it. Afterwards it lies in
//! `volumes/SCOPE/NAME` of the site at which the container was removed.
//!
//! A volume without a name is kept under the container's prefix, or else under one that its [removal](keep_unnamed_volumes) gives it.
//!
//! Invariant: only [`Containers::remove_kept`] deletes a volume that has content.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use godwit_copy::scratch;
use godwit_copy::volume::aside_name;
use godwit_oci::member::SHM;
use godwit_options::volume::{CONTENT, unnamed_volume};
use godwit_protocol::{ContainerId, Hash};
use tokio::sync::Mutex;

use super::Containers;
use super::volume_dirs::VolumeDirs;
use crate::blocking::on_thread;
use crate::engine::Container;
use crate::tree_move::{delete_tree, rename_synced, sync_name};
use crate::{Deploy, ErrorKind, Spec, State};

/// Held while a member with named volumes is removed. Two at once would each leave a shared volume to the other.
static LEAVING: Mutex<()> = Mutex::const_new(());

/// Held by the thread that moves a container's volumes, which outlives a cancelled deployment. The id's first byte selects one.
static MOVING: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];

/// The directory of all kept volumes, in the runtime's state directory.
pub const KEPT: &str = "volumes";

/// The directory of the empty files `ID.SCOPE`, which say where a container's volumes without a name go at its removal.
const REMOVED: &str = "removed";

/// The directory of a scope's kept volumes.
pub fn kept_volumes_dir(state: &Path, scope: Hash) -> PathBuf {
    state.join(KEPT).join(scope.to_string())
}

/// Has the coming removal of a container keep its volumes without a name in this scope, also after a crash. Blocks.
pub fn keep_unnamed_volumes(state: &Path, container: ContainerId, scope: Hash) -> io::Result<()> {
    let note = state.join(REMOVED).join(format!("{container}.{scope}"));
    fs::create_dir_all(state.join(REMOVED)).and_then(|()| fs::File::create(&note)).and_then(|_| sync_name(&note))
}

/// The file and the scope that [`keep_unnamed_volumes`] has noted for a container.
fn removal_note(state: &Path, container: ContainerId) -> Option<(PathBuf, Hash)> {
    let (notes, start) = (fs::read_dir(state.join(REMOVED)).ok()?, format!("{container}."));
    notes.flatten().find_map(|note| Some((note.path(), note.file_name().to_str()?.strip_prefix(&start)?.parse().ok()?)))
}

/// Follows the removal of a container from this site.
pub(super) fn forget_removal(state: &Path, container: ContainerId) {
    removal_note(state, container).into_iter().for_each(|(note, _)| drop(fs::remove_file(note)));
}

/// A deployment whose volumes all outlive its container, in `scope` unless it has one.
pub(super) fn with_lasting_volumes(mut deploy: Deploy, scope: Hash) -> Deploy {
    deploy.volume_scope.get_or_insert(scope);
    deploy.options.volume_prefix = Some(deploy.options.unnamed_prefix(&deploy.name, deploy.container));
    deploy
}

/// A deployment as its container's removal sees it. Volumes without a name end with a Pod, as Kubernetes ends an `emptyDir`.
pub(super) fn as_removed(state: &Path, deploy: Deploy) -> Deploy {
    match removal_note(state, deploy.container) {
        Some((_, scope)) if deploy.options.pod.is_none() => with_lasting_volumes(deploy, scope),
        _ => deploy,
    }
}

/// Deletes the partial trees that a crash has left among the kept volumes. Blocks.
pub fn sweep_kept_volumes(state: &Path) {
    // Ahead of time, because a removal must work on a full disk.
    drop(fs::create_dir(state.join(REMOVED)));
    fs::read_dir(state.join(KEPT)).into_iter().flatten().flatten().for_each(|scope| scratch::sweep(&scope.path()));
}

/// The name under which the volume at a mount point outlives its container, if it does.
pub fn kept_name(deploy: &Deploy, at: &str) -> Option<String> {
    deploy.volume_named_at(at).cloned().or_else(|| Some(unnamed_volume(deploy.options.volume_prefix.as_ref()?, at)))
}

/// Whether the volume at a mount point outlives a removal, and so stays with a stateless container too.
pub(super) fn is_lasting(deploy: &Deploy, at: &str) -> bool {
    kept_name(deploy, at).is_some() || deploy.options.pod.is_none() && at != SHM
}

/// Moves one scope's kept volumes into another's. A volume whose name is taken there gets the present time as a suffix.
pub fn merge_kept_volumes(state: &Path, from: Hash, to: Hash) -> Result<(), ErrorKind> {
    let (entries, to) = (fs::read_dir(kept_volumes_dir(state, from)), kept_volumes_dir(state, to));
    for entry in entries
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| !scratch::is_scratch(&entry.file_name().to_string_lossy()))
    {
        let kept = to.join(entry.file_name());
        let kept = if kept.exists() { to.join(aside_name(&entry.file_name().to_string_lossy())) } else { kept };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&to);
        match created.and_then(|()| rename_synced(&entry.path(), &kept)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            moved => moved.map_err(ErrorKind::io("move", &entry.path()))?,
        }
    }
    Ok(())
}

impl Containers {
    pub(super) fn kept_dir(&self, scope: Hash) -> PathBuf {
        kept_volumes_dir(&self.config.state, scope)
    }

    /// Each volume that outlives a container.
    pub(super) fn lasting(&self, found: &Container, deploy: &Deploy) -> Vec<VolumeDirs> {
        let kept = |(at, own): &(String, PathBuf)| {
            let kept = self.kept_dir(deploy.volume_scope?).join(kept_name(deploy, at)?);
            Some(VolumeDirs { own: own.clone(), kept, is_named: deploy.volume_named_at(at).is_some() })
        };
        // The first member that names a volume adopts it, and the last keeps it.
        found.volumes.iter().filter(|(at, _)| !self.is_shared_volume(deploy, at)).filter_map(kept).collect()
    }

    /// Puts kept volumes in the place of those of a container that has not started.
    pub(super) async fn adopt_volumes(&self, found: &Container, deploy: &Deploy) -> Result<(), ErrorKind> {
        let adopt = |volume: &VolumeDirs| volume.make_way().and_then(|()| volume.adopt());
        each_volume(deploy.container, self.lasting(found, deploy), adopt).await?;
        check_claims_present(found, deploy)?;
        self.enclose(deploy.container, &found.id).await
    }

    /// Removes a container, after keeping the volumes that `found` lists.
    pub(super) async fn remove_keeping(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let removed = |spec: Spec| Spec { deploy: as_removed(&self.config.state, spec.deploy), ..spec }.to_json();
        let found = &Container { spec: found.spec().ok().map(removed).transpose()?, ..found.clone() };
        let options = found.spec().map(|spec| spec.deploy.options).ok();
        let may_share = options.is_some_and(|options| options.group.is_some() && !options.named_volumes.is_empty());
        let _turn = if may_share { Some(LEAVING.lock().await) } else { None };
        self.unpause(container).await?;
        match found.spec() {
            // The image's files must not displace a volume that it had yet to adopt.
            Ok(spec) if found.state == State::Prepared => {
                let keep = |volume: &VolumeDirs| if volume.kept.exists() { Ok(()) } else { volume.keep() };
                each_volume(container, self.lasting(found, &spec.deploy), keep).await?;
            }
            _ => self.keep_volumes(found).await?,
        }
        self.settle_staged(container, found.state).await?;
        self.remove_found(container).await
    }

    pub(super) async fn salvage_found(&self, container: ContainerId) -> Result<(), ErrorKind> {
        self.unready_sleeper(container).await?;
        // A restore from a backup or a checkpoint has adopted nothing.
        let found = if self.pending_start(container).await?.is_some() { None } else { self.find(container).await? };
        let Some(found) = found else { return self.settle_staged(container, State::Absent).await };
        let deploy = found.spec().ok().map(|spec| as_removed(&self.config.state, spec.deploy));
        let Some(deploy) = deploy.filter(|deploy| deploy.volume_scope.is_some()) else { return Ok(()) };
        self.forget_absent_members(&deploy).await?;
        self.remove_keeping(container, &found).await
    }

    /// Stops a container that is about to be removed, and keeps its volumes. Idempotent.
    pub(super) async fn keep_volumes(&self, found: &Container) -> Result<(), ErrorKind> {
        let Ok(spec) = found.spec() else { return Ok(()) };
        let lasting = self.lasting(found, &spec.deploy);
        if !lasting.is_empty() && found.state == State::Running {
            self.engine.stop(&found.with_short_stop()?).await?;
        }
        each_volume(spec.deploy.container, lasting, VolumeDirs::keep).await
    }

    pub(super) async fn list_kept(&self, scope: Hash) -> Result<Vec<String>, ErrorKind> {
        let entries = fs::read_dir(self.kept_dir(scope)).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names.filter(|name| !scratch::is_scratch(name)).collect())
    }

    pub(super) async fn remove_kept(&self, scope: Hash, name: String) -> Result<(), ErrorKind> {
        let is_kept = self.list_kept(scope).await?.contains(&name);
        if is_kept { delete_tree(&self.kept_dir(scope).join(name)).await } else { Ok(()) }
    }
}

/// Takes a blocking step for each of a container's volumes, after its earlier steps have ended.
pub(super) async fn each_volume(
    container: ContainerId,
    volumes: Vec<VolumeDirs>,
    step: fn(&VolumeDirs) -> Result<(), ErrorKind>,
) -> Result<(), ErrorKind> {
    if volumes.is_empty() {
        return Ok(());
    }
    let turn = MOVING[usize::from(container.0[0])].lock().await;
    on_thread(move || {
        let _turn = turn;
        volumes.iter().try_for_each(step)
    })
    .await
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn an_empty_claim_is_adopted_and_a_missing_one_is_refused() {
        let (root, mut deploy) = (tempfile::tempdir().unwrap(), spec().deploy);
        let (site, own) = (containers(root.path(), State::Prepared), root.path().join("own"));
        (deploy.volume_scope, deploy.options.pod_member) = (Some(Hash::ZERO), Some(Box::default()));
        deploy.options.add_claim("data", "pvc+a.1");
        let mut found = site.idle().found.clone();
        found.volumes.push((deploy.options.named_volumes["pvc+a.1"].clone(), own.clone()));
        fs::create_dir(&own).unwrap();
        assert!(site.adopt_volumes(&found, &deploy).await.unwrap_err().to_string().contains("the claim data"));
        fs::create_dir_all(site.kept_dir(Hash::ZERO).join("pvc+a.1").join(CONTENT)).unwrap();
        site.adopt_volumes(&found, &deploy).await.unwrap();
        assert!(own.join(CONTENT).is_dir());
    }
}
