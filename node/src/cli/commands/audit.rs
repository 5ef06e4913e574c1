//! `godwit audit`: verifies a ledger from its genesis and names the first bad block. It also verifies exported logs of
//! actions, and writes a report.

mod chronicle;
mod logs;
mod report;
#[cfg(test)]
mod tests;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chronicle::Chronicle;
use clap::Args;
use godwit_ledger::audit::{Auditor, Checkpoint, Fault, Finding, Progress, Report, Stored};
use godwit_ledger::block::Block;
use godwit_ledger::genesis::{BadGenesis, VersionedGenesis};
use godwit_ledger::recover::{Accepted, Break};
use godwit_ledger::refusal::Refusal;
use godwit_ledger::rules::{Applied, BadBlock};
use godwit_ledger::store::StoreError;
use godwit_options::error::chain;
use godwit_os::file::{PendingFile, WriteOptions};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment, or_dash, span};
use godwit_protocol::Hash;
use logs::{CheckedLog, ExportedLog};
use serde::Serialize;

use crate::cli::blocking::on_thread;
use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::ledger_source::{LedgerSource, SourceArgs, fork_warning, trusted_genesis};
use crate::cli::period::Period;

/// Arguments of `godwit audit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit audit /var/lib/godwit
  godwit audit --genesis genesis.toml ./copy-of-faro
  godwit audit --live
  godwit audit --checkpoint 4711:0f3c...9a /var/lib/godwit
  godwit audit --log porto.log --log faro.log ./data
  godwit audit --report q4.html --since 2026-10-01 --until 2026-12-31 ./data

Exits with 1 if a block is bad or the copy has lost blocks. Otherwise it prints the tip, the hash of the last block.
Pass the height and tip as `--checkpoint` to a later audit to skip the certificates up to that block.
It also exits with 1 at a recovery of a lost quorum, unless `--accept-recovery` has the hash that it prints.")]
#[command(group = clap::ArgGroup::new("details").multiple(true), mut_arg("since", |arg| arg.requires("details")), mut_arg("until", |arg| arg.requires("details")))]
pub struct AuditArgs {
    #[command(flatten)]
    pub source: SourceArgs,
    /// The trusted genesis file [default: the configured one]
    #[arg(long, value_name = "FILE")]
    pub genesis: Option<PathBuf>,
    /// A trusted block, by height and hash
    #[arg(long, value_name = "HEIGHT:HASH")]
    pub checkpoint: Option<Checkpoint>,
    #[command(flatten)]
    pub accept: AcceptArgs,
    /// Also verify and list a file of `godwit user log --export` (repeatable)
    #[arg(long = "log", value_name = "FILE", group = "details")]
    logs: Vec<PathBuf>,
    /// Write a report of the period, as one HTML file
    #[arg(long, value_name = "FILE", group = "details")]
    report: Option<PathBuf>,
    #[command(flatten)]
    period: Period,
    /// Show a user in the report in place of a hashed name, by the key of `godwit user disclose` (repeatable)
    #[arg(long, value_name = "NAME=KEY", value_parser = disclosed, requires = "report")]
    disclosed: Vec<(String, Hash)>,
}

fn disclosed(text: &str) -> Result<(String, Hash), &'static str> {
    let parse = |(name, key): (&str, &str)| Some((name.to_owned(), key.parse().ok()?));
    text.rsplit_once('=').and_then(parse).ok_or("expected NAME=KEY, as `godwit user disclose` prints it")
}

/// What `godwit audit` found.
#[derive(Debug, Serialize)]
#[serde(tag = "verdict", rename_all = "kebab-case")]
#[allow(clippy::large_enum_variant)] // An audit makes one.
pub enum Audited {
    /// Every block verifies.
    Ok(AuditSummary),
    /// A block does not.
    Bad {
        /// The height that was due; 0 for the genesis.
        height: u64,
        /// What is wrong there, with all its causes.
        reason: String,
        /// Whether the block may be sound, and only a later release can verify it.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        needs_upgrade: bool,
    },
    /// Every block verifies up to a recovery that is not accepted.
    Recovery(Break),
    /// Every block verifies, and a log of actions does not.
    BadLog(AuditSummary),
}

