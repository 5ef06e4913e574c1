//! The differential test: random kernel objects look the same after a move. `docs/testing/differential.md` has the method.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, Client, Recipe, cases};
use godwit_tests::genesis::Settings;
use godwit_tests::{Lab, Mesh, Node};

use super::{MOVES, both_engines};

static GENERATOR: Recipe = Recipe {
    user: "root",
    // A batch forks some 60 copies of the generator, which has 20 MiB once it has compared one.
    memory: "2g",
    command: &["python3", "-BS", "/srv/differential"],
    loading: None,
    ..cases::CLOCK
};

/// Seeds that share a move.
const BATCH: usize = 20;

struct Generator {
    client: Client,
    _outside: Client,
}

impl Generator {
    fn deploy(mesh: &Mesh) -> Result<Self> {
        Self::deploy_at(mesh, mesh.node(1))
    }

    /// Its client's way leads through s1.
    fn deploy_at(mesh: &Mesh, node: &Node) -> Result<Self> {
        let generator = Application::deploy(mesh, node, mesh.node(1), &GENERATOR)?;
        let mut outside = Client::start(generator.client(&["python3", "/srv/outside.py"]))?;
        outside.ask("ready")?;
        Ok(Self { client: generator.connect()?, _outside: outside })
    }

    fn ask(&mut self, question: &str) -> Result<Vec<String>> {
        Ok(serde_json::from_str(&self.client.ask(question)?)?)
    }

    /// The unlisted differences that these moves make. `seeds` has the arguments of the generator's `build`.
    fn differences(&mut self, mesh: &Mesh, seeds: &str, moves: &[(&str, &str)]) -> Result<Vec<String>> {
        let failures = self.ask(&format!("build {seeds}"))?;
        ensure!(failures.is_empty(), "cannot generate: {failures:?}");
        for (from, to) in moves {
            mesh.moves_and_settles("cases", from, to).with_context(|| format!("move GODWIT_SEEDS='{seeds}'"))?;
        }
        Ok([self.ask("look")?, self.ask("use")?].concat())
    }
}

/// `GODWIT_SEEDS` selects other seeds.
pub fn a_few_seeds_hold(mesh: &Mesh) -> Result<()> {
    let seeds = std::env::var("GODWIT_SEEDS").unwrap_or_else(|_| "0 12".to_owned());
    let found = Generator::deploy(mesh)?.differences(mesh, &seeds, &[("s1", "s3"), ("s3", "s1")])?;
    ensure!(found.is_empty(), "{}", found.join("\n"));
    mesh.node(1).say(&["rm", "--force", "cases"]).map(drop)
}

#[test]
fn five_hundred_seeds_hold() -> Result<()> {
    seeds_hold(&both_engines()?, 500)
}

/// One batch for each pair of engines. `GODWIT_SEED_COUNT` selects more.
#[test]
fn seeds_hold_with_a_baseline() -> Result<()> {
    let seeds = std::env::var("GODWIT_SEED_COUNT").map_or(Ok(MOVES.len() * BATCH), |count| count.parse::<usize>())?;
    let mesh = Mesh::with_baseline(&["docker", "docker", "runc", "runc"])?;
    seeds_hold(&mesh, seeds)?;
    mesh.has_baseline("cases")
}

fn seeds_hold(mesh: &Mesh, seeds: usize) -> Result<()> {
    let (mut generator, mut count) = (Generator::deploy(mesh)?, 0);
    for (first, step) in (0..seeds).step_by(BATCH).zip(MOVES.into_iter().cycle()) {
        let found = generator.differences(mesh, &format!("{first} {BATCH}"), &[step])?;
        println!("{BATCH} seeds from {first}: {} differences\n{}", found.len(), found.join("\n"));
        count += found.len();
    }
    ensure!(count == 0, "{count} differences are not listed");
    Ok(())
}

#[test]
fn flows_need_only_their_first_site_and_begin_anew_without_it() -> Result<()> {
    let engines = ["docker", "docker", "docker", "runc"].map(|engine| Settings::usual().with("engine", engine));
    let mesh = Mesh::joined_in_lab(&["--newest-docker", "3"], &engines)?;
    let mut generator = Generator::deploy_at(&mesh, mesh.node(2))?;
    let mut found = generator.differences(&mesh, r#"0 8 {"kinds": ["sandbox"]}"#, &MOVES[1..])?;
    mesh.node(4).stop()?;
    // Longer than a flow's lease.
    std::thread::sleep(std::time::Duration::from_secs(40));
    found.extend(generator.ask("look")?);
    ensure!(found.is_empty(), "{found:#?}");
    mesh.node(4).start()?;

    mesh.moves_and_settles("cases", "s1", "s2")?;
    let datagrams = r#"0 1 {"kinds": ["sandbox"], "sandbox.protocols": ["udp|icmp"]}"#;
    let found = generator.differences(&mesh, datagrams, &[("s2", "s1")])?;
    ensure!(found.is_empty(), "{found:#?}");
    mesh.node(2).power_off()?;
    let (found, address) = (generator.ask("look")?, format!("{}:", mesh.node(1).site().address()));
    ensure!(found.len() == 2 && found.iter().all(|line| line.contains(&address)), "{found:#?}");
    Ok(())
}

#[test]
fn it_fails_without_the_repair_of_timers() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut nodes: Vec<Node> = (1..=2).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].wrapper = vec!["env".to_owned(), "TEST_WITHOUT_TIMER_REPAIR=1".to_owned()];
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let (mut generator, seeds) = (Generator::deploy(&mesh)?, format!("0 {BATCH}"));
    let found = generator.differences(&mesh, &seeds, &[("s1", "s2")])?;
    ensure!(!found.is_empty() && found.iter().all(|line| line.contains(": timerfd/")), "{found:#?}");
    let found = generator.differences(&mesh, &seeds, &[("s2", "s1")])?;
    ensure!(found.is_empty(), "with the repair: {found:#?}");
    Ok(())
}

#[test]
fn the_states_that_seeds_omit_are_refused_and_stay_whole() -> Result<()> {
    let mesh = Mesh::in_lab(2, &[], &Settings::usual())?;
    let mut generator = Generator::deploy(&mesh)?;
    for row in generator.ask("refused")? {
        let (cause, seeds) = row.split_once('\t').context("a row without seeds")?;
        ensure!(generator.ask(&format!("build {seeds}"))?.is_empty(), "cannot generate {seeds}");
        let checked = mesh.node(1).show(&["check", "cases"]).err().context(format!("{seeds} passes the check"))?;
        ensure!(format!("{checked:#}").contains(cause), "{seeds}: {checked:#}");
        let refusal = mesh.node(1).say(&["migrate", "cases", "--wait"]).err().context(format!("{seeds} has moved"))?;
        ensure!(format!("{refusal:#}").contains(cause), "{seeds}: {refusal:#}");
        let found = [generator.ask("look")?, generator.ask("use")?].concat();
        ensure!(found.is_empty(), "{seeds}: {found:#?}");
    }
    Ok(())
}
