//! Runs `apply` and `down` for a caller of the API, each in a child process that executes the command line's code.
//!
//! ```text
//! site ── ProjectJob ─────────────────────► child     lines of JSON on its standard input and output
//!      ◄─ JobOutline, or a problem ─────────
//!      ◄─ requests of the API ──────────────          on a private socket, with the caller's rights
//!      ◄─ JobReport ────────────────────────
//! ```
//!
//! Invariant: the daemon parses no Compose file, and the child has neither its environment, its privileges nor a credential.

use std::collections::VecDeque;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use axum::{Extension, Router};
use futures::future::{OptionFuture, ready};
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixListener;
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::SiteHandle;
use super::caller::{Caller, UserRole};
use super::error::{ApiProblem, Kind};
use super::guard::Delegation;
use super::project_files::ProjectSlot;
use super::serve::accept;
use super::shares::Shares;
use super::users::DelegatedRights;
use super::view::{
    AppliedFile, ChangeOutcome, ProjectAction, ProjectChange, ProjectFile, ProjectRun, ProjectRunKind, ProjectRunState,
};

/// The child's hidden subcommand.
pub const SUBCOMMAND: &str = "run-project";

/// The child's socket, in its working directory.
pub const SOCKET: &str = "api.sock";

/// The time in which a file must be read.
const PARSE_WAIT: Duration = Duration::from_secs(30);

/// The longest run. Each of its images may take an hour.
const RUN_WAIT: Duration = Duration::from_secs(6 * 3600);

/// The most ended runs that are kept for one tenant, and the most notes of a run, each with its most characters.
const ENDED_MAX: usize = 16;
const NOTES_MAX: usize = 500;
const NOTE_MAX: usize = 500;

/// The child's task. `down` has only the name and the tenant of a file.
#[derive(Serialize, Deserialize)]
pub struct ProjectJob {
    pub kind: ProjectRunKind,
    pub file: ProjectFile,
}

/// The child's first answer, once it has read the file.
#[derive(Serialize, Deserialize)]
pub struct JobOutline {
    pub project: String,
    /// See `AppliedFile::variables`.
    pub variables: Vec<String>,
}

/// The child's result.
#[derive(Serialize, Deserialize)]
pub struct JobReport {
    pub changes: Vec<ProjectChange>,
    pub problem: Option<ApiProblem>,
}

impl JobReport {
    /// Whether the run has succeeded, or has changed a container before it failed.
    fn has_effect(&self) -> bool {
        let is_made =
            |it: &ProjectChange| it.outcome == Some(ChangeOutcome::Done) && it.action != ProjectAction::Unchanged;
        self.problem.is_none() || self.changes.iter().any(is_made)
    }

    fn cut_off(why: &str) -> Self {
        let error = format!("the run was cut off, and may have changed some containers: {why}");
        Self { changes: Vec::new(), problem: Some(ApiProblem::new(Kind::Failed, error).remedy("run it again")) }
    }
}

/// The runs since the site's start, the newest first.
#[derive(Clone)]
pub(super) struct ProjectRuns {
    runs: Arc<Mutex<VecDeque<ProjectRun>>>,
    /// The API that the children get.
    routes: Router,
    site: SiteHandle,
    /// The directory of the applied files, if they are kept.
    files: Option<PathBuf>,
    shares: Shares,
    stopping: CancellationToken,
}

impl ProjectRuns {
    pub fn new(routes: Router, site: SiteHandle, files: Option<PathBuf>, stopping: CancellationToken) -> Self {
        Self { runs: Arc::default(), routes, site, files, shares: Shares::default(), stopping }
    }

    pub fn slot(&self, project: &str, tenant: Option<String>) -> Option<ProjectSlot> {
        Some(ProjectSlot::new(self.site.clone(), self.files.clone()?, project.to_owned(), tenant))
    }

    /// The runs that a caller may see; with an id, only that one.
    pub fn seen_by(&self, caller: &Caller, id: Option<&str>) -> Vec<ProjectRun> {
        let is_own = |run: &ProjectRun| caller.role == UserRole::Admin || run.user == caller.name;
        let is_seen = |run: &&ProjectRun| {
            is_own(run) && caller.sees_tenant(run.tenant.as_deref(), false) && id.is_none_or(|id| id == run.run)
        };
        self.runs.lock().iter().filter(is_seen).cloned().collect()
    }

