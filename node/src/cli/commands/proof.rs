//! `godwit prove` and `verify`: write and check a proof of one record, which needs no copy of the ledger.

use std::fs::File;
use std::io::{IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use godwit_api::request::FOUND_MAX;
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::ActorView;
use godwit_config::storage::genesis;
use godwit_daemon_core::history::History;
use godwit_ledger::audit::Forkable;
use godwit_ledger::block::Height;
use godwit_ledger::genesis::Genesis;
use godwit_ledger::light::bundle::{BadBundle, Bundle, FRAMED_VERSION, MAGIC, MAX_BUNDLE, Proved};
use godwit_ledger::light::validator_chain::{BadLineage, BadLink};
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment};
use godwit_protocol::{MeshId, Message, RecordId, SiteId};
use serde::Serialize;

use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::ledger_source::{archive, fork_warning, trusted_genesis};

/// Arguments of `godwit prove`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit log
  godwit prove 9c1f > receipt.proof
  godwit prove --dir ./copy-of-faro --genesis genesis.toml --out receipt.proof 9c1f")]
pub struct ProveArgs {
    /// Record id or unique id prefix
    pub record: String,
    /// Read a site's data directory, or a copy of it, instead of the running site
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// The mesh's genesis file, for --dir [default: the configured one]
    #[arg(long, value_name = "FILE", requires = "dir")]
    pub genesis: Option<PathBuf>,
    /// The file to write [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    pub out: Option<PathBuf>,
    #[command(flatten)]
    pub accept: AcceptArgs,
}

/// `godwit prove`.
pub async fn prove(
    args: &ProveArgs,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    if args.out.is_none() && std::io::stdout().is_terminal() {
        return Err(CliError::Input {
            what: "prove".to_owned(),
            reason: "a proof is binary, and standard output is a terminal".to_owned(),
            remedy: "write it to a file: `--out FILE`, or `> FILE`".to_owned(),
        });
    }
    let bytes = match &args.dir {
        Some(dir) => from_copy(dir, &args.record, &trusted_genesis(args.genesis.as_deref(), config)?.body)?,
        None => api()?.bytes(&["v1", "records", &args.record, "proof"], &[]).await?,
    };
    // Verify the proof before an auditor has to.
    let proved = Bundle::from_bytes(&bytes).and_then(|bundle| bundle.check_accepting(&args.accept.accepted()));
    let proved = proved.map_err(|bad| {
        let invalid = || CliError::Verdict(format!("the proof made from this ledger is invalid: {}", chain(&bad)));
        at_recovery("prove", &bad).unwrap_or_else(invalid)
    })?;
    recoveries::remark(&proved.recoveries, out);
    match &args.out {
        Some(file) => std::fs::write(file, &bytes).map_err(CliError::file("write the proof", file)),
        None => {
            let mut stdout = std::io::stdout().lock();
            let written = stdout.write_all(&bytes).and_then(|()| stdout.flush());
            written.map_err(|source| CliError::Io { what: "print".to_owned(), source })
        }
    }
}

/// The error for a proof that is valid up to a recovery which is not accepted.
fn at_recovery(command: &str, bad: &BadBundle) -> Option<CliError> {
    match bad {
        BadBundle::Lineage(BadLineage::Link { source: BadLink::Recovery(at), .. }) => {
            Some(recoveries::stopped(command, *at))
        }
        _ => None,
    }
}

fn from_copy(dir: &Path, record: &str, genesis: &Genesis) -> Result<Vec<u8>, CliError> {
    let failed = |source: Box<dyn std::error::Error + Send + Sync>| CliError::Part {
        what: "prove the record",
        source,
        remedy: Some("`godwit audit` checks whether the copy is intact".to_owned()),
    };
    let archive = archive(dir)?;
    let id: RecordId = match record.parse() {
        Ok(id) => id,
        Err(_) => {
            let found = archive.find(record, FOUND_MAX).map_err(|error| failed(error.into()))?;
            let candidates: Vec<_> = found.into_iter().map(|id| Candidate { id, name: String::new() }).collect();
            one("record", record, &candidates).map_err(ApiError::Refused)?
        }
    };
    let bundle = archive.prove(genesis, &id).map_err(|error| failed(error.into()))?;
    let bundle = bundle.ok_or_else(|| CliError::Input {
        what: record.to_owned(),
        reason: "this copy holds no such record".to_owned(),
        remedy: "`godwit export` lists the records of a copy".to_owned(),
    })?;
    bundle.to_bytes().map_err(|error| failed(error.into()))
}

