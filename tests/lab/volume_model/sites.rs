//! The lab of the models: runs commands, injects faults, and heals them. The last site has runc, and the others Docker.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use godwit_tests::artifacts::{output, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, setup};
use serde_json::Value;

use crate::applying::MAKE_IMAGE;

pub const SITES: usize = 3;

/// Prints the writes that the volume has. Each write appends its number.
pub const READ: &str = "cd /d; if [ -e writes ]; then cat writes; fi";

/// The seconds after which the user interrupts a command, without and with a cut. It then counts as refused.
const PATIENCE_S: [&str; 2] = ["90", "12"];

const PROJECT: &str = "
volumes: { data: }
services:
  app:
    image: shell
    entrypoint: [sleep, infinity]
    stop_signal: SIGKILL
    mem_limit: 32m
    environment: { V: $V }
    x-godwit: { stateless: $STATELESS }
";

/// Leaves nothing of the mesh on a machine.
const WIPE: &str = "docker ps -aq | xargs -r docker rm -f; rm -rf /var/lib/docker/godwit
    grep -o '/var/lib/docker/volumes/[^ /]*/godwit' /proc/mounts | xargs -r umount; docker volume prune -af
    find /etc/godwit /var/lib/godwit -xdev -mindepth 1 -delete";

/// A fault at the site of this number.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// The daemon gets SIGKILL, and is started again.
    Kill(usize),
    Cut(usize),
}

pub struct Sites {
    pub mesh: Mesh,
    is_cut: bool,
}

fn settings(site: usize) -> Settings {
    // The model knows only the moves that it asks for.
    let settings = Settings::default().with("return_after_drain", false);
    if site == SITES { settings.with("engine", "runc") } else { settings }
}

impl Sites {
    pub fn new() -> Result<Self> {
        let mesh = Mesh::joined_in_lab(&["--tmpfs"], &Vec::from_iter((1..=SITES).map(settings)))?;
        for node in &mesh.nodes {
            node.site().shell(&format!("{MAKE_IMAGE}; docker save -o /root/shell.tar shell"))?;
            node.put("/root/unmounted.yaml", PROJECT.as_bytes())?;
            node.put("/root/mounted.yaml", format!("{PROJECT}    volumes: [data:/d]\n").as_bytes())?;
        }
        mesh.node(SITES).say(&["load", "/root/shell.tar"])?;
        Ok(Self { mesh, is_cut: false })
    }

    /// Runs the seeds that an environment variable names as `FIRST..END`.
    pub fn each_seed(
        &mut self,
        variable: &str,
        default: &str,
        mut run: impl FnMut(&mut Self, u64) -> Result<()>,
    ) -> Result<()> {
        let seeds = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
        let (first, end) = seeds.split_once("..").with_context(|| format!("{variable} is not FIRST..END"))?;
        for seed in first.parse()?..end.parse()? {
            eprintln!("seed {seed}");
            let began = Instant::now();
            run(self, seed)
                .map_err(|why| self.explained(why))
                .with_context(|| format!("{variable}={seed}..{}", seed + 1))?;
            eprintln!("seed {seed} has passed in {} s", began.elapsed().as_secs());
        }
        Ok(())
    }

    pub const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Runs a script, and prints it with its outcome.
    pub fn run(&self, site: usize, script: &str) -> Result<String> {
        self.run_with_notes(site, script).map(|(output, _)| output)
    }

