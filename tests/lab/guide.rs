//! Runs the commands of `docs/getting-started.md` and `docs/auditing.md`. The first page creates the mesh that the second
//! audits, so both share one lab.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::known::REDIS;
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::records::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Site, application, artifacts, setup};

/// The sites of the guides' mesh, in the order of their addresses.
const SITES: [&str; 4] = ["porto", "faro", "lagos", "sines"];

/// The machine that is no site.
const AUDITOR: &str = "auditor";

/// The working directory on each machine.
const WORK: &str = "/root/guide";

/// The network of the guides' addresses, and the lab's.
const NETWORKS: (&str, &str) = ("192.0.2.", "10.99.0.");

/// The commands that start a site. The test has them only write its files, so that it can stop and restart the site.
const STARTS: [&str; 2] = ["godwit up ", "godwit join "];

/// The image that the guide deploys. The lab has no registry, so Debian's Redis gets this name.
const IMAGE: &str = "redis:7";

/// The height at which sines returns: it has missed more blocks than a site fetches one by one.
const MISSED: u64 = 2_100;

/// Those blocks take minutes on a slow machine.
const AWAY: Duration = Duration::from_secs(480);

/// Texts that mark the commands which need that many blocks.
const NEED_SNAPSHOT: [&str; 2] = [".base > 2000", "--data-dir recent"];

/// Commands and where they are typed.
struct Block {
    /// Page and line.
    source: String,
    place: String,
    script: String,
}

/// A page's fenced blocks of the language `sh`. The word after the language is the place.
fn blocks(page: &str) -> Result<Vec<Block>> {
    let guide = fs::read_to_string(artifacts::root().join(page)).with_context(|| format!("read {page}"))?;
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(guide.lines());
    while let Some((line, text)) = lines.next() {
        let Some(place) = text.strip_prefix("```sh") else { continue };
        let script: Vec<&str> = lines.by_ref().map(|(_, text)| text).take_while(|text| *text != "```").collect();
        ensure!(!place.trim().is_empty(), "{page}:{line}: the block does not say where it is typed");
        let script = script.join("\n").replace(NETWORKS.0, NETWORKS.1);
        blocks.push(Block { source: format!("{page}:{line}"), place: place.trim().to_owned(), script });
    }
    ensure!(blocks.len() > 10, "{page} has only {} blocks of commands", blocks.len());
    Ok(blocks)
}

/// A block as a script, with the variables that were exported at its place in `earlier` ones.
fn script(earlier: &[Block], block: &Block) -> String {
    let there = earlier.iter().filter(|earlier| earlier.place == block.place);
    let exports = there.flat_map(|earlier| earlier.script.lines()).filter(|line| line.starts_with("export "));
    // A command that fails ends the block, also one in the middle of a pipe.
    let commands = block.script.lines().map(must_fail);
    let lines: Vec<_> = exports.map(str::to_owned).chain(commands).collect();
    format!("set -euo pipefail\ncd {WORK}\n{}", lines.join("\n"))
}

/// Brings the files that were made at one machine to the next.
fn carry(from: &Site, to: &Site) -> Result<()> {
    let work = |site: &Site| site.init().map(|init| PathBuf::from(format!("/proc/{init}/root{WORK}")));
    let (from, to) = (work(from)?, work(to)?);
    fs::create_dir_all(&to)?;
    for file in fs::read_dir(&from)? {
        let file = file?;
        if from != to && file.file_type()?.is_file() {
            fs::copy(file.path(), to.join(file.file_name()))?;
        }
    }
    Ok(())
}

/// Types the guides' commands, and carries their files from machine to machine.
struct Reader<'a> {
    mesh: &'a Mesh,
    auditor: &'a Site,
    /// The machine that has the newest files.
    last: &'a Site,
}

impl Reader<'_> {
    fn run(&mut self, earlier: &[Block], block: &Block) -> Result<()> {
        let mesh = self.mesh;
        let site = if block.place == AUDITOR { self.auditor } else { mesh.named(&block.place)?.site() };
        carry(std::mem::replace(&mut self.last, site), site).context("carry files along")?;
        let output = artifacts::run(site.command("bash").args(["-c", &script(earlier, block)]))
            .with_context(|| format!("{}, at {} ({})", block.source, block.place, site.name))
            .map_err(|why| mesh.explained(why))?;
        println!("--- {}, at {}\n{output}", block.source, block.place);
        Ok(())
    }
}