/// Arguments of `godwit verify`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit verify --genesis genesis.toml receipt.proof
  godwit verify --mesh 5f0c...e1 receipt.proof

Exits with 1 if the proof is invalid. It also does without `--genesis` or `--mesh`, because anyone can create a mesh for a proof.")]
pub struct VerifyArgs {
    /// The proof file, or - for standard input
    pub file: PathBuf,
    /// The trusted genesis file
    #[arg(long, value_name = "FILE", conflicts_with = "mesh")]
    pub genesis: Option<PathBuf>,
    /// The trusted mesh id
    #[arg(long, value_name = "ID")]
    pub mesh: Option<MeshId>,
    #[command(flatten)]
    pub accept: AcceptArgs,
}

/// The output of `godwit verify`.
#[derive(Serialize)]
pub(in crate::cli) struct VerifiedProof {
    verdict: &'static str,
    /// Whether the mesh is the one that was asked for; else its id is only what the file says.
    trusted: bool,
    mesh_name: String,
    author_name: Option<String>,
    summary: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    actor: Option<ActorView>,
    #[serde(flatten)]
    proved: Proved,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    forkable: Vec<Forkable>,
    #[serde(skip)]
    signer_names: Vec<String>,
}

/// `godwit verify`.
pub fn verify(args: &VerifyArgs, out: Out) -> Result<(), CliError> {
    let bytes = read(&args.file)?;
    let bad =
        |reason: String| CliError::Verdict(format!("verify: {} is not a valid proof: {reason}", args.file.display()));
    let bundle = Bundle::from_bytes(&bytes).map_err(|error| match error {
        BadBundle::Version(version) if version > FRAMED_VERSION => bad(format!("{error}: upgrade godwit")),
        _ => bad(chain(&error)),
    })?;
    let proved = bundle.check_accepting(&args.accept.accepted());
    let proved = proved.map_err(|error| at_recovery("verify", &error).unwrap_or_else(|| bad(chain(&error))))?;
    let wanted = match &args.genesis {
        Some(file) => Some(genesis::load(file)?.mesh()),
        None => args.mesh,
    };
    if let Some(wanted) = wanted.filter(|wanted| *wanted != proved.mesh) {
        return Err(bad(format!("it belongs to mesh {}, not to {wanted}", proved.mesh)));
    }
    // `Proved` lacks the record's attributes, which have its actor, and the time of a change that was made while cut off.
    let summary = summary(&bundle.genesis, &bundle.attested.record.body.message);
    let actor = History::founded(&bundle.genesis).actor_of(&bundle.attested.record.body.message);
    let forkable = forkable(&bundle, &proved);
    out.show(&VerifiedProof { summary, actor, forkable, ..describe(&bundle.genesis, proved, wanted) }, proof_text)?;
    wanted.map(drop).ok_or_else(|| CliError::Input {
        what: format!("verify {}", args.file.display()),
        reason: "it proves nothing without a mesh id that you trust: its author could have created a mesh for it".to_owned(),
        remedy: "pass `--mesh ID` or `--genesis FILE`. At a site that you trust, `godwit status --json` prints the id as `mesh`"
            .to_owned(),
    })
}

/// The blocks at which the proof shows that one validator could have forked the ledger: those of a sole validator, and the
/// proved block if two of three have decided it.
fn forkable(bundle: &Bundle, proved: &Proved) -> Vec<Forkable> {
    let (mut found, mut from) = (Vec::new(), Height(1));
    // The validators that sign a link have decided every block since the previous link.
    for link in bundle.lineage.links.iter().chain([&bundle.attested]) {
        let to = link.header.height;
        if from <= to && link.certificate.signatures.len() == 1 && proved.recoveries.iter().all(|at| at.height != to) {
            found.push(Forkable { from, to, validators: 1 });
        }
        from = to.next();
    }
    if (proved.signers.len(), proved.validators) == (2, 3) {
        found.push(Forkable { from: proved.height, to: proved.height, validators: 3 });
    }
    found
}

fn read(file: &Path) -> Result<Vec<u8>, CliError> {
    let read = if file == Path::new("-") { read_from(std::io::stdin()) } else { File::open(file).and_then(read_from) };
    read.map_err(CliError::file("read the proof", file))
}

