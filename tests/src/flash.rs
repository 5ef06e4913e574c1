//! Counts the bytes that sites write to their disks while their only container is protected and idle.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::genesis::Settings;
use crate::{Mesh, Node};

/// Imports the image `idle`, which has `sh` and `sleep`.
pub const IMPORT: &str = "cd /bin; tar -ch --hard-dereference /bin/sh /bin/sleep $(ldd sh sleep | grep -o '/[^ :]*' | sort -u) \
    | docker import --change 'ENV PATH=/bin' - idle";

/// The time in which the writes of the deployment and of the first copy end. The log of actions records its head a minute later.
const SETTLING: Duration = Duration::from_secs(120);

const DAY_S: f64 = 86_400.0;

/// Watches three sites with default settings for `span`, and returns the bytes that each would write in a day. The first is the owner.
///
/// Each site has an ext4 disk of its own, whose device counts everything: Godwit's writes, Docker's and the file system's journal.
///
/// # Errors
/// If the container does not get protected, or a disk's counter cannot be read.
pub fn written_in_a_day(span: Duration) -> Result<Vec<(String, f64)>> {
    let mesh = Mesh::joined_in_lab(&["--disk", "4G"], &[(); 3].map(|()| Settings::default()))?;
    let owner = mesh.node(1);
    owner.site().shell(IMPORT)?;
    owner.say(&["deploy", "--name", "idle", "--on-site-loss", "resume", "idle", "--", "sleep", "infinity"])?;
    let standby = mesh.standby(owner, "idle")?;
    std::thread::sleep(SETTLING);

    let written = || mesh.nodes.iter().map(written_bytes).collect::<Result<Vec<_>>>();
    let (before, began) = (written()?, Instant::now());
    std::thread::sleep(span);
    let (after, seconds) = (written()?, began.elapsed().as_secs_f64());
    mesh.fresh_standby(owner, "idle")?;
    let role = |node: &Node| match &node.name {
        name if *name == owner.name => "the owner",
        name if *name == standby.name => "the standby",
        _ => "the third site",
    };
    let daily = before.iter().zip(after).map(|(before, after)| (after - before) * DAY_S / seconds);
    Ok(mesh.nodes.iter().map(|node| role(node).to_owned()).zip(daily).collect())
}

/// Syncs a site's disk, and returns the bytes that its device has written so far.
fn written_bytes(node: &Node) -> Result<f64> {
    let device = node.site().shell(&format!("sync -f {0}; stat -c %Hd:%Ld {0}", node.data()))?;
    let path = format!("/sys/dev/block/{}/stat", device.trim());
    let counters = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
    let sectors: f64 = counters.split_whitespace().nth(6).context("no count of written sectors")?.parse()?;
    Ok(sectors * 512.0)
}
