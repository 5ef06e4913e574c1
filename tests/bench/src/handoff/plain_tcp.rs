//! Measures one TCP connection with BBR between two sites, which is what a move over their link is compared with.

use std::time::Instant;

use anyhow::{Result, ensure};
use godwit_tests::{Mesh, Node};

use super::cells::Cell;
use crate::journal::Run;

const PORT: u16 = 5201;

/// Returns the time from the connection's start until its last byte has arrived.
pub fn measure(mesh: &Mesh, cell: &Cell, mb: u64) -> Result<Run> {
    let socat = |node: &Node, arguments: [&str; 2]| -> Result<_> {
        let mut command = std::process::Command::new("nsenter");
        Ok(command
            .args(["--net", "--target", &node.site().init()?.to_string(), "socat", "-u"])
            .args(arguments)
            .spawn()?)
    };
    let (source, target, bytes) = (mesh.node(1), mesh.node(2), mb << 20);
    let mut receiver = socat(target, [&format!("TCP-LISTEN:{PORT},reuseaddr,accept-timeout=30"), "/dev/null"])?;
    // Option 13 of level 6 is TCP_CONGESTION.
    let to = format!("TCP:{}:{PORT},retry=100,interval=0.02,setsockopt-string=6:13:bbr", target.site().address());
    let began = Instant::now();
    let sent = socat(source, [&format!("/dev/urandom,readbytes={bytes}"), &to])?.wait()?;
    ensure!(receiver.wait()?.success() && sent.success(), "socat has failed");
    Ok(Run { cell: cell.name.clone(), total_ms: began.elapsed().as_secs_f64() * 1000.0, bytes, ..Run::default() })
}
