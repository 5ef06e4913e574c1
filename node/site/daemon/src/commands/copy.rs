//! Both sides of a copy of files. Its frames are an exec session's, and a handoff ends it as it ends one of those.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, BufRead, BufWriter, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use godwit_api::application::CopyTarget;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target, VolumeScope};
use godwit_api::view::{Base64, ExecInput, ExecOutput, FileAction};
use godwit_config::storage::layout::ENGINE;
use godwit_containers::ErrorKind;
use godwit_containers::containers::{DiskOps, kept_volumes_dir};
use godwit_copy::archive::Recipient;
use godwit_copy::volume::StagedVolume;
use godwit_copy::{Budget, FileRoot, archive, fill, lineage};
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::disk::GuestDisk;
use godwit_daemon_core::lifecycle::held_volumes::VolumeLock;
use godwit_daemon_core::problem::{engine, stopping};
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::volumes::not_kept;
use godwit_options::clock::now;
use godwit_options::{is_claim_volume, is_path_volume, is_unnamed_of, is_volume_name};
use godwit_protocol::ContainerId;
use godwit_protocol::operator::Home;
use godwit_protocol::version::RELEASE_5_RULES;
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tokio_util::sync::CancellationToken;

use super::Commands;
use super::exec::Ticket;

/// The most bytes of a manifest, which is held in memory. A file takes about 200.
const MANIFEST_MAX: u64 = 128 << 20;
const GUEST_MANIFEST_MAX: u64 = 8 << 20;

/// The bytes that a copy leaves free on a disk, and at most this share of a small one.
const FREE_MIN: u64 = 128 << 20;
const FREE_SHARE: u64 = 10;

/// The least charge of a write, so that a guest's limit on files is met too.
const CHARGE_MIN: u64 = 16 << 10;

/// One copy at the site that has the files.
struct CopyJob {
    /// For an import, the directory of the kept volumes.
    root: FileRoot,
    /// For an import, the new volume's directory.
    path: PathBuf,
    action: FileAction,
    /// For a read, what the archive must hold.
    recipient: Recipient,
    /// The home whose account is charged.
    home: Option<Home>,
    ticket: Option<Ticket>,
    /// Keeps containers and moves from a kept volume while it is written.
    _lock: Option<VolumeLock>,
}

fn path_of(action: &FileAction) -> PathBuf {
    match action {
        FileAction::Read { path } | FileAction::Write { path, .. } => path.into(),
        FileAction::Compare | FileAction::Fill | FileAction::Import { .. } => PathBuf::new(),
    }
}

fn check_fill(action: &FileAction, volume: Option<&str>) -> Result<(), ApiProblem> {
    if action.is_fill() && !volume.is_some_and(|name| is_path_volume(name) && is_volume_name(name)) {
        return Err(ApiProblem::new(Kind::Invalid, "only a volume with `+` in its name is compared or filled"));
    }
    Ok(())
}

fn check_import(name: &str, is_taken: bool) -> Result<(), ApiProblem> {
    // The volume for which a container has no name is kept under the container's name and a hash.
    let is_unnamed =
        name.rsplit_once('.').is_some_and(|(prefix, _)| is_volume_name(prefix) && is_unnamed_of(prefix, name));
    if !is_volume_name(name) && !is_unnamed {
        return Err(ApiProblem::new(Kind::Invalid, "a volume's name has at most 63 letters, digits, `_`, `.` and `-`"));
    }
    if is_taken {
        return Err(ApiProblem::new(Kind::Conflict, format!("the site keeps a volume `{name}` already"))
            .remedy("import under another name, or set that one aside with `--replace`"));
    }
    Ok(())
}

