//! Takes one backup of a local container with its group: a checkpoint to the local disk first, and then the upload.

use std::collections::{BTreeMap, BTreeSet};
use std::env::consts::ARCH;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{BackupStore, BackupView, CreateBackup, CreatedBackup, Deploy};
use godwit_config::storage::layout::HANDOFFS;
use godwit_containers::ErrorKind;
use godwit_containers::blocking::in_background;
use godwit_containers::migration::saved::export::local_session;
use godwit_containers::migration::saved::{Saved, Saver, Unpacked};
use godwit_containers::traits::{ImageOps, ProtectionOps};
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::container::Kind as ContainerKind;
use godwit_protocol::{ContainerId, Hash, Millis};
use serde::Deserialize;
use tracing::{info, warn};

use super::catalog::{DELETION_WAIT, SHORT_ID, forget, tags};
use super::lineage::Provenance;
use super::manifest::{FORMAT, IMAGES, MANIFEST, Manifest, Member, STATE, VOLUMES};
use super::restic::{Cause, Restic};
use super::{Backups, Progress, Scratch, Writer, blocking, local};
use crate::activity::Request;
use crate::context::SiteContext;
use crate::loop_core::LoopCore;
use crate::problem::{engine, unknown};
use crate::spec::{self, Registered};

/// The time for which an upload waits until another site has pruned the store.
const LOCK_WAIT: Duration = Duration::from_secs(600);

/// The remedy of a backup that has failed only for the memory.
pub(super) const WITHOUT_MEMORY: &str =
    "a backup without the memory saves its files; `godwit check` names the obstacles";

/// The end of the note on a backup that lacks a writable layer.
pub(super) const WITHOUT_LAYER: &str = "only the volumes are in the backup: the engine hides its other files";

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    data_added: u64,
}

impl Summary {
    fn of(output: &str) -> Option<Self> {
        output.lines().find_map(|line| serde_json::from_str(&line[line.find('{')?..]).ok())
    }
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
        let created = self.take(container, (&store, &mut writer), request.memory, false, progress).await;
        self.record(container, &store.name, created.as_ref().ok().map(|it| &it.backup), created.as_ref().err()).await;
        created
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
                    record.failure = problem.map(|it| (format!("{:.500}", it.error), it.remedy.clone()));
                }
                if member == container && taken.is_some_and(|view| view.scheduled) {
                    record.scheduled = record.last;
                }
            }
        });
        if let Err(error) = changed.await {
            warn!(%container, %error, "cannot store the outcome of a backup");
        }
    }

    pub(super) async fn take(
        self: &Arc<Self>,
        container: ContainerId,
        (store, writer): (&BackupStore, &mut Writer),
        with_memory: bool,
        is_scheduled: bool,
        progress: Progress<'_>,
    ) -> Result<CreatedBackup, ApiProblem> {
        let (restic, scratch) = (Restic::new(&self.context, store)?, Scratch::new(&self.context)?);
        if !std::mem::take(&mut writer.is_clean) {
            // This also spares the container a freeze while the store does not answer.
            restic.run(&["unlock"]).await?;
        }
        let is_first = self.book.lock().records.get(&container).is_none_or(|record| record.last.is_none());
        let _turn = OptionFuture::from(is_first.then(|| self.protector.first_copies.turn())).await;
        let (pack, files) = (scratch.0.join("checkpoint"), scratch.0.join("files"));
        let (saved, state) = self.capture(container, pack.clone(), with_memory).await?;
        let (to, context) = (files.clone(), Arc::clone(&self.context));
        let (manifest, memory, notes) =
            blocking(move || in_background(|| export(&pack, &to, &context, &state))).await?;
        for image in manifest.containers.iter().map(|one| one.image).collect::<BTreeSet<_>>() {
            let directory = files.join(IMAGES).join(image.to_string());
            fs::create_dir_all(&directory).map_err(local)?;
            self.context.runtime.save_image(image, directory).await.map_err(engine)?;
        }
        let measured = files.clone();
        let size_bytes = blocking(move || Ok(godwit_disk::measure_tree(&measured).bytes)).await?;
        let mut backup = BackupView {
            store: store.name.clone(),
            site_name: self.context.name_of(&self.context.me),
            taken_ms: saved.taken,
            size_bytes,
            memory,
            scheduled: is_scheduled,
            ..manifest.describe(&files)
        };
        let tags = tags(&backup, &self.mesh_tag(), is_scheduled.then_some(container));
        let Summary { snapshot_id, data_added: added_bytes } =
            upload(&restic, &files, &backup.site_name, &tags, progress).await?;
        (backup.backup, writer.is_clean) = (format!("{snapshot_id:.SHORT_ID$}"), true);
        let frozen_ms = Millis(saved.frozen.as_millis().try_into().unwrap_or(u64::MAX));
        info!(%container, store = store.name, backup = backup.backup, added_bytes, frozen_ms = frozen_ms.0, "took a backup");
        Ok(CreatedBackup { backup, added_bytes, frozen_ms, notes })
    }

    /// Takes the checkpoint in the group's queue of tasks. Also returns the ledger's state of that time.
    async fn capture(
        self: &Arc<Self>,
        container: ContainerId,
        pack: PathBuf,
        with_memory: bool,
    ) -> Result<(Saved, State), ApiProblem> {
        let this = Arc::clone(self);
        let begin = move |core: &mut LoopCore| {
            let claim = core.claim(container, Request::BackUp)?;
            let state = core.ledger.state().clone();
            let is_stateful =
                state.container(&container).is_some_and(|it| it.register.profile.kind == ContainerKind::Stateful);
            Ok::<_, ApiProblem>(core.in_turn(claim, async move {
                Ok((this.save(&state.group_members(&container), &pack, with_memory && is_stateful).await?, state))
            }))
        };
        self.event_loop.core(begin).await??.wait().await
    }

    async fn save(&self, members: &[ContainerId], pack: &Path, with_memory: bool) -> Result<Saved, ApiProblem> {
        let (leader, runtime) = (members[0], &self.context.runtime);
        let (sender, receiving) = local_session(pack).map_err(local)?;
        let saver = Saver::new(sender).with_followers(&members[1..]).for_backup();
        let _standby = OptionFuture::from(with_memory.then(|| self.protector.pause_copies(leader))).await;
        let dir = self.context.config.run_dir.join(HANDOFFS).join(format!("backup-{leader}"));
        let saved = match runtime.save(leader, saver.clone(), dir.clone(), with_memory).await {
            Err(error) if matches!(error.cause, ErrorKind::AlreadyRan { .. }) => {
                runtime.save_stopped(leader, saver.clone(), dir).await
            }
            saved => saved,
        };
        blocking(move || {
            let saved = saved.map_err(|error| match engine(error) {
                problem if with_memory && problem.kind == Kind::Failed => problem.remedy(WITHOUT_MEMORY),
                problem => problem,
            });
            let committed = saved.and_then(|saved| saver.commit(Some(saved.root), &[]).map(|_| saved).map_err(local));
            drop(saver);
            // A full disk shows at the sender only as a broken pipe.
            receiving.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(local).and(committed)
        })
        .await
    }
}