    /// Returns once the file is read. The run then goes on without its caller.
    pub async fn start(self, job: ProjectJob, delegation: Delegation) -> Result<ProjectRun, ApiProblem> {
        let place = self.shares.take_project_run(&delegation.caller)?;
        let (mut worker, listener) = Worker::spawn().map_err(|error| ApiProblem::failed(&error))?;
        let JobOutline { project, variables } =
            timeout(scaled(PARSE_WAIT), worker.begin(&job)).await.ok().flatten().unwrap_or_else(|| {
                Err(ApiProblem::new(
                    Kind::Invalid,
                    "the file cannot be read within the site's limits of time and memory",
                )
                .remedy("run `godwit apply` with it"))
            })?;
        let slot = self.slot(&project, job.file.tenant.clone()).filter(|_| job.kind != ProjectRunKind::Plan);
        let earlier = OptionFuture::from(slot.as_ref().map(ProjectSlot::load)).await.transpose()?.flatten();
        let run = self.register(project, &job, &delegation.caller)?;
        let (ProjectFile { compose, profiles, .. }, user, applied_ms) = (job.file, run.user.clone(), run.started_ms);
        let applies = job.kind == ProjectRunKind::Apply;
        let (id, ended) = (run.run.clone(), self.stopping.child_token());
        let routes = self.routes.clone().layer(Extension(delegation.clone()));
        tokio::spawn(accept(listener, routes, ended.clone(), |_| None, |stream| ready(Ok(stream))));
        tokio::spawn(async move {
            let _held = (place, ended.drop_guard());
            let revoked = OptionFuture::from(delegation.rights.as_ref().map(DelegatedRights::ended));
            let report = tokio::select! {
                biased;
                Some(why) = revoked => JobReport::cut_off(&why.error),
                report = timeout(RUN_WAIT, worker.finish(|note| self.add_note(&id, note))) => {
                    report.ok().flatten().unwrap_or_else(|| JobReport::cut_off("its process has died, or took too long"))
                }
            };
            let file =
                AppliedFile { compose, variables, profiles, user, applied_ms, outdated: report.problem.is_some() };
            let applied = (applies && report.has_effect()).then_some(file);
            if let Some(slot) = slot
                && let Err(problem) = slot.save(applied, &delegation.caller, earlier).await
            {
                self.add_note(&id, &format!("the site cannot keep the project's file: {}", problem.error));
            }
            self.end(&id, report);
        });
        Ok(run)
    }

    fn register(&self, project: String, job: &ProjectJob, caller: &Caller) -> Result<ProjectRun, ApiProblem> {
        let (mut runs, tenant) = (self.runs.lock(), job.file.tenant.clone());
        let is_rival = |run: &&ProjectRun| {
            (run.state, &run.project, &run.tenant) == (ProjectRunState::Running, &project, &tenant)
                && run.kind != ProjectRunKind::Plan
        };
        if let Some(rival) = runs.iter().find(is_rival) {
            return Err(ApiProblem::new(Kind::Conflict, format!("`{}` is changing the project {project}", rival.user))
                .remedy("try again when that has ended"));
        }
        let mut places = 0..ENDED_MAX;
        runs.retain(|run| run.state == ProjectRunState::Running || run.tenant != tenant || places.next().is_some());
        let run = ProjectRun {
            run: format!("{:016x}", rand::random::<u64>()),
            kind: job.kind,
            project,
            tenant,
            user: caller.name.clone(),
            started_ms: now(),
            state: ProjectRunState::Running,
            notes: Vec::new(),
            changes: Vec::new(),
            error: None,
            remedy: None,
        };
        runs.push_front(run.clone());
        Ok(run)
    }

    fn add_note(&self, id: &str, note: &str) {
        if let Some(ProjectRun { notes, .. }) = self.runs.lock().iter_mut().find(|run| run.run == id) {
            if notes.len() == NOTES_MAX {
                notes.splice(..2, ["earlier notes are left out".to_owned()]);
            }
            notes.push(note.trim_start_matches("note: ").chars().take(NOTE_MAX).collect());
        }
    }

    fn end(&self, id: &str, JobReport { changes, problem }: JobReport) {
        if let Some(run) = self.runs.lock().iter_mut().find(|run| run.run == id) {
            (run.changes, run.state) = (changes, ProjectRunState::Done);
            if let Some(ApiProblem { error, remedy, .. }) = problem {
                (run.state, run.error, run.remedy) = (ProjectRunState::Failed, Some(error), remedy);
            }
        }
    }
}

/// The child process. Dropping it kills it.
struct Worker {
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
    _directory: tempfile::TempDir,
}

impl Worker {
    /// The child's requests wait until the listener is served.
    fn spawn() -> io::Result<(Self, UnixListener)> {
        let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        // The child reaches its socket without privileges. The outer directory keeps all other users away from it.
        let root = directory.path().join("root");
        fs::create_dir(&root)?;
        let listener = UnixListener::bind(root.join(SOCKET))?;
        fs::set_permissions(&root, Permissions::from_mode(0o755))?;
        fs::set_permissions(root.join(SOCKET), Permissions::from_mode(0o666))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(SUBCOMMAND).current_dir(&root).kill_on_drop(true).env_clear();
        command.envs(std::env::var_os("LD_LIBRARY_PATH").map(|paths| ("LD_LIBRARY_PATH", paths)));
        command
            .env(godwit_os::deadline::VARIABLE, godwit_os::deadline::scale().to_string())
            .env("TOKIO_WORKER_THREADS", "1");
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let answers = BufReader::new(child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).lines();
        Ok((Self { child, answers, _directory: directory }, listener))
    }

    async fn answer<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.answers.next_line().await.ok()??).ok()
    }

    /// None if the child has died.
    async fn begin(&mut self, job: &ProjectJob) -> Option<Result<JobOutline, ApiProblem>> {
        self.child.stdin.take()?.write_all(&serde_json::to_vec(job).ok()?).await.ok()?;
        self.answer().await
    }

    async fn finish(mut self, note: impl Fn(&str)) -> Option<JobReport> {
        let mut notes = BufReader::new(self.child.stderr.take()?).lines();
        let relay = async {
            while let Ok(Some(line)) = notes.next_line().await {
                note(&line);
            }
        };
        tokio::join!(self.answer(), relay).0
    }
}
