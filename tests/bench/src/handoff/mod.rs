//! Measures the downtime of a migration and its effect on clients, for Godwit and for other tools.
//!
//! Cells are data ([`cells`]). One function measures Godwit with the test workload ([`godwit`]), one with real
//! applications ([`applications`]), and one the other tools ([`others`]). The results go to the
//! [`Journal`](crate::journal::Journal), the only input of [`table`].

mod applications;
mod cells;
mod checkpoints;
mod dip;
mod drain;
mod godwit;
mod others;
mod plain_tcp;
pub mod ratios;
pub mod table;

use anyhow::{Result, bail};
use clap::Args;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Engine;
use godwit_tests::{Lab, Mesh, Node};

use crate::journal::{Journal, Line};
pub use cells::Link;
use cells::{Cell, Subject};
pub use godwit::{CALM, released, remove};

/// A handoff may fail and the next be fine; what fails this often in one run is left to a later one.
const FAILURES_MAX: usize = 3;

/// How much of it.
#[derive(Clone, Debug, Default, Args)]
pub struct Wish {
    /// Only the cells behind the ratios, with fewer runs; fails if a ratio is a quarter worse than the recorded one
    #[arg(long)]
    pub quick: bool,
    /// That cell alone; may be given again, and a wrong name lists them
    #[arg(long, value_name = "CELL")]
    pub only: Vec<String>,
    /// Of each cell, in place of its own number
    #[arg(long, value_name = "N")]
    pub runs: Option<usize>,
}

/// The cells that are wished for.
///
/// # Errors
/// When there is none of a name.
pub fn cells(wish: &Wish) -> Result<Vec<Cell>> {
    let all = cells::all();
    if let Some(unknown) = wish.only.iter().find(|name| all.iter().all(|cell| cell.name != **name)) {
        let names: Vec<&str> = all.iter().map(|cell| cell.name.as_str()).collect();
        bail!("no cell is called {unknown}; there are: {}", names.join(", "));
    }
    // These downtimes are given as ratios to that of `base` in the same run.
    let needs_base =
        all.iter().any(|cell| wish.only.contains(&cell.name) && (cell.name == "kubernetes" || cell.is_of_size()));
    let wished = |cell: &Cell| match wish.only.as_slice() {
        [] => cell.quick || !wish.quick,
        only => only.contains(&cell.name) || (cell.name == "base" && needs_base),
    };
    let cells = all.into_iter().filter(wished);
    let cells = cells.map(|cell| {
        if wish.quick || !wish.only.is_empty() && !wish.only.contains(&cell.name) { cell.shortened() } else { cell }
    });
    Ok(cells.map(|cell| Cell { runs: wish.runs.unwrap_or(cell.runs), ..cell }).collect())
}

/// Measures what the journal lacks of these cells. What fails is noted there; the next cell is measured all the same.
///
/// # Errors
/// When results cannot be kept.
pub fn measure(cells: &[Cell], stage: &mut Stage, journal: &mut Journal) -> Result<()> {
    for cell in &with_floor_between(cells) {
        let mut failures = 0;
        while let missing @ 1.. = cell.runs.saturating_sub(journal.runs(&cell.name).len()) {
            eprintln!("bench: {}, {missing} times", cell.name);
            let Err(error) = fill(cell, missing, stage, journal) else { continue };
            eprintln!("bench: {}: {error:#}", cell.name);
            journal.keep(Line::Failed { cell: cell.name.clone(), why: format!("{error:#}") })?;
            // Whatever it has left behind goes with its lab.
            stage.clear();
            failures += 1;
            if failures == FAILURES_MAX || matches!(cell.subject, Subject::Other(..)) {
                break;
            }
        }
    }
    Ok(())
}

/// The cells, with the floor's runs spread among those that have a ratio: a shared machine's speed drifts within minutes.
fn with_floor_between(cells: &[Cell]) -> Vec<Cell> {
    let Some(floor) = cells.iter().find(|cell| cell.name == ratios::FLOOR) else { return cells.to_vec() };
    // The floor's mesh has a fast link, and the cells of the lossy link share another.
    let is_lossy = |cell: &Cell| matches!(cell.subject, Subject::Godwit(conditions) if conditions.link == Link::Lossy);
    let has_ratio = |cell: &Cell| cell.quick && cell.name != floor.name && !is_lossy(cell);
    let (slices, mut slice, mut order) = (cells.iter().filter(|cell| has_ratio(cell)).count(), 0, Vec::new());
    for cell in cells {
        order.push(cell.clone());
        if has_ratio(cell) {
            slice += 1;
            order.push(Cell { runs: floor.runs * slice / slices, ..floor.clone() });
        }
    }
    order
}