fn read_from(mut source: impl Read) -> std::io::Result<Vec<u8>> {
    /// The changes of the validators in three centuries, at four a day.
    const FRAMED_MAX: u64 = 1 << 30;
    let mut bytes = Vec::new();
    // A byte more than the largest proof of its version shows that it is none.
    source.by_ref().take(MAX_BUNDLE as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BUNDLE && bytes.starts_with(&MAGIC) && bytes[MAGIC.len()] == FRAMED_VERSION {
        source.take(FRAMED_MAX).read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

pub(in crate::cli) fn describe(genesis: &Genesis, proved: Proved, wanted: Option<MeshId>) -> VerifiedProof {
    let founder = |site: &SiteId| genesis.members.iter().find(|member| member.site == *site);
    let name = |site: &SiteId| founder(site).map(|member| member.name.to_string());
    let signer_names = proved.signers.iter().map(|site| name(site).unwrap_or_else(|| site.short())).collect();
    VerifiedProof {
        verdict: if wanted.is_some() { "ok" } else { "untrusted" },
        trusted: wanted.is_some(),
        mesh_name: genesis.name.to_string(),
        author_name: name(&proved.author),
        summary: summary(genesis, &proved.message),
        signer_names,
        actor: None,
        forkable: Vec::new(),
        proved,
    }
}

pub(in crate::cli) fn proof_text(proof: &VerifiedProof) -> String {
    let proved = &proof.proved;
    let author = proof.author_name.as_ref().map_or_else(String::new, |name| format!(" ({name})"));
    let changed = match proved.changes {
        0 => "as founded".to_owned(),
        1 => "changed once since the founding".to_owned(),
        times => format!("changed {times} times since the founding"),
    };
    let (signed, of, signers) = (proved.signers.len(), proved.validators, proof.signer_names.join(", "));
    let mut rows = vec![
        ("mesh", format!("{} ({})", proved.mesh, proof.mesh_name)),
        ("record", proved.record.to_string()),
        ("author", format!("{}{author}", proved.author)),
        ("says", format!("{}: {}", proved.message.name(), proof.summary)),
        ("block", format!("{}, its record {} of {}", proved.height, u64::from(proved.index) + 1, proved.count)),
        ("time", format!("{} UTC", moment(proved.time))),
        ("hash", proved.block.to_string()),
        ("signed by", format!("{signed} of {of} validators: {signers}")),
        ("validators", changed),
    ];
    rows.splice(4..4, proof.actor.iter().map(|actor| ("caused by", actor.to_string())));
    rows.extend(proved.recoveries.iter().map(|at| ("recovery", recoveries::passed(at))));
    rows.extend(fork_warning(&proof.forkable).map(|warning| ("warning", warning)));
    let verdict = proof.trusted.then(|| format!("{}\n", console::style("verify: OK").green().bold()));
    fields(&rows) + &verdict.unwrap_or_default()
}

/// One line about what a record says, with the names that a genesis gives.
pub fn summary(genesis: &Genesis, message: &Message) -> String {
    godwit_daemon_core::history::describe::summary(message, &History::founded(genesis))
}

#[cfg(test)]
mod tests {
    use godwit_ledger::light::certified_record::CertifiedRecord;
    use godwit_ledger::light::validator_chain::ValidatorChain;
    use godwit_ledger::recover::Accepted;
    use godwit_protocol::bounded::List;

    use super::*;

    #[test]
    fn a_proof_through_a_recovery_needs_its_hash_and_names_it() {
        let (genesis, chain) = recoveries::testing::recovered();
        let (hash, attested) = (chain[1].block.header.hash(), CertifiedRecord::of(&chain[1], 0).unwrap());
        let lineage = ValidatorChain { links: List::first([attested.clone()]) };
        let bundle = Bundle { genesis: genesis.body, lineage, attested };
        let stopped = at_recovery("verify", &bundle.check().unwrap_err()).unwrap().text(false);
        assert!(stopped.contains(&format!("--accept-recovery {hash}")), "{stopped}");

        let proved = bundle.check_accepting(&Accepted::new([hash], [])).unwrap();
        let text = proof_text(&describe(&bundle.genesis, proved, None));
        assert!(
            text.contains("block 2 was accepted without a quorum") && text.contains("Validators: site-0."),
            "{text}"
        );
    }
}
