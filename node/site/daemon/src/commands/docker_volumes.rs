//! Copies a volume of this site's Docker into the mesh, as an import whose archive this site packs.
//!
//! Invariant: Docker's volume is only read, and only for a user of this site.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_api::application::CopyTarget;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::Target;
use godwit_api::view::{Base64, DockerVolumeView, ExecInput, ExecOutput, FileAction, is_anonymous_in_docker};
use godwit_config::storage::layout::FROM_DOCKER;
use godwit_containers::config::EngineKind;
use godwit_containers::engine::docker::NamedVolume;
use godwit_copy::FileTree;
use godwit_copy::archive::{self, Recipient};
use godwit_daemon_core::problem::{stopping, unsaved};
use godwit_options::{is_path_volume, is_volume_name};
use godwit_os::file::WriteOptions;
use godwit_protocol::SiteId;
use tokio::sync::mpsc;

use super::Commands;

/// The items that may wait for the import, and for the caller.
const QUEUE_MAX: usize = 16;

/// The bytes between two reports of progress.
const REPORT_BYTES: u64 = 1 << 20;

impl Commands {
    pub(super) async fn docker_volume(&self, name: &str) -> Result<DockerVolumeView, ApiProblem> {
        let is_name = is_volume_name(name) && !is_path_volume(name) || is_anonymous_in_docker(name);
        let found = match &self.context.config.engine {
            EngineKind::Docker(socket) if socket.exists() && is_name => {
                NamedVolume::find(socket, name).await.map_err(|error| ApiProblem::failed(&error))?
            }
            _ => None,
        };
        let NamedVolume { directory, users } = found
            .ok_or_else(|| ApiProblem::new(Kind::NotFound, "the site's engine has no Docker volume of that name"))?;
        let marker = self.copied_markers().join(name);
        let has_changed = match &directory {
            Some(directory) if marker.exists() => {
                has_changed_since(directory, &marker).await.map_err(|error| ApiProblem::failed(&error))?
            }
            _ => false,
        };
        let directory = directory.map(|directory| directory.display().to_string());
        Ok(DockerVolumeView { directory, users, was_copied: marker.exists(), has_changed })
    }

    fn copied_markers(&self) -> PathBuf {
        self.context.config.data_dir.join(FROM_DOCKER)
    }