fn fill(cell: &Cell, missing: usize, stage: &mut Stage, journal: &mut Journal) -> Result<()> {
    match &cell.subject {
        Subject::Godwit(conditions) => {
            let mesh = stage.mesh(conditions.link, conditions.engine)?;
            godwit::measure(mesh, cell, conditions, missing, |run| journal.keep(Line::Run(run)))
        }
        Subject::Checkpoints(conditions) => {
            checkpoints::measure(stage.near()?, cell, conditions, missing, |run| journal.keep(Line::Run(run)))
        }
        Subject::Application(_, recipe, link) => {
            let mesh = stage.mesh(*link, Engine::Docker)?;
            applications::measure(mesh, cell, recipe, *link, missing, |run| journal.keep(Line::Run(run)))
        }
        Subject::Image(recipe) => {
            // The target must have none of its layers.
            stage.clear();
            journal.keep(Line::Run(applications::image(stage.mesh(Link::Lossy, Engine::Docker)?, cell, recipe)?))
        }
        Subject::Drain(count) => {
            // The other cells' images and leftovers are not to count, nor this one's for them.
            stage.clear();
            let run = drain::measure(stage.near()?, cell, *count)?;
            stage.clear();
            journal.keep(Line::Run(run))
        }
        Subject::PlainTcp(mb) => {
            journal.keep(Line::Run(plain_tcp::measure(stage.mesh(Link::Lossy, Engine::Docker)?, cell, *mb)?))
        }
        Subject::Other(method, mb) => {
            let mesh = stage.near()?;
            others::measure(mesh, method, *mb, missing, |run| journal.keep(Line::Run(run)))
        }
    }
}

/// The mesh that is up: one at a time, of four sites, over links of one kind.
#[derive(Default)]
pub struct Stage(Option<(Link, Engine, Mesh)>);

impl Stage {
    /// The mesh of the first kind of link.
    ///
    /// # Errors
    /// When it does not come up.
    pub fn near(&mut self) -> Result<&Mesh> {
        self.mesh(Link::Near, Engine::Docker)
    }

    fn mesh(&mut self, link: Link, engine: Engine) -> Result<&Mesh> {
        if self.0.as_ref().is_none_or(|(up, with, _)| (*up, *with) != (link, engine)) {
            self.clear();
            // Containers move back and forth here, and each move is measured as a first one.
            let (options, settings) = (link.options(), Settings::for_bench().with("warm_budget", 0));
            let options = &Vec::from_iter(options.iter().map(String::as_str))[..];
            let mesh = match engine {
                Engine::Docker if link == Link::LossyTcp => {
                    let lab = Lab::up(4, options)?;
                    let nodes = Vec::from_iter((1..=4).map(|number| Node::in_lab(&lab.site(number))));
                    for node in &nodes {
                        node.site().shell("iptables -A INPUT -i eth0 -p udp -j DROP")?;
                        node.site().shell("ip route change 10.99.0.0/24 dev eth0 congctl cubic")?;
                    }
                    Mesh::found(nodes, &settings)?
                }
                Engine::Docker => Mesh::in_lab(4, options, &settings)?,
                Engine::Runc => {
                    Mesh::in_lab(4, &[options, &["--no-engine"]].concat(), &settings.with("engine", "runc"))?
                }
                Engine::Kubernetes => {
                    let mesh = Mesh::of_clusters(4, 2, options, &settings)?;
                    mesh.node(1).say(&["member", "promote", "--auto"])?;
                    mesh
                }
            };
            self.0 = Some((link, engine, mesh));
        }
        self.0.as_ref().map(|(_, _, mesh)| mesh).ok_or_else(|| anyhow::anyhow!("no mesh"))
    }

    /// Takes it down.
    fn clear(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(wish: &Wish) -> Vec<(String, usize)> {
        cells(wish).unwrap().into_iter().map(|cell| (cell.name, cell.runs)).collect()
    }

    #[test]
    fn quick_is_less_of_the_same() {
        let (all, quick) = (names(&Wish::default()), names(&Wish { quick: true, ..Wish::default() }));
        assert!(quick.len() < all.len() / 2 && quick.iter().all(|(_, runs)| *runs <= 30), "{quick:?}");
        assert!(quick.iter().all(|(name, _)| all.iter().any(|(other, _)| other == name)));
    }

    #[test]
    fn the_floor_is_measured_between_the_cells() {
        let only = ["base", "far", "postgresql", ratios::FLOOR].map(str::to_owned).into();
        let order = with_floor_between(&cells(&Wish { only, runs: Some(6), quick: false }).unwrap());
        let order: Vec<(&str, usize)> = order.iter().map(|cell| (cell.name.as_str(), cell.runs)).collect();
        let floor = |runs| (ratios::FLOOR, runs);
        assert_eq!(order, [("base", 6), floor(3), ("far", 6), ("postgresql", 6), floor(6), floor(6)]);
    }

    #[test]
    fn a_size_is_measured_with_the_base() {
        let wish = Wish { only: vec!["checkpoints-file-4g".to_owned()], ..Wish::default() };
        assert_eq!(names(&wish), [("base".to_owned(), 10), ("checkpoints-file-4g".to_owned(), 3)]);
    }

    #[test]
    fn one_cell_can_be_asked_for_and_fewer_runs() {
        let only = vec!["far".to_owned()];
        assert_eq!(names(&Wish { only, runs: Some(2), quick: true }), [("far".to_owned(), 2)]);
        let only = vec!["fra".to_owned()];
        let error = cells(&Wish { only, ..Wish::default() }).err().unwrap().to_string();
        assert!(error.contains("fra") && error.contains("validator-dead"), "{error}");
    }
}