impl Commands {
    /// The caller's side: starts a copy where the files are, and returns its output.
    pub(crate) async fn copy(
        self: Arc<Self>,
        target: CopyTarget,
        caller: Caller,
        action: FileAction,
        input: mpsc::Receiver<ExecInput>,
    ) -> Result<mpsc::Receiver<ExecOutput>, ApiProblem> {
        let keeps_attributes =
            matches!(action, FileAction::Import { .. } | FileAction::Write { keep_owners: true, .. });
        let (target, operation) = match target {
            CopyTarget::Container(id) => (Target::Container(id), Operation::Copy(None, action)),
            CopyTarget::Volume { name, tenant, site } => {
                let (scope, state) = (self.volumes.scope(tenant), self.context.ledger.borrow().clone());
                match state.volumes_in_use(scope.scope).find(|(used, _)| *used == name) {
                    Some((_, id)) => (Target::Container(id), Operation::Copy(Some(name), action)),
                    None => (site.map_or(Target::ThisSite, Target::Site), Operation::CopyKept(scope, name, action)),
                }
            }
        };
        if keeps_attributes {
            self.check_keeps_attributes(target).await?;
        }
        self.session(target, caller, operation, input).await
    }

    /// Declines a site of 0.4.0, which would drop extended attributes, ACLs and the fractions of times without a word.
    pub(super) async fn check_keeps_attributes(&self, target: Target) -> Result<(), ApiProblem> {
        let site = match target {
            Target::Container(id) => self.context.ledger.borrow().container(&id).map(|known| known.owner),
            Target::Site(site) => Some(site),
            Target::ThisSite => None,
        };
        // The session itself reports a site that does not answer.
        let Some(site) = site.filter(|site| *site != self.context.me && !self.context.net.is_silent(site)) else {
            return Ok(());
        };
        if self.event_loop.core(move |core| core.site.is_ready_for(now(), &site, RELEASE_5_RULES)).await? {
            return Ok(());
        }
        let name = self.context.name_of(&site);
        let error = format!("{name} has not announced Godwit 0.5.0, before which a copy loses attributes and ACLs");
        Err(ApiProblem::new(Kind::Conflict, error).remedy("upgrade that site, or choose another"))
    }

    /// The owner's side, for a container or one of its named volumes.
    pub(super) async fn copy_here(
        &self,
        container: ContainerId,
        (volume, action): (Option<String>, FileAction),
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        check_fill(&action, volume.as_deref())?;
        if matches!(action, FileAction::Import { .. }) {
            return Err(ApiProblem::new(Kind::Conflict, "a container uses the volume")
                .remedy("remove that container, which keeps its volumes, or import under another name"));
        }
        // An `apply` that changes nothing does not fail for a handoff.
        let only_compares = action == FileAction::Compare;
        let request = match &action {
            FileAction::Compare => Request::KeepAwake,
            FileAction::Read { .. } => Request::CopyFiles,
            FileAction::Write { .. } | FileAction::Fill | FileAction::Import { .. } => Request::WriteFiles,
        };
        let claim = self.lifecycle.claim(container, request).await?;
        let ticket = if only_compares { None } else { Some(self.ticket(claim.clone()).await?) };
        let opened = self.context.runtime.file_root(container, volume, path_of(&action)).await;
        let (root, path) = opened.map_err(|error| match error.cause {
            ErrorKind::NotRunning => {
                engine(error).remedy("only its volumes can be reached now; `godwit start` starts it")
            }
            _ => engine(error),
        })?;
        let home = self.context.ledger.borrow().home(&container);
        self.run_copy(
            CopyJob { root, path, action, recipient: Recipient::Copy, home, ticket, _lock: None },
            inputs,
            out,
        )
        .await
    }

