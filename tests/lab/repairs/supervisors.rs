//! A scanner of service directories keeps its supervisors through a move, a rescan, and a service's restart.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

/// A scanner's command, its supervisor, the command for a rescan, and that which restarts a service. All but s6 rescan by themselves.
const SCANNERS: [(&str, &str, &str, &str); 3] = [
    ("s6-svscan", "s6-supervise", "s6-svscanctl -an /run/service", "s6-svc -r"),
    ("runsvdir", "runsv", ":", "sv restart"),
    ("svscan", "supervise", ":", "svc -t"),
];

#[test]
fn s6_and_runit_move_whole() -> Result<()> {
    move_whole(&SCANNERS[..2])
}

#[test]
fn daemontools_moves_whole() -> Result<()> {
    move_whole(&SCANNERS[2..])
}

fn move_whole(scanners: &[(&str, &str, &str, &str)]) -> Result<()> {
    let mesh = Mesh::in_lab(2, &[], &Settings::usual())?;
    let home = mesh.node(1);
    import(home, &cases::SUPERVISORS)?;
    for (scanner, supervisor, rescan, restart) in scanners {
        let name = *scanner;
        let run = |script: &str| home.show(&["exec", name, "--", "sh", "-ec", script]);
        let has_started = |count: usize| {
            mesh.until("the services have started", LONG, |_| {
                let starts = run("cat /run/starts")?;
                ensure!(starts.lines().count() == count, "{starts}");
                run(&format!("pgrep -x {supervisor}"))
            })
        };
        let script = format!("exec sh /srv/services.sh {scanner}");
        home.say(&["deploy", "supervisors", "--name", name, "--cpus", "0.2", "--", "sh", "-c", &script])?;
        let mut starts = 7;
        let mut supervisors = has_started(starts)?;
        for (from, to) in [("s1", "s2"), ("s2", "s1")] {
            mesh.moves_and_settles(name, from, to)?;
            // The new service's start shows that the scan is over. A second supervisor of an old one would take a pid, or complain.
            run(&format!("sh /srv/services.sh add at-{to}; {rescan}; {restart} /run/service/db"))?;
            starts += 2;
            let now = has_started(starts)?;
            let is_kept = |pid| now.lines().any(|its| its == pid);
            ensure!(supervisors.lines().all(is_kept), "{scanner} had the supervisors {supervisors}, and has {now}");
            ensure!(now.lines().count() == supervisors.lines().count() + 1, "{scanner} has the supervisors {now}");
            supervisors = now;
        }
        let logs: String = home.say(&["logs", name])?;
        ensure!(logs.trim().is_empty(), "{scanner} has complained: {logs}");
        home.say(&["rm", "--force", name])?;
    }
    Ok(())
}