    /// The same, and returns the script's standard error too.
    pub fn run_with_notes(&self, site: usize, script: &str) -> Result<(String, String)> {
        let (began, mut command) = (Instant::now(), self.mesh.node(site).command("timeout"));
        let ended = output(command.args(["-k", "5", PATIENCE_S[usize::from(self.is_cut)], "sh", "-ec", script]))?;
        let said = String::from_utf8_lossy(&ended.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
        let outcome = if ended.status.success() { "ok".to_owned() } else { format!("{}: {said}", ended.status) };
        eprintln!("  s{site}$ {script} -> {:.1} s, {outcome}", began.elapsed().as_secs_f64());
        ensure!(ended.status.success(), "`{script}`: {outcome}");
        Ok((String::from_utf8(ended.stdout)?, String::from_utf8(ended.stderr)?))
    }

    /// The container or volume of this name in a site's list; null if there is none.
    pub fn find(&self, site: usize, command: &[&str], name: &str) -> Value {
        let list: Value = self.mesh.node(site).ask(command).unwrap_or_default();
        let mut rows =
            [&list, &list["volumes"], &list["unreachable"]].into_iter().filter_map(Value::as_array).flatten();
        rows.find(|row| row["name"] == name).cloned().unwrap_or_default()
    }

    /// Runs a script with a fault after a delay, and returns whether it has succeeded.
    pub fn run_with_fault(&mut self, site: usize, script: &str, fault: Option<(Fault, Duration)>) -> Result<bool> {
        self.is_cut |= matches!(fault, Some((Fault::Cut(_), _)));
        thread::scope(|scope| {
            let command = scope.spawn(|| self.run(site, script).is_ok());
            if let Some((fault, delay)) = fault {
                thread::sleep(delay);
                eprintln!("  {fault:?} after {} ms", delay.as_millis());
                self.inject(fault)?;
            }
            command.join().ok().context("a panic")
        })
    }

    fn inject(&self, fault: Fault) -> Result<()> {
        match fault {
            Fault::Cut(site) => self.mesh.node(site).site().lab().cut_off(self.mesh.node(site).site()),
            Fault::Kill(site) => {
                let node = self.mesh.node(site);
                node.kill().and_then(|()| node.start())?;
                self.mesh.until("the daemon answers", LONG, |_| node.status().map(drop))
            }
        }
    }

    /// Heals the cut, ends each drain, and has a site that has left join afresh.
    pub fn recover(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_cut) {
            eprintln!("  the cut is healed");
            self.mesh.node(1).site().lab().heal()?;
        }
        while let Some(site) = self.mesh.until("the members agree", LONG, |_| self.departed())? {
            self.join_afresh(site)?;
        }
        let is_draining = |node: &&Node| node.ask::<Value>(&["status"]).is_ok_and(|status| status["draining"] == true);
        self.mesh.nodes.iter().filter(is_draining).try_for_each(|node| node.say(&["drain", "--off"]).map(drop))
    }

    /// The site that has left, once the others agree.
    fn departed(&self) -> Result<Option<usize>> {
        let members = self.mesh.node(1).sites()?;
        let departed = (1..=SITES).find(|site| members.iter().all(|member| member.name != format!("s{site}")));
        let others = departed.map_or_else(|| self.mesh.nodes.clone(), |site| self.mesh.others(self.mesh.node(site)));
        ensure!(self.mesh.agree(&others)?.members as usize == others.len(), "the members have changed");
        Ok(departed)
    }

    fn join_afresh(&self, site: usize) -> Result<()> {
        eprintln!("  s{site} is wiped, and joins again");
        let node = self.mesh.node(site);
        node.power_off()?;
        node.site().lab().power_on(node.site())?;
        node.site().shell(WIPE)?;
        run(&mut setup::command(node, &["join", &setup::invite(self.mesh.node(1), &[])?], &settings(site))?)?;
        node.start()?;
        self.mesh.until("the new site agrees", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        node.say(&["load", "/root/shell.tar"]).map(drop)
    }

    /// Removes each container, once its move or pending change has ended.
    pub fn remove_containers(&self) -> Result<()> {
        self.mesh.until("no site has a container", LONG, |mesh| {
            for site in 1..=SITES {
                for row in mesh.node(site).ask::<Vec<Value>>(&["ps"])? {
                    self.run(site, &format!("godwit rm --force {}", row["name"]))?;
                }
            }
            Ok(())
        })
    }

    /// The same error, with the volumes in the mesh and on each disk.
    fn explained(&self, why: Error) -> Error {
        let script = "exec 2>&1; set +e; godwit ps; godwit volume list; godwit health
            find /var/lib/godwit /var/lib/docker/godwit -name writes | xargs -r grep -Hc ''; true";
        for node in &self.mesh.nodes {
            eprintln!("at {}:\n{}", node.name, node.site().shell(script).unwrap_or_default());
        }
        self.mesh.explained(why)
    }
}
