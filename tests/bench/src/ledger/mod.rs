//! Benchmarks the ledger from a member's side: real validators on loopback, which sync every vote and block before
//! answering.
//!
//! Each figure is shown with its limit, measured in the same run: the replicas alone ([`core`]), and disk, loopback and
//! signatures ([`limits`]).

pub mod absence;
mod auction;
mod core;
pub mod forge;
pub mod founding;
mod limits;
pub mod load;
mod report;
pub mod words;
pub mod writer;

use std::path::Path;

use anyhow::{Context, Result};
use godwit_tests::artifacts;

pub use report::Ledger;

use crate::report::{Figures, Saturation};
use founding::Founded;
use load::Load;
use report::{Loaded, Usage};
use std::time::Duration;
use writer::Writer;

/// Committees that are measured: the smallest that bears a fault, the next, and one in the middle of what is allowed.
const COMMITTEES: [usize; 3] = [4, 7, 16];

/// Records under way: from one at a time to more than the validators keep up with.
const IN_FLIGHT: [usize; 4] = [1, 16, 256, 2048];

/// How much of everything.
#[derive(Clone, Copy, Debug)]
struct Amount {
    span: Duration,
    /// Of one load: four of them stay below the containers that a mesh may have.
    records: usize,
    auctions: usize,
    alone: usize,
    blocks: u64,
    signatures: usize,
}

const FULL: Amount = Amount {
    span: Duration::from_secs(5),
    records: 16_000,
    auctions: 100,
    alone: 8_000,
    blocks: 100_000,
    signatures: 100_000,
};

const QUICK: Amount = Amount {
    span: Duration::from_secs(2),
    records: 16_000,
    auctions: 10,
    alone: 2_000,
    blocks: 4_000,
    signatures: 20_000,
};

/// Measures all of it, with progress on standard error.
pub fn measure(quick: bool) -> Result<Ledger> {
    let amount = if quick { QUICK } else { FULL };
    let dir = artifacts::scratch("bench-ledger")?;
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    let limits = limits::measure(&dir)?;
    eprintln!("bench: {}", limits.line());
    let mut ledger = Ledger::new(limits);
    for validators in COMMITTEES {
        eprintln!("bench: {validators} replicas alone");
        let core = core::measure(validators, amount.alone)?;
        eprintln!("bench: {:.0} us a record and replica", core.us_per_record_and_replica);
        ledger.core.push(core);
    }
    for validators in COMMITTEES {
        let dir = dir.join(format!("loads-{validators}"));
        ledger.loads.extend(runtime.block_on(loads(&dir, validators, &IN_FLIGHT, amount))?);
        let dir = dir.with_file_name(format!("auctions-{validators}"));
        runtime.block_on(auctions(&dir, validators, amount, &mut ledger))?;
    }
    let (catch_up, kept) = absence::measure(&dir.join("absence"), amount.blocks)?;
    (ledger.catch_up, ledger.per_100k_blocks) = (Some(catch_up), Some(kept));
    ledger.audit = absence::audits(amount.signatures)?;
    // Kept when something failed.
    let _ = godwit_os::disk::remove_tree(&dir);
    Ok(ledger)
}

/// What a record costs four saturated validators, and their replicas alone: the median of some rounds, each on a new mesh.
pub fn saturation() -> Result<Saturation> {
    const ROUNDS: usize = 7;
    let dir = artifacts::scratch("bench-saturation")?;
    let runtime = tokio::runtime::Runtime::new().context("start a runtime")?;
    let (mut validator_us, mut replica_us) = (Vec::new(), Vec::new());
    for round in 0..ROUNDS {
        replica_us.push(core::measure(4, FULL.alone)?.us_per_record_and_replica);
        let loaded = runtime.block_on(loads(&dir.join(round.to_string()), 4, &IN_FLIGHT[3..], FULL))?;
        validator_us.extend(loaded.iter().map(|load| load.validators_us_per_record / 4.0));
    }
    // Kept when something failed.
    let _ = godwit_os::disk::remove_tree(&dir);
    Ok(Saturation { validator_us: Figures::of(validator_us).p50, replica_us: Figures::of(replica_us).p50 })
}

/// One load after the other on one mesh.
async fn loads(dir: &Path, validators: usize, in_flight: &[usize], amount: Amount) -> Result<Vec<Loaded>> {
    let Founded { nodes, genesis, writers } = founding::found(dir, validators)?;
    let mesh = founding::start(nodes)?;
    let mut writer = Writer::connect(&genesis, writers).await?;
    let (mut first, mut all) = (0, Vec::new());
    for &in_flight in in_flight {
        eprintln!("bench: {validators} validators, {in_flight} records under way");
        let load = Load { in_flight, span: amount.span, most: amount.records };
        let mut usages = Vec::new();
        let outcome = load::run(&mut writer, load, first, || Usage::read(&mesh.nodes).map(|usage| usages.push(usage)));
        let outcome = outcome.await.map_err(|why| mesh.explained(why))?;
        first += u32::try_from(amount.records)?;
        let loaded = Loaded::of(validators, in_flight, &outcome, &usages)?;
        eprintln!("bench: {}", loaded.line());
        all.push(loaded);
    }
    writer.close().await;
    founding::stop(&mesh).map(|()| all)
}

/// On a mesh of its own, whose state is small.
async fn auctions(dir: &Path, validators: usize, amount: Amount, ledger: &mut Ledger) -> Result<()> {
    eprintln!("bench: {validators} validators, {} auctions", amount.auctions);
    let Founded { nodes, genesis, writers } = founding::found(dir, validators)?;
    let mesh = founding::start(nodes)?;
    let mut writer = Writer::connect(&genesis, writers).await?;
    let auctions = auction::measure(&mut writer, &genesis, amount.auctions).await.map_err(|why| mesh.explained(why))?;
    eprintln!("bench: offer to award {:.1} ms (99 %: {:.1})", auctions.award_ms.p50, auctions.award_ms.p99);
    ledger.auctions.push(auctions);
    writer.close().await;
    founding::stop(&mesh)
}
