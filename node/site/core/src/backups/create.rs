//! Takes one backup of a local container with its group: a checkpoint to the local disk first, and then the upload.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use futures::future::OptionFuture;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupStore, BackupView, CreateBackup, CreatedBackup, Deploy};
use godwit_containers::blocking::in_background;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::ImageOps;
use godwit_ledger::state::State;
use godwit_options::RunOptions;
use godwit_options::clock::now;
use godwit_os::disk::{measure_tree, remove_tree};
use godwit_protocol::{ContainerId, Hash, Millis, Time};
use serde::Deserialize;
use tracing::{info, warn};

use super::capture::Captured;
use super::catalog::{SHORT_ID, forget, tags};
use super::lineage::Provenance;
use super::manifest::{IMAGES, Manifest, Member, STATE};
use super::restic::{Cause, LONG_WAIT, Restic, SHORT_WAIT};
use super::surroundings::{Surroundings, services};
use super::{Backups, Found, LocalCopy, Progress, Stopped, Writer, blocking, local, noted};
use crate::context::SiteContext;
use crate::problem::{engine, unknown};
use crate::spec::{self, Registered};

/// The label that lists, with commas, the host paths that a container's backups leave out on purpose.
const EXCLUDE: &str = "godwit.backup.exclude";

/// A backup that is in the store, and the failure if it lacks a part.
pub(super) type Taken = (CreatedBackup, Option<ApiProblem>);

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
pub(super) struct Summary {
    snapshot_id: String,
    data_added: u64,
}

impl Summary {
    fn of(output: &str) -> Option<Self> {
        output.lines().find_map(|line| serde_json::from_str(&line[line.find('{')?..]).ok())
    }
}

/// The reason for a backup.
#[derive(Clone, Copy)]
pub(super) enum Occasion<'a> {
    Command,
    /// A schedule, with its newest backup in the store.
    Schedule(Option<&'a Found>),
}

impl Occasion<'_> {
    /// The schedule's newest backup as one of the time `taken_ms`, if it has the state with this digest.
    fn confirm(self, digest: &str, taken_ms: Time) -> Option<Taken> {
        let Self::Schedule(Some(newest)) = self else { return None };
        let confirmed = CreatedBackup {
            backup: BackupView { taken_ms, ..newest.view.clone() },
            added_bytes: 0,
            frozen_ms: Millis(0),
            notes: Vec::new(),
        };
        (newest.state_digest.as_deref() == Some(digest)).then_some((confirmed, None))
    }
}

/// A digest of a group's settings in the ledger, and of a checkpoint's root or a sleep's nonce. A release that encodes the settings
/// differently only takes one more backup.
fn state_digest(state: &State, container: &ContainerId, content: &[u8]) -> String {
    let settings = Vec::from_iter(state.group_members(container).into_iter().map(|id| {
        let register = state.container(&id).map(|known| &known.register);
        (register, state.container_attributes(&id), state.protected(&id).map(|its| its.protection))
    }));
    let settings = (settings, services(state, container), state.fleet_of(container).map(|fleet| &fleet.terms));
    // Settings that are too large to encode count as changed.
    let encoded = godwit_protocol::codec::encode(&settings).unwrap_or_else(|_| rand::random::<[u8; 16]>().to_vec());
    format!("{:.32}", Hash::of_parts("godwit/whole-backup", &[&encoded[..], content]).to_string())
}

