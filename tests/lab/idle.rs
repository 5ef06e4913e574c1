//! An idle site leaves the firewall's programs and Docker alone, and still notices what changes.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;

/// Prints the programs that the daemon starts and its requests to Docker, over more than one interval of its firewall's check.
const TRACE: &str = "timeout 6 strace -f -s 40 -e trace=execve,write,writev -p $(cat /run/godwit.pid) 2>&1 || true";

pub fn an_idle_site_starts_no_program_and_still_notices_a_flush_and_an_exit(mesh: &Mesh) -> Result<()> {
    let (node, site) = (mesh.node(1), mesh.node(1).site());
    mesh.deploy(node, node, &Load::new("idler", 4))?;
    mesh.until("the site is quiet", LONG, |_| {
        let trace = site.shell(TRACE)?;
        ensure!(trace.contains("attached"), "{trace}");
        let (programs, lists) = (trace.matches("execve(").count(), trace.matches("/containers/json").count());
        ensure!(programs == 0 && lists <= 1, "{programs} programs and {lists} lists of containers");
        Ok(())
    })?;

    let rules = || site.shell("iptables -S INPUT | sort");
    let before = rules()?;
    ensure!(before.contains("godwit0"), "{before}");
    site.shell("iptables -F INPUT; kill -KILL $(pgrep -x workload)")?;
    mesh.until("the exit is noticed", LONG, |_| {
        let container = node.container("idler")?;
        ensure!(container.state == "stopped", "{container:?}");
        Ok(())
    })?;
    mesh.until("the rules are back", LONG, |_| (rules()? == before).then_some(()).context("some are missing"))
}
