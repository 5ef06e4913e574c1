//! Backups: a container's checkpoint as one stream of [`godwit_pack`], whose statement is the container's deployment as JSON.
//!
//! Invariant: a backup is complete on this site's disk before it is sent or restored, and leaves no file behind.

use std::fs::File;
use std::io::{self, BufWriter, Seek};
use std::sync::Arc;

use axum::body::Body;
use futures::future::OptionFuture;
use godwit_api::application::StagedBackup;
use godwit_api::download::{Download, STALL};
use godwit_api::error::{ApiProblem, Kind};
use godwit_config::storage::layout::{HANDOFFS, UPLOADS};
use godwit_containers::Deployed;
use godwit_containers::migration::saved::{Saver, Unpacked};
use godwit_containers::traits::{LifecycleOps, ProtectionOps};
use godwit_os::deadline::scaled;
use godwit_pack::{Sender, Store};
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind as ContainerKind;
use tokio::task::spawn_blocking;
use tokio_stream::StreamExt;
use tokio_util::io::{StreamReader, SyncIoBridge};

use crate::activity::{Claim, Request};
use crate::disk::{ChargedWriter, GuestDisk, TemporaryCharge};
use crate::failover::Protector;
use crate::loop_core::LoopCore;
use crate::problem::{engine, unknown};
use crate::spec;

/// A backup from which a new container is restored.
pub struct Restoration {
    pub staged: StagedBackup,
    pub files_only: bool,
}

fn disk(error: io::Error) -> ApiProblem {
    ApiProblem::new(Kind::Failed, format!("cannot store the backup at the site: {error}"))
        .remedy("check the disk of the site's data directory")
}

impl Protector {
    /// Takes a backup of a local container. A handoff that begins meanwhile waits for it.
    ///
    /// It counts for the disk limit of a tenant who asks for it. The site's own users can so save a tenant that is at its limit.
    pub async fn back_up(
        self: &Arc<Self>,
        container: ContainerId,
        files_only: bool,
        is_by_tenant: bool,
    ) -> Result<Download, ApiProblem> {
        let home = self.context.ledger.borrow().home(&container).filter(|_| is_by_tenant);
        let guest = self.context.disk.guest_at(home.as_ref());
        let charge = OptionFuture::from(guest.map(GuestDisk::temporary)).await.transpose()?;
        let (this, growing) = (Arc::clone(self), charge.clone());
        let begin = move |core: &mut LoopCore| {
            let claim = core.claim(container, Request::BackUp).map_err(|problem| {
                let is_elsewhere = core.ledger.state().container(&container).is_some() && !core.owns(&container);
                if is_elsewhere {
                    problem.remedy("run the command at that site, or after `godwit login` to it")
                } else {
                    problem
                }
            })?;
            if core.ledger.state().group(&container).is_some() {
                return Err(ApiProblem::new(
                    Kind::Conflict,
                    "a member of a group cannot be backed up: the others would change its volumes meanwhile",
                )
                .remedy("copy the volumes out with `godwit cp`"));
            }
            let mut registered =
                spec::Registered::of(core.ledger.state(), &container).ok_or_else(|| unknown(&container))?;
            crate::constraints::make_portable(&core.context, &mut registered.constraints);
            Ok::<_, ApiProblem>(
                core.in_turn(claim, async move { this.save(container, registered, files_only, growing).await }),
            )
        };
        let saved = self.event_loop.core(begin).await??.wait().await;
        if let Some(refusal) = charge.as_ref().and_then(|charge| charge.refusal()) {
            return Err(ApiProblem {
                error: format!("the checkpoint does not fit: with it {}", refusal.error),
                ..refusal
            });
        }
        Ok(Download { file: saved?, charge: Box::new(charge) })
    }

