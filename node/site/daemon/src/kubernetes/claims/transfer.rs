//! Creates, fetches and deletes the copies of a claim's data, by the requests behind `godwit volume`.
//!
//! Invariant: a copy gets its name only when it is whole and on the disk.

use std::io;
use std::time::{Duration, Instant};

use godwit_api::application::CopyTarget;
use godwit_api::operation::unexpected;
use godwit_api::view::{Base64, ExecInput, ExecOutput, FileAction};
use godwit_api::{ApiProblem, Kind};
use godwit_copy::archive::WHOLE_CLAIM;
use godwit_daemon_core::remote::QUEUE_MAX;
use godwit_kube::MobilePod;
use godwit_options::volume::CONTENT;
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, SiteId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::kubernetes::{ANSWER, Controller};

/// A fetch fails if its source sends nothing for this long.
const STALLED: Duration = Duration::from_secs(60);

/// The time between two Events about the progress of a fetch.
const PROGRESS: Duration = Duration::from_secs(30);

/// An export or import in progress. Dropping it cancels that.
struct CopySession {
    input: mpsc::Sender<ExecInput>,
    output: mpsc::Receiver<ExecOutput>,
}

impl CopySession {
    /// The next part of the output; none once the session has succeeded.
    async fn read(&mut self) -> Result<Option<Base64>, ApiProblem> {
        loop {
            match self.output.recv().await {
                Some(ExecOutput::Stdout { data }) => return Ok(Some(data)),
                Some(ExecOutput::Stderr { .. } | ExecOutput::KeepAlive) => {}
                Some(ExecOutput::Exit { code: 0 }) => return Ok(None),
                Some(ExecOutput::Error { problem }) => return Err(problem),
                Some(ExecOutput::Exit { .. }) | None => return Err(unexpected()),
            }
        }
    }

    /// Returns false if the session has ended.
    async fn write(&self, data: Base64) -> bool {
        self.input.send(ExecInput::Stdin { data }).await.is_ok()
    }

    async fn finish(mut self) -> Result<(), ApiProblem> {
        drop(self.input.send(ExecInput::Eof).await);
        self.read().await?.map_or(Ok(()), |_| Err(unexpected()))
    }
}

/// The archive of an empty directory to which every user may write.
fn empty_archive() -> io::Result<Vec<u8>> {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_entry_type(tar::EntryType::Directory);
    header.set_mode(0o777);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    archive.append_data(&mut header, CONTENT, io::empty())?;
    archive.into_inner()
}

impl Controller {
    async fn open_copy(&self, site: SiteId, name: &str, action: FileAction) -> Result<CopySession, ApiProblem> {
        let target = CopyTarget::Volume { name: name.to_owned(), tenant: None, site: Some(site) };
        let (input, inputs) = mpsc::channel(QUEUE_MAX);
        Ok(CopySession { input, output: self.site.containers.copy(target, action, inputs).within(ANSWER).await? })
    }

    pub(super) async fn create_copy(&self, name: &str) -> Result<(), ApiProblem> {
        let archive = empty_archive().map_err(|error| ApiProblem::failed(&error))?;
        let import = self.open_copy(self.context.me, name, FileAction::Import { replace: false }).await?;
        import.write(Base64(archive)).await;
        import.finish().await
    }

    /// Copies a volume that another site keeps to this one, and returns the size of its archive.
    pub(super) async fn fetch_copy(
        &self,
        object: &MobilePod,
        subject: &str,
        (source, old): (SiteId, &str),
        new: &str,
    ) -> Result<Bytes, ApiProblem> {
        let mut export = self.open_copy(source, old, FileAction::Read { path: WHOLE_CLAIM.to_owned() }).await?;
        let import = self.open_copy(self.context.me, new, FileAction::Import { replace: false }).await?;
        let stalled = |_| ApiProblem::new(Kind::Timeout, "that site has stopped sending");
        let (mut size, mut told) = (Bytes(0), Instant::now());
        while let Some(data) = timeout(scaled(STALLED), export.read()).await.map_err(stalled)?? {
            size.0 += data.0.len() as u64;
            if !import.write(data).await {
                break;
            }
            if told.elapsed() > PROGRESS {
                let message = format!("fetching {subject}: {} MiB so far", size.0 >> 20);
                self.tell_of_claim(object, "FetchingVolume", message).await;
                told = Instant::now();
            }
        }
        import.finish().await.map(|()| size)
    }

    pub(super) async fn delete_copy(&self, site: SiteId, name: &str) -> Result<(), ApiProblem> {
        self.site.volumes.remove(None, site, name.to_owned()).within(ANSWER).await
    }
}