    /// The side of the site that keeps a volume, or is to.
    pub(super) async fn copy_kept(
        &self,
        of: VolumeScope,
        (name, action): (String, FileAction),
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        check_fill(&action, Some(&name))?;
        // A deployment has this site as its home, whoever sends it.
        let (own, home) = (self.volumes.scope(of.tenant.clone()), self.context.home(of.tenant.clone()));
        if !action.is_fill() && !action.is_read() && of != own {
            return Err(ApiProblem::new(
                Kind::Conflict,
                "a volume that another operator's site keeps can only be read",
            ));
        }
        let of = if action.is_read() { of } else { own };
        let _lock = if action.is_read() || action == FileAction::Compare {
            self.lifecycle.free_volumes(std::slice::from_ref(&name)).await?;
            None
        } else {
            Some(self.volumes.lock(&of, &name).await?)
        };
        let is_kept = self.volumes.names_here(&of).await?.contains(&name);
        let directory = kept_volumes_dir(&self.context.config.data_dir.join(ENGINE), of.scope).join(&name);
        let failed = |error: io::Error| ApiProblem::failed(&error);
        if let FileAction::Import { replace } = action {
            check_import(&name, is_kept && !replace)?;
            let scope = directory.with_file_name("");
            DirBuilder::new().recursive(true).mode(0o700).create(&scope).map_err(failed)?;
            let root = FileRoot::open(&scope, false).map_err(failed)?;
            let job = CopyJob {
                root,
                path: directory,
                action,
                recipient: Recipient::Copy,
                home: Some(home),
                ticket: None,
                _lock,
            };
            return self.run_copy(job, inputs, out).await;
        }
        if !is_kept && action != FileAction::Fill {
            return Err(not_kept(&name));
        }
        if !is_kept {
            self.volumes.check_new(&of, &name)?;
            if let Some(guest) = self.context.disk.guest_at(Some(&home)) {
                guest.admit(CHARGE_MIN).await?;
            }
            DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(failed)?;
            lineage::begin(&directory);
        }
        let root = FileRoot::open(&directory, is_path_volume(&name)).map_err(failed)?;
        let is_fetch =
            is_claim_volume(&name) && matches!(&action, FileAction::Read { path } if path == archive::WHOLE_CLAIM);
        let recipient = if is_fetch { Recipient::Import } else { Recipient::Copy };
        let job = CopyJob { root, path: path_of(&action), action, recipient, home: Some(home), ticket: None, _lock };
        self.run_copy(job, inputs, out).await
    }

    /// Sends a path in a directory that nothing changes.
    pub(super) async fn send_files(
        &self,
        directory: &Path,
        path: String,
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let (root, action) = (FileRoot::open(directory, false).map_err(|it| problem(&it))?, FileAction::Read { path });
        let job = CopyJob {
            root,
            path: path_of(&action),
            action,
            recipient: Recipient::Copy,
            home: None,
            ticket: None,
            _lock: None,
        };
        self.run_copy(job, inputs, out).await
    }

    async fn run_copy(
        &self,
        job: CopyJob,
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let ended = job.ticket.as_ref().map(|ticket| ticket.handoff.child_token()).unwrap_or_default();
        let _caller = ended.clone().drop_guard();
        let is_guest =
            job.home.as_ref().is_some_and(|home| home.tenant.is_some() || !self.context.admission().is_own(home));
        let writes = matches!(job.action, FileAction::Write { .. } | FileAction::Fill | FileAction::Import { .. });
        let disk = self.context.disk.guest_at(job.home.as_ref()).filter(|_| writes);
        let data = ReceiverStream::new(inputs).take_until(ended.clone().cancelled_owned()).map(|input| match input {
            ExecInput::Stdin { data } => Ok(Bytes::from(data.0)),
            ExecInput::Eof | ExecInput::Resize { .. } => Err(io::Error::other("the input ends early")),
        });
        let mut input = SyncIoBridge::new(StreamReader::new(data.boxed()));
        let link = CopyLink {
            runtime: Handle::current(),
            out: out.clone(),
            ended: ended.clone(),
            is_guest,
            disk: disk.clone(),
            unmeasured: Cell::new(0),
            refusal: Cell::new(None),
        };
        drop(out.send(Frame::Started).await);
        // A slow caller must not hold a thread of the blocking pool.
        let (done, result) = oneshot::channel();
        let work = move || {
            let result = job.run(&mut input, &link, &|file, bytes| link.charge(file, bytes));
            let result = result.map_err(|error| link.refusal.take().unwrap_or_else(|| problem(&error)));
            drop(job);
            drop(done.send(result));
        };
        std::thread::Builder::new().name("copy".into()).spawn(work).map_err(|error| ApiProblem::failed(&error))?;
        let result = result.await.map_err(|_| stopping())?;
        // Even a copy that has ended well may have been too late for the handoff.
        if ended.is_cancelled() {
            return Err(ApiProblem::new(Kind::Unavailable, "the copy was ended, because the container is migrating")
                .remedy("run the command again when `godwit ps` shows the container as running"));
        }
        if let Some(disk) = disk {
            disk.measure().await;
        }
        result.map(|()| Frame::Exec(ExecOutput::Exit { code: 0 }))
    }
}