impl Backups {
    /// Takes a backup at a user's request.
    pub async fn create(
        self: &Arc<Self>,
        container: ContainerId,
        request: CreateBackup,
        progress: Progress<'_>,
    ) -> Result<CreatedBackup, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        if !self.is_operators(&state, &container) {
            return Err(ApiProblem::new(
                Kind::Conflict,
                "the container is another operator's, whose stores this site lacks",
            )
            .remedy("migrate it to a site of its operator, or use `godwit checkpoint`"));
        }
        let store =
            self.store(request.store.or(self.schedule_of(&state, &container).map(|its| its.store)).as_deref())?;
        let mut writer = self.writer(&store.name).await;
        match self.take(container, (&store, &mut writer), request.memory, Occasion::Command, progress).await {
            Ok((created, lack)) => {
                self.record(container, &store.name, Some(&created.backup), lack.as_ref()).await;
                lack.map_or(Ok(created), Err)
            }
            Err(Stopped { problem, .. }) => {
                self.record(container, &store.name, None, Some(&problem)).await;
                Err(problem)
            }
        }
    }

    /// Notes the outcome of an attempt for all members. A conflict, such as a handoff, passes by itself and is no failure.
    pub(super) async fn record(
        &self,
        container: ContainerId,
        store: &str,
        taken: Option<&BackupView>,
        problem: Option<&ApiProblem>,
    ) {
        let state = self.context.ledger.borrow().clone();
        match problem {
            Some(ApiProblem { kind: Kind::Conflict | Kind::Unavailable, .. }) if taken.is_none() => return,
            Some(problem) => warn!(%container, %problem, "a backup has failed"),
            None => {}
        }
        let changed = self.change(|book| {
            for member in state.group_members(&container) {
                let record = book.change_record(member, now());
                record.last = taken.map(|view| view.taken_ms).or(record.last);
                // Another store says nothing about the member's schedule.
                if self.schedule_of(&state, &member).is_none_or(|its| its.store == store) {
                    record.failure = problem.map(noted);
                }
                if let Some(view) = taken.filter(|view| member == container && view.scheduled) {
                    (record.scheduled, record.delay) = (record.last, None);
                    record.newest = Some((store.to_owned(), view.backup.clone()));
                }
            }
        });
        if let Err(error) = changed.await {
            warn!(%container, %error, "cannot store the outcome of a backup");
        }
    }

    /// Takes a backup, unless the schedule has one of the same state.
    pub(super) async fn take(
        self: &Arc<Self>,
        container: ContainerId,
        (store, writer): (&BackupStore, &mut Writer),
        with_memory: bool,
        occasion: Occasion<'_>,
        progress: Progress<'_>,
    ) -> Result<Taken, Stopped> {
        let restic = Restic::new(self, store)?;
        // This also spares the container a freeze while the store does not answer.
        writer.clean_up(&restic).await?;
        let (state, began) = (self.context.ledger.borrow().clone(), now());
        let of_sleep = self.sleep_of(&container).map(|nonce| state_digest(&state, &container, &nonce.to_le_bytes()));
        if let Some(confirmed) = of_sleep.and_then(|digest| occasion.confirm(&digest, began)) {
            return Ok(confirmed);
        }
        let is_first = self.book.lock().records.get(&container).is_none_or(|record| record.last.is_none());
        let _turn = OptionFuture::from(is_first.then(|| self.protector.first_copies.turn())).await;
        let Captured { saved, copy, state, sleep } = Box::pin(self.capture(container, with_memory)).await?;
        let digest =
            state_digest(&state, &container, &sleep.map_or(saved.root.to_vec(), |nonce| nonce.to_le_bytes().to_vec()));
        if let Some(confirmed) = occasion.confirm(&digest, saved.taken) {
            self.keep_copy(copy).await;
            return Ok(confirmed);
        }
        let surroundings = self.surroundings(&state, &container).await;
        let (files, context) = (copy.files(), Arc::clone(&self.context));
        let ((manifest, memory, data, gaps), copy) =
            blocking(move || Ok((in_background(|| export(&copy, &context, &state, surroundings))?, copy))).await?;
        for image in manifest.containers.iter().map(|one| one.image) {
            let directory = files.join(IMAGES).join(image.to_string());
            if !directory.exists() {
                fs::create_dir(&directory).map_err(local)?;
                self.context.runtime.save_image(image, directory).await.map_err(engine)?;
            }
        }
        let scheduled = matches!(occasion, Occasion::Schedule(_));
        let backup = BackupView { taken_ms: saved.taken, memory, scheduled, ..manifest.describe(&files) };
        let mut tags = format!(",data={:.32}", data.to_string());
        // An incomplete backup is never confirmed, so that its lack stays reported.
        if gaps.is_empty() {
            tags += &format!(",state={digest}");
        }
        let (backup, added_bytes) = self
            .send((store, writer), (copy, &["."]), backup, (scheduled.then_some(container), &tags), progress)
            .await?;
        let frozen_ms = Millis(saved.frozen.as_millis().try_into().unwrap_or(u64::MAX));
        info!(%container, store = store.name, backup = backup.backup, added_bytes, frozen_ms = frozen_ms.0, "took a backup");
        let lack = (!gaps.is_empty()).then(|| {
            let (parts, remedies): (Vec<_>, Vec<_>) = gaps.into_iter().unzip();
            ApiProblem::new(Kind::Conflict, format!("the backup {} lacks {}", backup.backup, parts.join(", and ")))
                .remedy(remedies.join("; "))
        });
        Ok((CreatedBackup { backup, added_bytes, frozen_ms, notes: Vec::new() }, lack))
    }

    /// Uploads some paths of a copy, tagged with its schedule and `more_tags`, and keeps the copy. Returns the backup's complete view,
    /// and the bytes that were new.
    pub async fn send(
        &self,
        (store, writer): (&BackupStore, &mut Writer),
        (mut copy, paths): (LocalCopy, &[&str]),
        mut backup: BackupView,
        (schedule, more_tags): (Option<ContainerId>, &str),
        progress: Progress<'_>,
    ) -> Result<(BackupView, u64), Stopped> {
        let (restic, files) = (Restic::new(self, store)?, copy.files());
        let measured = Vec::from_iter(paths.iter().map(|path| files.join(path)));
        (backup.size_bytes, copy) = blocking(move || {
            copy.seal();
            Ok((measured.iter().map(|path| measure_tree(path).bytes).sum(), copy))
        })
        .await?;
        (backup.store, backup.site_name) = (store.name.clone(), self.context.name_of(&self.context.me));
        let (tags, was_clean) =
            (tags(&backup, &self.mesh_tag(), schedule) + more_tags, std::mem::take(&mut writer.is_clean));
        let series = (store.name.clone(), paths.join(" "));
        let parent = copy.snapshots.get(&series).map(String::as_str);
        let Summary { snapshot_id, data_added } =
            upload(&restic, (&files, paths), parent, (&backup.site_name, &tags), progress).await?;
        (backup.backup, writer.is_clean) = (format!("{snapshot_id:.SHORT_ID$}"), was_clean);
        copy.snapshots.insert(series, backup.backup.clone());
        self.keep_copy(copy).await;
        Ok((backup, data_added))
    }
}