/// Turns a checkpoint into a backup's files, without the images. Also returns whether it has memory, and remarks. Blocks.
fn export(
    pack: &Path,
    files: &Path,
    context: &SiteContext,
    state: &State,
) -> Result<(Manifest, bool, Vec<String>), ApiProblem> {
    let checkpoint = Arc::new(Unpacked::open_group(pack).map_err(local)?);
    let (mut containers, mut notes, mut written) = (Vec::new(), Vec::new(), BTreeSet::new());
    for member in checkpoint.members() {
        let (deploy, mut volumes) = (&member.spec.deploy, BTreeMap::new());
        for at in member.volume_paths() {
            // No named volume has an `@`.
            let unnamed = || format!("{}@{}", deploy.name, Hash::of_parts("godwit/volume", &[at.as_bytes()]).short());
            let name = deploy.volume_named_at(&at).cloned().unwrap_or_else(unnamed);
            if written.insert(name.clone()) {
                member.export_volume(&at, files.join(VOLUMES).join(&name)).map_err(local)?;
            }
            volumes.insert(at, name);
        }
        let binds = deploy.options.host.binds.iter().filter(|bind| !bind.read_only);
        notes.extend(binds.map(|bind| format!("the host path {} is not in the backup", bind.source)));
        notes.extend(member.lacks_layer().then(|| format!("of {} {WITHOUT_LAYER}", deploy.name)));
        let registered = Registered::of(state, &deploy.container).ok_or_else(|| unknown(&deploy.container))?;
        containers.push(Member {
            // A default host name stays one, or the next `apply` would take it for a change.
            deploy: Deploy { hostname: deploy.hostname.clone(), ..spec::request_of(deploy.clone(), registered) },
            image: member.spec.image.id,
            volumes,
            provenance: Some(Provenance::of(context, state, &deploy.container)),
            lasting: Some(super::lasting::of_container(state, &deploy.container, &deploy.options.labels)),
        });
    }
    checkpoint.export_rest(&files.join(STATE)).map_err(local)?;
    let manifest = Manifest { format: FORMAT, architecture: ARCH.to_owned(), containers, volume: None };
    let (json, private) =
        (serde_json::to_vec_pretty(&manifest).map_err(local)?, godwit_file::WriteOptions::DURABLE.mode(0o600));
    godwit_file::write(&files.join(MANIFEST), json, private)
        .and_then(|()| godwit_disk::remove_tree(pack))
        .map_err(local)?;
    Ok((manifest, checkpoint.is_resumable(), notes))
}

async fn upload(
    restic: &Restic<'_>,
    files: &Path,
    site: &str,
    tags: &str,
    progress: Progress<'_>,
) -> Result<Summary, ApiProblem> {
    // All files are new, so no earlier snapshot could spare reading one.
    let arguments = ["backup", "--json", "--force", "--host", site, "--tag", tags, "."];
    match restic.write(files, &arguments, LOCK_WAIT, progress).await {
        Ok(output) => Summary::of(&output).ok_or_else(|| {
            ApiProblem::new(Kind::Failed, "restic has named no snapshot").remedy("install restic 0.14 or newer")
        }),
        Err(failure) => {
            // restic saves a snapshot even if it could not read every file. Nobody must take that for a backup.
            if let Some(partial) = Summary::of(&failure.output) {
                drop(forget(restic, &[&partial.snapshot_id], false).await);
            }
            if failure.cause == Cause::Full {
                // Frees what this upload and deleted backups have left, without needing room for that.
                drop(restic.write(files, &["prune", "--quiet", "--max-repack-size=0"], DELETION_WAIT, progress).await);
            }
            Err(failure.into())
        }
    }
}