    /// Starts the copy of Docker's volume `source` to the mesh's volume `name`, and returns its output. Dropping that
    /// cancels the copy, which then leaves nothing.
    pub(crate) async fn copy_from_docker(
        self: Arc<Self>,
        source: String,
        name: String,
        site: Option<SiteId>,
        caller: Caller,
    ) -> Result<mpsc::Receiver<ExecOutput>, ApiProblem> {
        let directory = PathBuf::from(self.docker_volume(&source).await?.source(&source)?);
        let ((archive, input), (reports, output)) = (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
        let target = CopyTarget::Volume { name, tenant: None, site };
        let import = Arc::clone(&self).copy(target, caller, FileAction::Import { replace: false }, input).await?;
        let writer = ArchiveWriter { archive, reports: reports.clone(), done: 0, total: 0 };
        tokio::spawn(async move {
            let copied = tokio::try_join!(ending(import), self.send_archive(&source, directory, writer));
            let last = match copied.and_then(|_| self.mark_copied(&source).map_err(unsaved)) {
                Ok(()) => ExecOutput::Exit { code: 0 },
                Err(problem) => ExecOutput::Error { problem },
            };
            drop(reports.send(last).await);
        });
        Ok(output)
    }

    /// Starts the checks of a copy, for a volume that containers may still use. The output has only their outcome.
    pub(crate) async fn check_copy_from_docker(
        self: Arc<Self>,
        source: String,
        site: Option<SiteId>,
    ) -> Result<mpsc::Receiver<ExecOutput>, ApiProblem> {
        let volume = DockerVolumeView { users: Vec::new(), ..self.docker_volume(&source).await? };
        let directory = PathBuf::from(volume.source(&source)?);
        self.check_keeps_attributes(site.map_or(Target::ThisSite, Target::Site)).await?;
        let (report, output) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let last = match FileTree::local(&directory, None).and_then(|tree| archive::check_import(&tree)) {
                Ok(()) => ExecOutput::Exit { code: 0 },
                Err(error) => {
                    let remedy = format!("correct that in {}", directory.display());
                    let reason = error.to_string().replace(char::is_control, "?");
                    ExecOutput::Error { problem: ApiProblem::new(Kind::Conflict, reason).remedy(remedy) }
                }
            };
            drop(report.try_send(last));
        });
        Ok(output)
    }

    async fn send_archive(&self, name: &str, directory: PathBuf, writer: ArchiveWriter) -> Result<(), ApiProblem> {
        let archive = writer.archive.clone();
        match tokio::task::spawn_blocking(move || writer.pack(&directory)).await.map_err(|_| stopping())? {
            // The import says why it takes no more.
            Err(_) if archive.is_closed() => return Ok(()),
            packed => packed.map_err(|error| ApiProblem::failed(&error))?,
        }
        // Without the end marker the import is void, as it must be if a container has started to use the volume.
        self.docker_volume(name).await?.source(name)?;
        drop(archive.send(ExecInput::Stdin { data: Base64(archive::END.to_vec()) }).await);
        Ok(())
    }

    fn mark_copied(&self, name: &str) -> io::Result<()> {
        std::fs::create_dir_all(self.copied_markers())?;
        godwit_os::file::write(&self.copied_markers().join(name), "", WriteOptions::DURABLE)
    }
}

/// Whether a tree has changed since a file was written. One that cannot be read to its end counts as changed.
async fn has_changed_since(tree: &Path, file: &Path) -> io::Result<bool> {
    let mut find = tokio::process::Command::new("find");
    let found = find.arg(tree).arg("-cnewer").arg(file).args(["-print", "-quit"]).kill_on_drop(true).output().await?;
    Ok(!found.status.success() || !found.stdout.is_empty())
}

async fn ending(mut import: mpsc::Receiver<ExecOutput>) -> Result<(), ApiProblem> {
    loop {
        match import.recv().await.ok_or_else(stopping)? {
            ExecOutput::Exit { .. } => return Ok(()),
            ExecOutput::Error { problem } => return Err(problem),
            _ => {}
        }
    }
}

/// Sends an archive to the import, and its progress to the caller. Blocks.
struct ArchiveWriter {
    archive: mpsc::Sender<ExecInput>,
    reports: mpsc::Sender<ExecOutput>,
    done: u64,
    total: u64,
}

impl ArchiveWriter {
    fn pack(self, directory: &Path) -> io::Result<()> {
        let total = godwit_os::disk::measure_tree(directory).bytes;
        let mut output = BufWriter::with_capacity(Base64::CHUNK, Self { total, ..self });
        for path in archive::pack_entries(&FileTree::local(directory, None)?, &mut output, Recipient::Import)? {
            output.get_ref().report(ExecOutput::Stderr { data: Base64(path.display().to_string().into_bytes()) })?;
        }
        output.flush()
    }

    fn report(&self, item: ExecOutput) -> io::Result<()> {
        self.reports.blocking_send(item).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for ArchiveWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (chunk, before) = (&bytes[..bytes.len().min(Base64::CHUNK)], self.done);
        let sent = self.archive.blocking_send(ExecInput::Stdin { data: Base64(chunk.to_vec()) });
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        self.done += chunk.len() as u64;
        if self.done / REPORT_BYTES > before / REPORT_BYTES {
            let progress = serde_json::to_vec(&[self.done, self.total.max(self.done)])?;
            self.report(ExecOutput::Stdout { data: Base64(progress) })?;
        }
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