/// The figures of a ledger that verified, and the audit's speed.
#[derive(Debug, Serialize)]
pub struct AuditSummary {
    /// The ledger in figures.
    #[serde(flatten)]
    pub report: Report,
    /// What was trusted besides the genesis.
    pub checkpoint: Option<Checkpoint>,
    /// How long it took.
    pub took_ms: u64,
    /// Signatures verified in a second.
    pub signatures_per_s: u64,
}

/// The output of `godwit audit`.
#[derive(Serialize)]
struct Outcome {
    #[serde(flatten)]
    audited: Audited,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    logs: Vec<CheckedLog>,
}

/// `godwit audit`.
pub async fn audit(
    args: AuditArgs,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let genesis = trusted_genesis(args.genesis.as_deref(), config)?;
    let source = LedgerSource::open(&args.source, 1, api).await?;
    source.require_genesis_base()?;
    args.period.check()?;
    let logs = args.logs.iter().map(|file| ExportedLog::read(file)).collect::<Result<Vec<_>, _>>()?;
    let create =
        |path| PendingFile::create(path, WriteOptions::ATOMIC.concurrent()).map_err(CliError::file("create", path));
    let report = args.report.as_deref().map(|path| create(path).map(|file| (path, file))).transpose()?;
    let mut chronicle =
        (report.is_some() || !logs.is_empty()).then(|| Chronicle::new(&genesis.body, args.period, report.is_some()));
    let (bar, trusted) = (out.progress("audit"), (args.checkpoint, args.accept.accepted()));
    let (mesh, shown) = (genesis.body.name.clone(), bar.clone());
    let replayed = on_thread("audit", move || {
        let mut observe =
            |block: &Block, applied: &Applied| chronicle.iter_mut().for_each(|it| it.follow(block, applied));
        let mut progress = |at, took| shown.set_message(progress_text(at, took));
        // A block below the first one does not belong there, and is found.
        (source.blocks(0, |blocks| audit_blocks(&genesis, trusted, blocks, &mut progress, &mut observe)), chronicle)
    })
    .await?;
    bar.finish_and_clear();
    let outcome = match replayed {
        (Audited::Ok(summary), Some(mut chronicle)) => {
            let logs: Vec<_> = logs.into_iter().map(|log| log.check(&chronicle, &summary.report)).collect();
            if let Some((path, file)) = report {
                for (user, _) in args.disclosed.iter().filter(|(user, key)| !chronicle.disclose(user, key)) {
                    out.remark(&format!("warning: no record has the hash of `{user}` with that key"));
                }
                let page = report::render(mesh.as_str(), &summary, &logs, chronicle);
                let written = file.file().write_all(page.as_bytes()).and_then(|()| Ok(file.commit()?));
                written.map_err(CliError::file("write", path))?;
                out.remark(&format!("wrote the report {}", path.display()));
            }
            let verdict = if logs.iter().all(|log| log.problem.is_none()) { Audited::Ok } else { Audited::BadLog };
            Outcome { audited: verdict(summary), logs }
        }
        (audited, _) => Outcome { audited, logs: Vec::new() },
    };
    out.show(&outcome, |outcome| audited_text(&outcome.audited, &outcome.logs))?;
    match outcome.audited {
        Audited::Ok(_) => Ok(()),
        Audited::BadLog(_) => {
            let problem = |log: &CheckedLog| Some(format!("{} does not verify: {}", log.file, log.problem.as_ref()?));
            Err(CliError::Verdict(format!(
                "audit: {}",
                outcome.logs.iter().filter_map(problem).collect::<Vec<_>>().join("; ")
            )))
        }
        Audited::Recovery(at) => Err(recoveries::stopped("audit", at)),
        Audited::Bad { height, reason, needs_upgrade: true } => {
            Err(CliError::Verdict(format!("audit: cannot verify block {height}: {reason}")))
        }
        Audited::Bad { height, reason, .. } => {
            Err(CliError::Verdict(format!("audit: block {height} is bad: {reason}")))
        }
    }
}