fn problem(error: &io::Error) -> ApiProblem {
    let text = error.to_string().replace(char::is_control, "?");
    match error.kind() {
        io::ErrorKind::NotFound => ApiProblem::new(Kind::NotFound, text),
        io::ErrorKind::ReadOnlyFilesystem => ApiProblem::new(Kind::Invalid, text)
            .remedy("`godwit cp --volume` writes to a volume that is mounted read-only"),
        _ => ApiProblem::new(Kind::Failed, text),
    }
}

impl CopyJob {
    fn run(&self, input: &mut dyn BufRead, link: &CopyLink, budget: Budget<'_>) -> io::Result<()> {
        let mut output = BufWriter::with_capacity(Base64::CHUNK, link);
        let most = if link.is_guest { GUEST_MANIFEST_MAX } else { MANIFEST_MAX };
        match &self.action {
            FileAction::Read { .. } => {
                let tree = self.root.tree(&self.path, None, budget)?;
                let skipped = archive::pack_entries(&tree, &mut output, self.recipient)?;
                output.write_all(&archive::END)?;
                for path in skipped {
                    link.send(ExecOutput::Stderr { data: Base64(format!("{}\n", path.display()).into_bytes()) })?;
                }
            }
            FileAction::Write { name, keep_owners, .. } => {
                let tree = self.root.destination(&self.path, name.as_deref().map(OsStr::new), budget)?;
                archive::unpack(input, &tree, *keep_owners).and_then(|()| tree.sync())?;
            }
            FileAction::Import { replace } => StagedVolume::create(&self.path)?.import(input, *replace, budget)?,
            FileAction::Compare => fill::write_line(&fill::compare(&self.root, input, most, budget)?, &mut output)?,
            FileAction::Fill => fill::write_line(&fill::fill(&self.root, input, most, budget)?, &mut output)?,
        }
        output.flush()
    }
}

/// The copying thread's handle on its caller and on the site's limits.
struct CopyLink {
    runtime: Handle,
    out: mpsc::Sender<Frame>,
    ended: CancellationToken,
    is_guest: bool,
    disk: Option<GuestDisk>,
    /// The bytes that the account's last measurement may lack.
    unmeasured: Cell<u64>,
    /// The limit that has ended the copy.
    refusal: Cell<Option<ApiProblem>>,
}

impl CopyLink {
    fn send(&self, item: ExecOutput) -> io::Result<()> {
        let sent = self.runtime.block_on(self.ended.run_until_cancelled(self.out.send(Frame::Exec(item))));
        sent.and_then(Result::ok).ok_or_else(|| io::ErrorKind::BrokenPipe.into())
    }

    fn charge(&self, file: &File, bytes: u64) -> io::Result<()> {
        if self.ended.is_cancelled() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if bytes == 0 {
            return Ok(());
        }
        let system = fstatfs(file)?;
        // The pages would count for the daemon's memory, and not towards the container's limit.
        if self.is_guest && system.filesystem_type() == TMPFS_MAGIC {
            return Err(io::Error::other("a guest's files are not copied into a tmpfs; use `godwit exec -i`"));
        }
        let [free, all] = [system.blocks_available(), system.blocks()]
            .map(|blocks| blocks.saturating_mul(system.block_size().unsigned_abs()));
        if all > 0 && free.saturating_sub(bytes) < FREE_MIN.min(all / FREE_SHARE) {
            return Err(io::Error::other("the site's disk is too full; its operator must free space"));
        }
        let (Some(disk), bytes) = (&self.disk, bytes.max(CHARGE_MIN)) else { return Ok(()) };
        self.unmeasured.set(self.unmeasured.get().saturating_add(bytes));
        // A refusal has measured the account, with all that was written so far.
        if self.runtime.block_on(disk.admit(self.unmeasured.get())).is_err() {
            self.unmeasured.set(bytes);
            if let Err(refusal) = self.runtime.block_on(disk.admit(bytes)) {
                self.refusal.set(Some(refusal));
                return Err(io::ErrorKind::QuotaExceeded.into());
            }
        }
        Ok(())
    }
}

impl Write for &CopyLink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(Base64::CHUNK)];
        self.send(ExecOutput::Stdout { data: Base64(chunk.to_vec()) }).map(|()| chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
