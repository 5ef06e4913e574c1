//! Measures the start of a site with a long ledger, beside that of a new one.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use godwit_tests::Node;
use godwit_tests::wait::LONG;

use super::print_header;
use crate::ledger::absence::forge_into;
use crate::ledger::forge::Forge;
use crate::ledger::founding::{self, Founded};
use crate::report::Figures;

const ROUNDS: usize = 5;

/// The pause between two requests to a site that starts. It is the resolution of the figures.
const POLL: Duration = Duration::from_millis(5);

/// Two validators of one mesh start in turns, so that the machine's noise meets both, and they never meet each other.
pub fn measure(dir: &Path, blocks: u64) -> Result<()> {
    let Founded { nodes, genesis, .. } = founding::found(dir, 4)?;
    let mut forge = Forge::of(&genesis, nodes.iter().map(founding::key).collect::<Result<_>>()?);
    // A site makes its directories at its first start.
    nodes[..2].iter().try_for_each(|node| start_ms(node, 0).map(drop))?;
    let (bytes, _) = forge_into(&nodes[1], &mut forge, blocks)?;
    let (mut new, mut old) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        new.push(start_ms(&nodes[0], 0)?);
        old.push(start_ms(&nodes[1], blocks)?);
    }
    print_header(&["start", "a new site, ms", &format!("with {blocks} blocks in {} MB, ms", bytes >> 20), "ratio"]);
    let rows = [("the first", new[0], old[0]), ("the median", Figures::of(new).p50, Figures::of(old).p50)];
    rows.into_iter().for_each(|(which, new, old)| println!("| {which} | {new:.0} | {old:.0} | {:.1} |", old / new));
    Ok(())
}

/// The time until a site answers with its status, which its event loop has published. The site is then killed.
fn start_ms(node: &Node, blocks: u64) -> Result<f64> {
    let began = Instant::now();
    node.start()?;
    while let Err(why) = node.get("/v1/status") {
        node.is_alive()?;
        ensure!(began.elapsed() < LONG, "{} does not answer: {why:#}", node.name);
        std::thread::sleep(POLL);
    }
    let (took, height) = (began.elapsed(), node.status()?.height);
    ensure!(height == blocks, "{} has {height} of {blocks} blocks", node.name);
    node.kill()?;
    Ok(took.as_secs_f64() * 1e3)
}