/// Verifies blocks from height 1 on, and reports the position and elapsed time to `progress`.
pub fn audit_blocks<B, E>(
    genesis: &VersionedGenesis,
    (checkpoint, accepted): (Option<Checkpoint>, Accepted),
    blocks: impl IntoIterator<Item = Result<B, E>>,
    progress: &mut dyn FnMut(Progress, Duration),
    observe: &mut dyn FnMut(&Block, &Applied),
) -> Audited
where
    B: Into<Stored>,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let begun = Instant::now();
    let audited = Auditor::founded(genesis).and_then(|auditor| {
        auditor.trusting(checkpoint).accepting(accepted).replay(
            blocks,
            &mut |at| progress(at, begun.elapsed()),
            observe,
        )
    });
    match audited {
        Ok(report) => {
            let took = begun.elapsed();
            let (took_ms, signatures_per_s) = (millis(took), per_second(report.signatures, took));
            Audited::Ok(AuditSummary { report, checkpoint, took_ms, signatures_per_s })
        }
        Err(Finding { fault: Fault::Recovery(at), .. }) => Audited::Recovery(at),
        Err(Finding { height, fault, .. }) => {
            Audited::Bad { height: height.0, reason: chain(&fault), needs_upgrade: needs_upgrade(&fault) }
        }
    }
}

/// Whether a fault says only that a later release has written the ledger.
fn needs_upgrade(fault: &Fault) -> bool {
    match fault {
        Fault::Genesis(BadGenesis::Rules(_))
        | Fault::Block(BadBlock::Rules(_) | BadBlock::Refused { source: Refusal::UnknownRules(_), .. }) => true,
        Fault::Unreadable(error) => {
            let first: &(dyn std::error::Error + 'static) = error.as_ref();
            std::iter::successors(Some(first), |error| error.source()).any(|error| {
                matches!(error.downcast_ref(), Some(StoreError::OtherVersion { .. } | StoreError::TooNew { .. }))
            })
        }
        _ => false,
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The rate of `count` over `span`, per second.
pub fn per_second(count: u64, span: Duration) -> u64 {
    count.saturating_mul(1000) / millis(span).max(1)
}

fn progress_text(at: Progress, took: Duration) -> String {
    let (blocks, signatures) = (per_second(at.height.0, took), per_second(at.signatures, took));
    format!("audit: block {}, {} signatures; {blocks} blocks/s, {signatures} signatures/s", at.height, at.signatures)
}

pub(in crate::cli) fn audited_text(audited: &Audited, logs: &[CheckedLog]) -> String {
    let (Audited::Ok(verified) | Audited::BadLog(verified)) = audited else { return String::new() };
    let report = &verified.report;
    let kinds: Vec<_> = report.records.iter().map(|(kind, n)| format!("{n} {kind}")).collect();
    let took = span(godwit_protocol::Millis(verified.took_ms));
    let trusted = verified
        .checkpoint
        .map(|trusted| format!("block {} by its hash: the certificates up to it were not verified", trusted.height));
    let mut rows = vec![
        ("mesh", report.mesh.to_string()),
        ("blocks", format!("{}, the last at {} UTC", report.height, moment(report.time))),
        ("tip", report.tip.to_string()),
        ("state root", report.root.to_string()),
        ("records", or_dash(Some(kinds.join(", ")))),
        ("members", report.members.to_string()),
        ("containers", report.containers.to_string()),
        ("open offers", report.open_offers.to_string()),
        ("signatures", format!("{} verified in {took}, {}/s", report.signatures, verified.signatures_per_s)),
    ];
    rows.extend(trusted.map(|trusted| ("trusted", trusted)));
    rows.extend(report.recoveries.iter().map(|at| ("recovery", recoveries::passed(at))));
    rows.extend(fork_warning(&report.forkable).map(|warning| ("warning", warning)));
    let mut text = fields(&rows);
    text.extend(logs.iter().map(CheckedLog::text));
    if matches!(audited, Audited::Ok(_)) {
        text.push_str(&format!("{}\n", console::style("audit: OK").green().bold()));
    }
    text
}
