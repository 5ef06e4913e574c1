//! The child process that plans, applies or removes a project for a caller of the API; see [`godwit_api::project_runs`].

use std::io;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::project_runs::{JobOutline, JobReport, ProjectJob, SOCKET};
use godwit_api::view::ProjectRunKind;
use godwit_project::client::ApiClient;
use godwit_project::compose::{ProjectArgs, used_variables};
use godwit_project::project::{self, ApplyFlags, Report};
use godwit_project::terminal::endpoint::Endpoint;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use rustix::process::{DumpableBehavior, Resource, Rlimit, chroot, getrlimit, set_dumpable_behavior, setrlimit};

/// The most memory: 32 times the size to which a project may expand.
const MEMORY_MAX: u64 = 512 << 20;

/// The most characters of an error, which has a line for each wrong key.
const ERROR_MAX: usize = 16 << 10;

/// The user and group without files or privileges.
const NOBODY: u32 = 65_534;

pub async fn run() -> Result<(), CliError> {
    let (api, out) = (ApiClient::at(Endpoint::Socket(SOCKET.into()), None, None)?, Out { json: false });
    let confined = confine();
    let ProjectJob { kind, file } = serde_json::from_reader(io::stdin().lock())
        .map_err(|error| CliError::Io { what: "read the job".to_owned(), source: error.into() })?;
    if let Err(error) = confined {
        let problem = ApiProblem::new(Kind::Failed, format!("cannot confine the process that reads the file: {error}"))
            .remedy("run `godwit apply` with it, or give the site CAP_SYS_CHROOT, CAP_SETUID and CAP_SETGID");
        return out.json_line(&Err::<(), _>(problem));
    }
    let flags = ApplyFlags {
        tenant: file.tenant.clone(),
        remove_orphans: file.remove_orphans,
        skip_unreachable: file.skip_unreachable,
        dry_run: kind == ProjectRunKind::Plan,
        no_build: true,
        timeout: project::TIMEOUT,
        ..ApplyFlags::default()
    };
    let variables = used_variables(file.env.as_deref().unwrap_or_default(), &file.compose);
    let (profiles, args) = (file.profiles.clone(), ProjectArgs::submitted(file));
    let named = args.named().filter(|_| kind == ProjectRunKind::Down);
    let project = named.map_or_else(|| args.load(&profiles), Ok);
    out.json_line(
        &project.as_ref().map(|project| JobOutline { project: project.name.clone(), variables }).map_err(problem),
    )?;
    let report = match kind {
        ProjectRunKind::Plan | ProjectRunKind::Apply => {
            // The site answers requests only after the outline, so the first reading knew no LANs.
            drop(project?);
            async { project::apply(&api, &project::load(&api, &args, &profiles).await?, &flags, out).await }.await
        }
        ProjectRunKind::Down => project::down(&api, project?, flags.tenant.as_deref(), false, out).await,
    };
    let Report { changes, failure } =
        report.unwrap_or_else(|error| Report { changes: Vec::new(), failure: Some(error) });
    out.json_line(&JobReport { changes, problem: failure.as_ref().map(problem) })
}

/// A second line behind the reader's own refusal of paths and large files. A site without root gets only the limit on memory.
fn confine() -> io::Result<()> {
    godwit_containers::migration::helpers::take_name(c"godwit-project");
    drop(std::fs::write("/proc/self/oom_score_adj", "500"));
    let most = Some(getrlimit(Resource::Data).maximum.map_or(MEMORY_MAX, |hard| hard.min(MEMORY_MAX)));
    setrlimit(Resource::Data, Rlimit { current: most, maximum: most })?;
    if Uid::effective().is_root() {
        chroot(".")?;
        // Unlike the system calls, libc's functions change all threads.
        setgroups(&[])?;
        setgid(Gid::from_raw(NOBODY))?;
        setuid(Uid::from_raw(NOBODY))?;
    }
    // Other processes of that user must not read the project's secrets, or reach the socket through `/proc`.
    Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
}

fn problem(error: &CliError) -> ApiProblem {
    let text = godwit_options::error::chain(error).chars().take(ERROR_MAX).collect();
    ApiProblem { kind: Kind::Invalid, code: None, error: text, remedy: error.remedy() }
}