    /// Receives a backup, and checks every blob of it.
    pub async fn stage_backup(&self, body: Body) -> Result<StagedBackup, ApiProblem> {
        let uploads = self.context.config.data_dir.join(UPLOADS);
        let chunks = body.into_data_stream().timeout(scaled(STALL)).map(|chunk| chunk?.map_err(io::Error::other));
        let read = SyncIoBridge::new(StreamReader::new(Box::pin(chunks)));
        let stage = move || -> Result<_, ApiProblem> {
            let directory = tempfile::tempdir_in(uploads).map_err(disk)?;
            let mut store = Store::open(directory.path()).map_err(disk)?;
            let invalid = |why: String| {
                ApiProblem::new(Kind::Invalid, format!("cannot read the backup: {why}"))
                    .remedy("take it with `godwit checkpoint`")
            };
            store.receive(read, io::sink(), |_, _| Ok(()), |_| ()).map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => disk(error),
                _ => invalid(error.to_string()),
            })?;
            let deploy =
                serde_json::from_slice(&store.head().statement).map_err(|_| invalid("it is incomplete".to_owned()))?;
            Ok(StagedBackup { deploy, directory })
        };
        let mut staged = spawn_blocking(stage).await.map_err(|error| ApiProblem::failed(&error))??;
        crate::constraints::adopt_portable(&self.context, &mut staged.deploy.constraints);
        Ok(staged)
    }

    async fn save(
        &self,
        container: ContainerId,
        registered: spec::Registered,
        files_only: bool,
        charge: Option<Arc<TemporaryCharge>>,
    ) -> Result<File, ApiProblem> {
        let spec = self.context.runtime.inspect(container).await.map_err(engine)?.deploy;
        if let Some(reason) = spec.options.pinned_because() {
            return Err(ApiProblem::new(
                Kind::Conflict,
                format!("no site would restore the container, because {reason}"),
            )
            .remedy("save its files with `godwit cp`"));
        }
        let deploy = spec::request_of(spec, registered);
        let mut file = tempfile::tempfile_in(self.context.config.data_dir.join(UPLOADS)).map_err(disk)?;
        let sender =
            file.try_clone().and_then(|file| Sender::new(Box::new(BufWriter::new(ChargedWriter(file, charge))), None));
        // End the session with the standby first: it tracks dirty pages of the same processes.
        let (saver, _slot) = (Saver::new(sender.map_err(disk)?), self.pause_copies(container).await);
        let dir = self.context.config.run_dir.join(HANDOFFS).join(format!("saving-{container}"));
        let saved = self.context.runtime.save(container, saver.clone(), dir, !files_only).await;
        let finish = move || {
            let root = saved.map_err(|error| match error.cause {
                godwit_containers::ErrorKind::AlreadyRan { .. } => {
                    ApiProblem::new(Kind::Conflict, "the container is not running")
                        .remedy("start it first: `godwit start`")
                }
                godwit_containers::ErrorKind::Obstacle(_) | godwit_containers::ErrorKind::Checkpoint(_) => {
                    engine(error).remedy("`--files-only` saves it without its processes")
                }
                _ => engine(error),
            })?;
            let statement = serde_json::to_vec(&deploy).map_err(io::Error::other);
            statement
                .and_then(|statement| saver.commit(Some(root.root), &statement))
                .and_then(|_| file.rewind())
                .map_err(disk)?;
            Ok(file)
        };
        spawn_blocking(finish).await.map_err(|error| ApiProblem::failed(&error))?
    }
}

impl Restoration {
    /// Creates the container with this specification, and brings it up.
    pub async fn run(
        self,
        claim: &Claim,
        images: &dyn godwit_containers::traits::ImageOps,
        wanted: godwit_containers::Deploy,
    ) -> Result<Deployed, godwit_containers::Error> {
        let (container, store) = (wanted.container, self.staged.directory.path().to_owned());
        let failed = |cause| godwit_containers::Error { operation: "restore", container: Some(container), cause };
        let unpacked = spawn_blocking(move || Unpacked::open(&store)).await.map_err(|error| failed(error.into()))?;
        let mut checkpoint = unpacked.map_err(failed)?;
        let image = checkpoint.spec.image.clone();
        // The dumped processes map files of the image, so the image id must match exactly.
        if !images.image_present(image.id).await?
            && images.obtain_image(image.reference.to_string()).await.ok() != Some(image.id)
        {
            return Err(failed(godwit_containers::ErrorKind::ImageAbsent(format!(
                "{} with the id {}",
                image.reference, image.id
            ))));
        }
        let with_memory = checkpoint.has_memory() && !self.files_only && wanted.kind == ContainerKind::Stateful;
        let former = std::mem::replace(&mut checkpoint.spec.deploy, wanted).address;
        claim.recover(Arc::new(checkpoint), former, with_memory).await?;
        Ok(Deployed { engine_id: String::new(), image })
    }
}