/// Leaves a running mesh without containers.
fn getting_started(reader: &mut Reader<'_>) -> Result<()> {
    let (mesh, blocks) = (reader.mesh, blocks("docs/getting-started.md")?);
    // Any other image would be pulled from a registry.
    let mut deploys =
        blocks.iter().flat_map(|block| block.script.lines()).filter(|line| line.contains("godwit deploy"));
    ensure!(deploys.all(|line| line.ends_with(IMAGE)), "the guide deploys another image than {IMAGE}");
    application::import(mesh.node(1), &REDIS)?;
    mesh.node(1).site().shell(&format!("docker tag {} {IMAGE}", REDIS.name))?;
    let mut running = Mesh { nodes: Vec::new() };
    for (index, block) in blocks.iter().enumerate() {
        if STARTS.iter().any(|command| block.script.starts_with(command)) {
            let token = running.nodes.first().map(|first| setup::invite(first, &[])).transpose()?.unwrap_or_default();
            let script = format!("{} --no-start", block.script.replace("TOKEN", &token));
            reader.run(&[], &Block { source: block.source.clone(), place: block.place.clone(), script })?;
            let node = mesh.named(&block.place)?;
            node.run_with(Settings::usual().flags());
            running.add(node.clone())?;
        } else {
            reader.run(&blocks[..index], block)?;
            // A person reaches the next machine later than the last block does.
            running.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        }
    }
    ensure!(mesh.node(1).status()?.validators == 4, "the guide does not end with four validators");
    Ok(())
}

/// Has sines miss so many blocks that it catches up by a snapshot, and keep few from then on.
fn prune_sines(lab: &Lab, mesh: &Mesh) -> Result<()> {
    let sines = mesh.named("sines")?;
    sines.stop()?;
    let mut load = Load::new(lab.logs())?;
    let working = load.begin(&mesh.others(sines));
    mesh.until("the others are far ahead", AWAY, |mesh| {
        let height = mesh.node(1).status()?.height;
        ensure!(height >= MISSED, "they are at {height}");
        Ok(())
    })?;
    working.end()?;
    sines.run_with(vec!["--set".to_owned(), "retain=4096".to_owned()]);
    sines.start()?;
    mesh.until("sines has caught up", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
}

/// `set -e` passes over a command behind `!`, whatever becomes of it.
fn must_fail(line: &str) -> String {
    match line.strip_prefix("! ") {
        Some(command) => format!("if {command}; then echo 'it should have failed' >&2; exit 1; fi"),
        None => line.to_owned(),
    }
}

#[test]
fn the_guides_to_getting_started_and_auditing_work() -> Result<()> {
    follow_guides(false)
}

#[test]
fn a_long_ledger_is_audited_with_a_pruned_site_and_from_a_snapshot() -> Result<()> {
    follow_guides(true)
}

fn follow_guides(has_long_ledger: bool) -> Result<()> {
    let lab = Lab::up(SITES.len() + 1, &[])?;
    let node = |(number, name): (usize, &str)| {
        let mut node = Node::in_lab(&lab.site(number));
        name.clone_into(&mut node.name);
        node
    };
    let (mesh, auditor) = (Mesh { nodes: (1..).zip(SITES).map(node).collect() }, lab.site(SITES.len() + 1));
    let mut reader = Reader { mesh: &mesh, auditor: &auditor, last: mesh.node(1).site() };
    reader.last.shell(&format!("mkdir {WORK}"))?;

    getting_started(&mut reader)?;
    let mut auditing = blocks("docs/auditing.md")?;
    if has_long_ledger {
        prune_sines(&lab, &mesh)?;
    } else {
        auditing.retain(|block| !NEED_SNAPSHOT.iter().any(|text| block.script.contains(text)));
    }
    for (index, block) in auditing.iter().enumerate() {
        reader.run(&auditing[..index], block)?;
    }
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    // Without porto it takes the votes of sines, pruned or not, and of lagos, by its new key.
    mesh.node(1).stop()?;
    Change::admit(lab.logs(), "latecomer")?.commit(&mesh, &mesh.others(mesh.node(1))).map(drop)
}
