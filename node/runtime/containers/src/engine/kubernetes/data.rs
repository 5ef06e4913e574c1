//! Gives a stand-in's container the variables and files that have travelled with it, by way of its ticket.
//!
//! The files are plain ones, without the kubelet's links into a directory that is named after the time. So one that is held open has
//! the same path at every site.
//!
//! Invariant: containers see these files read-only, and none is a link, so no path below their directory leads out of it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use godwit_kube::{MobilePod, PodPlan, Template};
use godwit_oci::pod::{ProcessChanges, Ticket};
use godwit_options::PodOptions;
use godwit_options::pod_data::{DataFile, DataMount, PodData};

use super::Kubernetes;
use crate::blocking::on_thread;
use crate::engine::runc::bundle;
use crate::{ErrorKind, Spec};

/// The directory of all mounts, among the container's configuration files.
const DIRECTORY: &str = "pod-data";

fn data_of(spec: &Spec) -> Option<&PodData> {
    spec.deploy.options.pod_member.as_ref()?.data.as_ref()
}

/// The template of a worker Pod in any cluster.
pub(super) fn without_data(mut template: Template, spec: &Spec) -> Template {
    if data_of(spec).is_some() {
        template.remove_data();
    }
    template
}

/// Gives a worker Pod in its home cluster the stand-in's account.
pub(super) fn with_account(mut plan: PodPlan, spec: &Spec, owner: Option<&MobilePod>) -> PodPlan {
    let is_home = |pod: &&PodOptions| owner.is_some_and(|owner| owner.guest().is_none() && owner.uid() == pod.uid);
    let pod = spec.deploy.options.pod.as_ref().filter(is_home).filter(|_| data_of(spec).is_some());
    if let Some(whole) = pod.and_then(|pod| Template::parse(&pod.template).ok()) {
        plan.template.restore_account(&whole);
    }
    plan
}

impl Kubernetes {
    /// Writes the files of a container that does not run, and adds them to the ticket of its next worker Pod. Returns its variables
    /// and arguments.
    pub(super) async fn add_data(
        &self,
        ticket: &mut Ticket,
        spec: &Spec,
        worker: &PodPlan,
    ) -> Result<ProcessChanges, ErrorKind> {
        let mut process = ProcessChanges::default();
        let Some(mut data) = data_of(spec).cloned() else { return Ok(process) };
        let refused = godwit_kube::Error::Refused;
        process.env = data.environment(spec.deploy.address.0, self.settings.address).map_err(refused)?;
        process.last_args = worker.template.arguments(&process.env).map_err(refused)?;

        // At home these include the volumes with a token.
        let others = worker.template.mount_points();
        data.mounts.retain(|at, _| !others.contains(at));
        let mut mount_points: Vec<_> = others.into_iter().map(|at| (PathBuf::from(at), false)).collect();
        for mount in &ticket.mounts {
            let is_file = mount.source().as_ref().is_some_and(|from| from.is_file());
            mount_points.insert(0, (mount.destination().clone(), is_file));
        }
        let directory = self.store.config.files_dir(spec.deploy.container).join(DIRECTORY);
        let written = move || write(&directory, &data, mount_points).map_err(ErrorKind::io("write into", &directory));
        for (from, at) in on_thread(written).await? {
            // The image may declare a volume at the same path.
            ticket.mounts.retain(|other| *other.destination() != at);
            ticket.mounts.push(bundle::bind(from, at, &["rbind", "ro", "rprivate"]));
        }
        Ok(process)
    }
}

/// Writes each mount, and returns its paths here and in the container. `mount_points` are those of the container's other mounts,
/// each with whether it is a file: runc cannot make one inside a read-only mount.
fn write(
    directory: &Path,
    data: &PodData,
    mut mount_points: Vec<(PathBuf, bool)>,
) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    if directory.exists() {
        godwit_os::disk::remove_tree(directory)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    mount_points.extend(data.mounts.iter().map(|(at, mount)| (PathBuf::from(at), matches!(mount, DataMount::File(_)))));
    let mut bound = Vec::new();
    for (number, (at, mount)) in data.mounts.iter().enumerate() {
        let root = directory.join(number.to_string());
        match mount {
            DataMount::File(file) => write_file(&root, file, data)?,
            DataMount::Directory(files) => {
                make_directory(&root)?;
                files.iter().try_for_each(|(path, file)| write_file(&root.join(path), file, data))?;
                for (inner, is_file) in &mount_points {
                    // A template's paths are not all checked for `..`.
                    let inside = inner.strip_prefix(at).ok().filter(|path| path.iter().all(|part| part != ".."));
                    match inside.map(|path| root.join(path)).filter(|path| !path.exists()) {
                        Some(path) if *is_file => drop(create(&path)?),
                        Some(path) => make_directory(&path)?,
                        None => {}
                    }
                }
            }
        }
        bound.push((root, PathBuf::from(at)));
    }
    Ok(bound)
}

/// Makes a directory and its missing parents, with the same mode under any umask.
fn make_directory(path: &Path) -> io::Result<()> {
    let missing: Vec<_> = path.ancestors().take_while(|path| !path.exists()).collect();
    for path in missing.into_iter().rev() {
        fs::create_dir(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o755))?;
    }
    Ok(())
}

fn create(path: &Path) -> io::Result<File> {
    path.parent().map_or(Ok(()), make_directory)?;
    File::create_new(path)
}

fn write_file(path: &Path, file: &DataFile, data: &PodData) -> io::Result<()> {
    let mut out = create(path)?;
    out.write_all(&file.content.0)?;
    fchown(&out, Some(0), Some(data.group))?;
    out.set_permissions(Permissions::from_mode(file.mode))?;
    // A program that reloads a changed file sees no change after a move.
    out.set_modified(UNIX_EPOCH + Duration::from_secs(data.modified_s.into()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use serde_json::json;

    use super::*;

    #[test]
    fn files_are_written_alike_each_time_with_the_mount_points_inside_them() {
        let file = json!({ "content": "YQ==", "mode": 0o550 });
        let mounts = json!({ "/app": { "directory": { "bin/run": file } }, "/app/key": { "file": file } });
        let data = serde_json::from_value(json!({ "mounts": mounts, "group": 7, "modified_s": 99 })).unwrap();
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().join(DIRECTORY);
        for _ in 0..2 {
            let others = vec![("/app/cache".into(), false), ("/app/../out".into(), false)];
            let (app, _) = write(&directory, &data, others).unwrap().remove(0);
            let run = app.join("bin/run").metadata().unwrap();
            assert_eq!((run.mode() & 0o777, run.gid(), run.mtime(), run.len()), (0o550, 7, 99, 1));
            assert!(app.join("key").is_file() && app.join("cache").is_dir() && !directory.join("out").exists());
        }
    }
}
