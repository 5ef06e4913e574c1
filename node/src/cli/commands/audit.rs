//! `godwit audit`: verifies a ledger from its genesis and names the first bad block.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use godwit_ledger::audit::{Auditor, Checkpoint, Fault, Finding, Progress, Report, Stored};
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::recover::{Accepted, Break};
use serde::Serialize;

use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::ledger_source::{LedgerSource, SourceArgs, trusted_genesis};
use crate::client::ApiClient;
use crate::error::chain;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;
use crate::terminal::output::table::{fields, moment, or_dash, span};

/// Arguments of `godwit audit`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit audit /var/lib/godwit
  godwit audit --genesis genesis.toml ./copy-of-faro
  godwit audit --live
  godwit audit --checkpoint 4711:0f3c...9a /var/lib/godwit

Names the first bad block and exits with 1 if there is one. Otherwise it prints the tip, the hash of the last block.
Pass the height and tip as `--checkpoint` to a later audit to skip the certificates up to that block.
It also exits with 1 at a recovery of a lost quorum, unless `--accept-recovery` has the hash that it prints.")]
#[allow(missing_docs)] // flattened fields have no help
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
    },
    /// Every block verifies up to a recovery that is not accepted.
    Recovery(Break),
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

/// `godwit audit`.
pub async fn audit(
    args: AuditArgs,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let genesis = trusted_genesis(args.genesis.as_deref(), config)?;
    let source = LedgerSource::open(&args.source, 1, api)?;
    source.require_genesis_base()?;
    let bar = out.progress("audit");
    let (shown, trusted) = (bar.clone(), (args.checkpoint, args.accept.accepted()));
    let verified = tokio::task::spawn_blocking(move || {
        // A block below the first one does not belong there, and is found.
        source.blocks(0, |blocks| {
            audit_trusting(&genesis, trusted, blocks, &mut |at, took| shown.set_message(progress_text(at, took)))
        })
    });
    let audited =
        verified.await.map_err(|error| CliError::Part { what: "audit", source: error.into(), remedy: None })?;
    bar.finish_and_clear();
    out.show(&audited, audited_text)?;
    match audited {
        Audited::Ok(_) => Ok(()),
        Audited::Recovery(at) => Err(recoveries::stopped("audit", at)),
        Audited::Bad { height, reason } if reason.ends_with("upgrade godwit") => {
            Err(CliError::Verdict(format!("audit: cannot verify block {height}: {reason}")))
        }
        Audited::Bad { height, reason } => Err(CliError::Verdict(format!("audit: block {height} is bad: {reason}"))),
    }
}

/// Verifies blocks from height 1 on, and reports the position and elapsed time to `progress`.
pub fn audit_blocks<B, E>(
    genesis: &VersionedGenesis,
    checkpoint: Option<Checkpoint>,
    blocks: impl IntoIterator<Item = Result<B, E>>,
    progress: &mut dyn FnMut(Progress, Duration),
) -> Audited
where
    B: Into<Stored>,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    audit_trusting(genesis, (checkpoint, Accepted::default()), blocks, progress)
}

fn audit_trusting<B, E>(
    genesis: &VersionedGenesis,
    (checkpoint, accepted): (Option<Checkpoint>, Accepted),
    blocks: impl IntoIterator<Item = Result<B, E>>,
    progress: &mut dyn FnMut(Progress, Duration),
) -> Audited
where
    B: Into<Stored>,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let begun = Instant::now();
    let audited = Auditor::founded(genesis).and_then(|auditor| {
        auditor.trusting(checkpoint).accepting(accepted).run(blocks, &mut |at| progress(at, begun.elapsed()))
    });
    match audited {
        Ok(report) => {
            let took = begun.elapsed();
            let (took_ms, signatures_per_s) = (millis(took), per_second(report.signatures, took));
            Audited::Ok(AuditSummary { report, checkpoint, took_ms, signatures_per_s })
        }
        Err(Finding { fault: Fault::Recovery(at), .. }) => Audited::Recovery(at),
        Err(finding) => Audited::Bad { height: finding.height.0, reason: chain(&finding.fault) },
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

pub(in crate::cli) fn audited_text(audited: &Audited) -> String {
    let Audited::Ok(verified) = audited else { return String::new() };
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
    let mut text = fields(&rows);
    text.push_str(&format!("{}\n", console::style("audit: OK").green().bold()));
    text
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use godwit_protocol::Hash;

    use super::*;

    #[test]
    fn an_audit_stops_at_a_recovery_until_it_has_its_hash_and_then_names_it() {
        let (genesis, chain) = recoveries::testing::recovered();
        let hash = chain[1].block.header.hash();
        let accepting = |hash: Hash| {
            let blocks = chain.iter().cloned().map(Ok::<_, Infallible>);
            audit_trusting(&genesis, (None, Accepted::new([hash], [])), blocks, &mut |_, _| ())
        };
        let stopped = serde_json::to_value(accepting(Hash::ZERO)).unwrap();
        assert_eq!(stopped, serde_json::json!({ "verdict": "recovery", "height": 2, "block": hash }));

        let passed = accepting(hash);
        assert!(audited_text(&passed).contains(&format!("block 2 was accepted without a quorum; its hash is {hash}")));
        assert_eq!(serde_json::to_value(&passed).unwrap()["recoveries"][0]["block"], hash.to_string());
    }
}
