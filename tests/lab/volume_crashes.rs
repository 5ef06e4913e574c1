//! Kills the daemon while a volume changes its place. In the lab, Docker and Godwit have two mounts, so the volume is copied.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

use crate::alone::{deploy, says};
use crate::applying::MAKE_IMAGE;

/// Enough files that a shell sees their copy or deletion under way.
const FILES: usize = 10_000;

/// The conditions for a kill. `OWN` and `KEPT` are the volume's two places, and `FIRST` is the file that a walk meets first.
const COPYING_OUT: &str = "has /var/lib/godwit/engine/volumes/*/{*~,.*~}";
const COPYING_IN: &str = "has /var/lib/docker/godwit/*/volumes/*/{*~,.*~}/1*";
const DELETING_OWN: &str = "! has $OWN/$FIRST";
const DELETING_KEPT: &str = "! has $KEPT/$FIRST";

/// Gives the container `p-app` the volume `$VOLUME`, by an update if it exists.
const APPLY: &str = "godwit apply -p p -f /tmp/compose.yaml";
const PROJECT: &str = "
services: { app: { image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL, volumes: [v:/data] } }
volumes: { v: { name: '${VOLUME:-data}' } }
";

struct Scene(Mesh);

impl Scene {
    /// The container `db` has the volume `data`.
    fn new() -> Result<Self> {
        let scene = Self(Mesh::joined_in_lab(&[], &[Settings::default()])?);
        let fill = format!("godwit exec db -- sh -c 'for n in $(seq {FILES}); do : >/data/$n; done'");
        scene.run(&format!("{MAKE_IMAGE}; {}; {fill}", Self::deployment()))?;
        scene.site().put("/tmp/compose.yaml", PROJECT.as_bytes())?;
        Ok(scene)
    }

    fn deployment() -> String {
        deploy("db", "-v data:/data")
    }

    fn site(&self) -> &Node {
        self.0.node(1)
    }

    fn run(&self, script: &str) -> Result<String> {
        says(self.site(), script, "").map_err(|why| self.0.explained(why))
    }

    /// Starts a command, and runs `action` as soon as the condition holds.
    fn during(&self, command: &str, condition: &str, action: &str) -> Result<()> {
        let script = format!(
            "OWN='/var/lib/docker/godwit/*/volumes/*/_data' KEPT='/var/lib/godwit/engine/volumes/*/data' DAEMON=$(cat /run/godwit.pid)
            FIRST=$(find $OWN $KEPT -type f -printf %f -quit 2>/dev/null)
            has() {{ for path; do [ -e $path ] && return; done; }}
            {command} >/tmp/said 2>&1 &
            until {condition}; do kill -0 $! || {{ echo the moment was missed; cat /tmp/said; exit 1; }}; done
            {action}",
        );
        self.site().put("/tmp/during", script.as_bytes())?;
        self.run("bash /tmp/during").map(drop)
    }

    fn crash(&self, command: &str, condition: &str) -> Result<()> {
        eprintln!("a kill in `{command}` at `{condition}`");
        self.during(command, condition, "kill -KILL $DAEMON $!; true")?;
        self.site().kill()?;
        self.site().start()?;
        self.0.until("the site takes commands", LONG, |_| says(self.site(), "godwit health", "")).map(drop)
    }

    /// Runs a command, after which this container must have all files, and no partial tree may be listed.
    fn is_whole_after(&self, command: &str, container: &str) -> Result<()> {
        self.run(command)?;
        let count = format!("godwit exec {container} -- sh -c 'set -- /data/*; echo $# files'");
        says(self.site(), &count, &format!("{FILES} files"))?;
        let listed = self.run("godwit volume list")?;
        ensure!(!listed.contains('~'), "{listed}");
        Ok(())
    }
}

#[test]
fn a_successor_gets_the_volume_of_an_unfinished_removal() -> Result<()> {
    let scene = Scene::new()?;
    // The first process of a container ignores SIGTERM, so its stop takes the whole timeout.
    let slow = format!("godwit rm --force db; {}", Scene::deployment().replace("SIGKILL", "SIGTERM"));
    let retired = "! godwit ps | grep -q '^db '";
    scene.run(&slow)?;
    scene.crash("godwit rm --force db", retired)?;
    scene.is_whole_after(&Scene::deployment(), "db")?;

    scene.run(&format!("{slow}; VOLUME=spare {APPLY}"))?;
    scene.during("godwit rm --force db", retired, "godwit volume list | grep '^data '")?;
    scene.is_whole_after(APPLY, "p-app")
}

#[test]
fn a_crash_while_a_volume_leaves_the_engine_keeps_it_whole() -> Result<()> {
    let scene = Scene::new()?;
    for condition in [DELETING_OWN, COPYING_OUT] {
        scene.crash("godwit rm --force db", condition)?;
        scene.0.until("the removal has ended", LONG, |_| says(scene.site(), "test -z \"$(docker ps -aq)\"", ""))?;
        scene.is_whole_after(&Scene::deployment(), "db")?;
    }
    scene.run(&format!("godwit rm --force db; {APPLY}"))?;
    scene.crash(&format!("VOLUME=spare {APPLY}"), COPYING_OUT)?;
    scene.is_whole_after(&Scene::deployment(), "db")
}

#[test]
fn a_crash_or_a_cancellation_while_a_volume_enters_the_engine_keeps_it_whole() -> Result<()> {
    let (scene, deployment) = (Scene::new()?, Scene::deployment());
    for condition in [DELETING_KEPT, COPYING_IN] {
        scene.run("godwit rm --force db")?;
        scene.crash(&deployment, condition)?;
        scene.is_whole_after(&deployment, "db")?;
    }
    scene.run("godwit rm --force db")?;
    scene.during(&deployment, COPYING_IN, "kill -KILL $!")?;
    scene.is_whole_after(&deployment, "db")?;

    scene.run(&format!("godwit rm --force db; VOLUME=spare {APPLY}"))?;
    scene.crash(APPLY, DELETING_KEPT)?;
    scene.0.until("the update is undone", LONG, |_| says(scene.site(), "godwit history p-app", "rolled back"))?;
    scene.is_whole_after(&deployment, "db")
}

#[test]
fn a_crash_in_a_deletion_leaves_no_part_of_the_volume() -> Result<()> {
    let scene = Scene::new()?;
    scene.run("godwit rm --force db")?;
    scene.crash("godwit volume rm data", DELETING_KEPT)?;
    says(scene.site(), "echo /var/lib/godwit/engine/volumes/*/data", "*/data")?;
    let is_gone = "godwit volume list; test -z \"$(find /var/lib/godwit/engine/volumes -type f)\"";
    scene.0.until("its files are gone", LONG, |_| says(scene.site(), is_gone, "")).map(drop)
}