/// A part of a container's data that its backup lacks, and the remedy.
type Gap = (String, String);

/// The gap for the host paths to which a container can write data, unless its label excludes them. Blocks.
fn host_path_gap(name: &str, options: &RunOptions) -> Option<Gap> {
    let excluded = || options.labels.get(EXCLUDE).into_iter().flat_map(|list| list.split(',')).map(str::trim);
    let is_excluded = |path: &String| excluded().any(|it| Path::new(it) == Path::new(path));
    // A socket or a device holds no data.
    let holds_data = |path: &String| fs::metadata(path).ok().is_none_or(|it| it.is_dir() || it.is_file());
    let binds = options.host.binds.iter().filter(|bind| !bind.read_only && !is_excluded(&bind.target));
    let paths = binds.map(|bind| &bind.source).filter(|path| !is_excluded(path) && holds_data(path));
    let paths = Vec::from_iter(paths.map(String::as_str));
    let all = Vec::from_iter(excluded().chain(paths.iter().copied())).join(",");
    let remedy = format!("keep that data in a volume, or leave it out on purpose with the label `{EXCLUDE}={all}`");
    (!paths.is_empty()).then(|| (format!("what {name} keeps on the host in {}", paths.join(", ")), remedy))
}

/// Completes a copy's files from its checkpoint, but for new images. Also returns whether it has memory, its data's digest, and
/// its gaps. Blocks.
fn export(
    copy: &LocalCopy,
    context: &SiteContext,
    state: &State,
    surroundings: Surroundings,
) -> Result<(Manifest, bool, Hash, Vec<Gap>), ApiProblem> {
    let (pack, files) = (&copy.pack(), &copy.files());
    let checkpoint = Arc::new(Unpacked::open_group(pack).map_err(local)?);
    let (mut containers, mut gaps) = (Vec::new(), Vec::new());
    for member in checkpoint.members() {
        let (deploy, volumes) = (&member.spec.deploy, member.mirror_names());
        gaps.extend(host_path_gap(&deploy.name, &deploy.options));
        gaps.extend(member.lacks_layer().then(|| {
            let part = format!("the files of {} outside its volumes, which the engine hides", deploy.name);
            (part, "see `godwit doctor` at its site".to_owned())
        }));
        let registered = Registered::of(state, &deploy.container).ok_or_else(|| unknown(&deploy.container))?;
        // A default host name stays one, or the next `apply` would take it for a change.
        let mut request = Deploy { hostname: deploy.hostname.clone(), ..spec::request_of(deploy.clone(), registered) };
        let mut lasting = super::lasting::of_container(state, &deploy.container, &deploy.options.labels);
        for constraints in [&mut request.constraints, &mut lasting.constraints] {
            crate::constraints::make_portable(context, constraints);
        }
        containers.push(Member {
            deploy: request,
            image: member.spec.image.id,
            volumes,
            provenance: Some(Provenance::of(context, state, &deploy.container)),
            lasting: Some(lasting),
        });
    }
    checkpoint.export_rest(&files.join(STATE)).map_err(local)?;
    let manifest = Manifest { surroundings, ..Manifest::new(containers) };
    manifest.check_trees(files)?;
    let images = BTreeSet::from_iter(manifest.containers.iter().map(|one| one.image.to_string()));
    copy.retain(IMAGES, |name| images.contains(name)).map_err(local)?;
    manifest.write(files).and_then(|()| remove_tree(pack)).map_err(local)?;
    Ok((manifest, checkpoint.is_resumable(), checkpoint.data_digest(), gaps))
}

