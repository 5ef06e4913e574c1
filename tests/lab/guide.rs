//! Runs the commands of `docs/auditing.md` in order, and checks that they succeed.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::records::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Site, artifacts};

/// The sites of the guide's mesh.
const SITES: [&str; 4] = ["porto", "faro", "lagos", "sines"];

/// The place that is no site.
const AUDITOR: &str = "auditor";

/// Where commands are typed, on each machine.
const WORK: &str = "/root/guide";

/// Blocks that sines misses: more than a site fetches one by one.
const MISSED: u64 = 2_100;

/// They take half a minute on an idle machine.
const AWAY: Duration = Duration::from_secs(480);

/// Commands and where they are typed.
struct Block {
    line: usize,
    place: String,
    script: String,
}

/// The fenced blocks of the language `sh`; what stands behind it is the place.
fn blocks(guide: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(guide.lines());
    while let Some((line, text)) = lines.next() {
        let Some(place) = text.strip_prefix("```sh") else { continue };
        let script: Vec<&str> = lines.by_ref().map(|(_, text)| text).take_while(|text| *text != "```").collect();
        blocks.push(Block { line, place: place.trim().to_owned(), script: script.join("\n") });
    }
    blocks
}

/// A block as a script, with the variables that were exported at its place in `earlier` ones.
fn script(earlier: &[Block], block: &Block) -> String {
    let there = earlier.iter().filter(|earlier| earlier.place == block.place);
    let exports = there.flat_map(|earlier| earlier.script.lines()).filter(|line| line.starts_with("export "));
    // A command that fails ends the block, also one in the middle of a pipe.
    let lines: Vec<_> = exports.map(str::to_owned).chain(block.script.lines().map(must_fail)).collect();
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

/// The guide's mesh: sines keeps few blocks, and has been away for long.
fn mesh(lab: &Lab) -> Result<Mesh> {
    let node = |(number, name): (usize, &str)| {
        let mut node = Node::in_lab(&lab.site(number));
        name.clone_into(&mut node.name);
        node
    };
    let mesh = Mesh::found((1..).zip(SITES).map(node).collect(), &Settings::for_tests())?;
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
    mesh.until("sines has caught up", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    Ok(mesh)
}

/// `set -e` passes over a command behind `!`, whatever becomes of it.
fn must_fail(line: &str) -> String {
    match line.strip_prefix("! ") {
        Some(command) => format!("if {command}; then echo 'it should have failed' >&2; exit 1; fi"),
        None => line.to_owned(),
    }
}

#[test]
fn the_guide_to_auditing_works() -> Result<()> {
    let file = artifacts::root().join("docs/auditing.md");
    let guide = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
    let blocks = blocks(&guide);
    ensure!(blocks.len() > 10, "only {} blocks of commands", blocks.len());

    let lab = Lab::up(SITES.len() + 1, &["--no-engine"])?;
    let (mesh, auditor) = (mesh(&lab)?, lab.site(SITES.len() + 1));
    let mut last = mesh.node(1).site();
    last.shell(&format!("mkdir {WORK}; cp {} {WORK}", mesh.node(1).genesis()))?;

    for (index, block) in blocks.iter().enumerate() {
        ensure!(!block.place.is_empty(), "line {}: it does not say where it is typed", block.line);
        let site = if block.place == AUDITOR { &auditor } else { mesh.named(&block.place)?.site() };
        carry(std::mem::replace(&mut last, site), site).context("carry files along")?;
        let said = artifacts::run(site.command("bash").args(["-c", &script(&blocks[..index], block)]))
            .with_context(|| format!("{}:{}, at {}", file.display(), block.line, block.place))
            .map_err(|why| mesh.explained(why))?;
        println!("--- line {}, at {}\n{said}", block.line, block.place);
    }
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    // Without porto it takes the votes of sines, from its snapshot, and of lagos, by its new key.
    mesh.node(1).stop()?;
    Change::admit(lab.logs(), "latecomer")?.commit(&mesh, &mesh.others(mesh.node(1))).map(drop)
}
