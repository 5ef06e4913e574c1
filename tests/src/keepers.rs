//! Reads the metrics of a site's keepers, and makes a keeper panic.

use anyhow::{Context, Result, ensure};

use crate::Node;
use crate::wait::{LONG, until};

/// A keeper's value of `godwit_keeper_METRIC`.
///
/// # Errors
/// When the site does not answer, or has never started that keeper.
pub fn metric(node: &Node, metric: &str, keeper: &str) -> Result<u64> {
    let (all, series) = (node.get("/metrics")?, format!("godwit_keeper_{metric}{{keeper=\"{keeper}\"}} "));
    Ok(all.lines().find_map(|line| line.strip_prefix(&series)).with_context(|| format!("no {series}"))?.parse()?)
}

/// Makes a keeper panic, waits for the daemon's end, and starts the daemon again as systemd would.
///
/// # Errors
/// When the daemon outlives the panic, or does not log it.
pub fn panic_and_restart(node: &Node) -> Result<()> {
    node.put(&format!("{}/panic-in", node.data()), b"volume-drain")?;
    // The request wakes that keeper, and the daemon may end before it answers.
    drop(node.post("/v1/drain", r#"{"on":false}"#));
    until("the daemon to end", LONG, || node.is_alive().err().context("it runs on"))?;
    ensure!(node.logged("godwit ends because of a bug")? == 1, "{}", node.tail());
    node.kill()?;
    node.start()?;
    until("the daemon to answer", LONG, || node.status()).map(drop)
}