/// Runs `restic backup` on paths in a directory. It does not read the files that are unchanged since the snapshot `parent`.
pub(super) async fn upload(
    restic: &Restic<'_>,
    (files, paths): (&Path, &[&str]),
    parent: Option<&str>,
    (site, tags): (&str, &str),
    progress: Progress<'_>,
) -> Result<Summary, Stopped> {
    let base = parent.map_or_else(|| "--force".to_owned(), |id| format!("--parent={id}"));
    let arguments = [&["backup", "--json", &base, "--host", site, "--tag", tags], paths].concat();
    match restic.locking_in(files, &arguments, LONG_WAIT, progress).await {
        Ok(output) => Summary::of(&output).ok_or_else(|| {
            ApiProblem::new(Kind::Failed, "restic has named no snapshot").remedy("install restic 0.14 or newer").into()
        }),
        Err(failure) => {
            // restic saves a snapshot even if it could not read every file. Nobody must take that for a backup.
            if let Some(partial) = Summary::of(&failure.output) {
                drop(forget(restic, &[&partial.snapshot_id], false, SHORT_WAIT).await);
            }
            if failure.cause == Cause::Full {
                // Frees what this upload and deleted backups have left, without needing room for that.
                drop(restic.locking(&["prune", "--quiet", "--max-repack-size=0"], SHORT_WAIT).await);
            }
            if parent.is_some_and(|id| failure.detail.contains(id)) {
                // The parent has been deleted. For a short id restic finds that out without retries.
                return Box::pin(upload(restic, (files, paths), None, (site, tags), progress)).await;
            }
            Err(failure.into())
        }
    }
}
