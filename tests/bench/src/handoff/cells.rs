//! The benchmark's cells: a base configuration, variations of one factor at a time, and other migration tools for
//! comparison.

use godwit_tests::application::Recipe;
use godwit_tests::application::known::{NGINX, POSTGRESQL, PYTHON, REDIS};
use godwit_tests::lab::Engine;
use godwit_tests::lab::LOSSY_LINK;

use super::others::{METHODS, Method};
use super::ratios::{FLOOR, PLAIN_TCP};

/// One row of a table.
#[derive(Clone, Debug)]
pub struct Cell {
    /// As `--only` and the file of results call it.
    pub name: String,
    pub subject: Subject,
    /// Handoffs of it that make a row.
    pub runs: usize,
    /// Part of `--quick` too, because a ratio needs it.
    pub quick: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum Subject {
    Godwit(Conditions),
    /// The checkpoints of a protected container that stays where it is.
    Checkpoints(Conditions),
    /// One under load, and how the table calls it.
    Application(&'static str, &'static Recipe, Link),
    /// The first move of an application's image over the lossy link, with a container that has no state.
    Image(&'static Recipe),
    /// The drain of a site with this many idle containers.
    Drain(u32),
    /// One TCP connection with BBR that carries this many MiB over the lossy link.
    PlainTcp(u64),
    /// Another method, and the workload's memory in MiB.
    Other(&'static Method, u64),
}

/// Under which Godwit moves a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// MiB of memory that does not compress.
    pub mb: u64,
    /// MiB of it that are written each second.
    pub dirty_mb_s: u64,
    /// Whether such a write changes only one word of its page.
    pub is_sparse: bool,
    /// MiB in its writable layer, written before the move.
    pub layer_mb: u64,
    /// MiB that it has written to its output by then.
    pub log_mb: u64,
    pub size: Option<Size>,
    pub link: Link,
    pub engine: Engine,
    /// Containers that move at the same time.
    pub at_once: usize,
    /// Of the four.
    pub dead_validators: usize,
    /// With `--on-site-loss resume`, and so in the mode `pre-copy`.
    pub is_protected: bool,
}

/// What makes a container large, other than its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A file of this many GiB, with ten synced writes of 4 KiB a second at random places.
    DatabaseGb(u64),
    /// Small files that do not change.
    Files(u64),
    /// Idle connections.
    Connections(u64),
}

/// Between any two sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// 1 Gbit/s.
    Near,
    /// 100 Mbit/s, 10 ms from one site to the other.
    Far,
    /// 1 Gbit/s, with this round trip in ms.
    Apart(u16),
    /// [`LOSSY_LINK`].
    Lossy,
    /// That, between hosts that drop QUIC and whose TCP has cubic by default.
    LossyTcp,
}

impl Link {
    /// As `lab up` takes it.
    pub fn options(self) -> Vec<String> {
        let (rate, round_trip_ms) = match self {
            Self::Near => ("1gbit", 0),
            Self::Far => ("100mbit", 20),
            Self::Apart(round_trip_ms) => ("1gbit", round_trip_ms),
            Self::Lossy | Self::LossyTcp => return LOSSY_LINK.map(str::to_owned).into(),
        };
        let mut options = vec!["--rate".to_owned(), rate.to_owned()];
        if round_trip_ms > 0 {
            // Two links lie between two sites.
            options.extend(["--delay".to_owned(), format!("{}us", u32::from(round_trip_ms) * 250)]);
        }
        options
    }
}

const BASE: Conditions = Conditions {
    mb: 256,
    dirty_mb_s: 0,
    is_sparse: false,
    layer_mb: 0,
    log_mb: 0,
    size: None,
    link: Link::Near,
    engine: Engine::Docker,
    at_once: 1,
    dead_validators: 0,
    is_protected: false,
};

const LOSSY: Conditions = Conditions { mb: 32, link: Link::Lossy, ..BASE };

/// A move on the lossy link takes a quarter of a minute, and varies little.
const LOSSY_RUNS: usize = 3;

const DATABASE: Conditions = Conditions { size: Some(Size::DatabaseGb(4)), ..BASE };
const FILES: Conditions = Conditions { size: Some(Size::Files(200_000)), ..BASE };

/// A move of gigabytes takes a minute or more.
const SIZE_RUNS: usize = 3;

/// A median of fewer says little.
const RUNS: usize = 10;

/// Five ratios are divided by the floor.
const FLOOR_RUNS: usize = 30;

/// From here on the 99th percentile is one.
const MANY: usize = 100;

/// All that there is to measure. A gigabyte takes the other methods half a minute each time; still it is what they take.
pub fn all() -> Vec<Cell> {
    let godwit = [
        ("base", BASE, MANY, true),
        ("memory-1", Conditions { mb: 1, ..BASE }, RUNS, true),
        ("memory-64", Conditions { mb: 64, ..BASE }, RUNS, true),
        ("memory-1024", Conditions { mb: 1024, ..BASE }, RUNS, true),
        ("writing-10", Conditions { dirty_mb_s: 10, ..BASE }, RUNS, true),
        ("writing-100", Conditions { dirty_mb_s: 100, ..BASE }, RUNS, false),
        ("writing-1000", Conditions { dirty_mb_s: 1000, ..BASE }, RUNS, false),
        ("layer-256", Conditions { layer_mb: 256, ..BASE }, RUNS, false),
        ("log-16", Conditions { log_mb: 16, ..BASE }, RUNS, false),
        ("file-4g", DATABASE, SIZE_RUNS, false),
        ("files-200k", FILES, SIZE_RUNS, false),
        ("connections-1k", Conditions { size: Some(Size::Connections(1000)), ..BASE }, SIZE_RUNS, false),
        ("connections-10k", Conditions { size: Some(Size::Connections(10_000)), ..BASE }, SIZE_RUNS, false),
        ("protected", Conditions { is_protected: true, ..BASE }, RUNS, true),
        ("validator-dead", Conditions { dead_validators: 1, ..BASE }, MANY, true),
        ("far", Conditions { link: Link::Far, ..BASE }, RUNS, false),
        ("round-trip-10", Conditions { link: Link::Apart(10), ..BASE }, RUNS, false),
        ("round-trip-40", Conditions { link: Link::Apart(40), ..BASE }, RUNS, true),
        ("writing-10-distant", Conditions { dirty_mb_s: 10, link: Link::Apart(40), ..BASE }, RUNS, false),
        ("four-at-once-distant", Conditions { mb: 64, at_once: 4, link: Link::Apart(40), ..BASE }, RUNS, false),
        ("lossy-tcp", Conditions { link: Link::LossyTcp, ..LOSSY }, LOSSY_RUNS, false),
        ("lossy-sparse", Conditions { dirty_mb_s: 4, is_sparse: true, ..LOSSY }, LOSSY_RUNS, true),
        ("lossy", LOSSY, LOSSY_RUNS, true),
        ("runc", Conditions { engine: Engine::Runc, ..BASE }, RUNS, false),
        ("runc-memory-1", Conditions { engine: Engine::Runc, mb: 1, ..BASE }, RUNS, false),
        ("runc-memory-1024", Conditions { engine: Engine::Runc, mb: 1024, ..BASE }, RUNS, false),
        ("kubernetes", Conditions { engine: Engine::Kubernetes, ..BASE }, RUNS, false),
        ("two-at-once", Conditions { mb: 64, at_once: 2, ..BASE }, RUNS, false),
        ("four-at-once", Conditions { mb: 64, at_once: 4, ..BASE }, RUNS, true),
    ];
    let godwit = godwit.map(|(name, conditions, runs, quick)| Cell {
        name: name.to_owned(),
        subject: Subject::Godwit(conditions),
        runs: runs * conditions.at_once,
        quick,
    });
    let applications = [
        ("redis under redis-benchmark", &REDIS),
        ("PostgreSQL under pgbench", &POSTGRESQL),
        ("nginx under wrk", &NGINX),
        ("a Python HTTP service", &PYTHON),
    ];
    let lossy = applications[..2].iter().map(|(label, recipe)| Cell {
        name: format!("lossy-{}", recipe.name),
        subject: Subject::Application(label, recipe, Link::Lossy),
        runs: LOSSY_RUNS,
        quick: false,
    });
    let image = Cell { name: "lossy-image".to_owned(), subject: Subject::Image(&REDIS), runs: 1, quick: false };
    let lossy = Vec::from_iter([image].into_iter().chain(lossy));
    let applications = applications.map(|(label, recipe)| Cell {
        name: recipe.name.to_owned(),
        subject: Subject::Application(label, recipe, Link::Near),
        runs: RUNS,
        quick: recipe.name == POSTGRESQL.name,
    });
    let others = METHODS.iter().flat_map(|method| {
        [1, 64, 256, 1024].map(|mb| {
            let name = format!("{}-{mb}", method.name);
            let quick = name == FLOOR;
            Cell { name, subject: Subject::Other(method, mb), runs: if quick { FLOOR_RUNS } else { RUNS }, quick }
        })
    });
    let checkpoints = [("idle", BASE), ("file-4g", DATABASE), ("files-200k", FILES)].map(|(name, conditions)| Cell {
        name: format!("checkpoints-{name}"),
        subject: Subject::Checkpoints(Conditions { is_protected: true, ..conditions }),
        runs: SIZE_RUNS,
        quick: false,
    });
    let drain = Cell { name: "drain-60".to_owned(), subject: Subject::Drain(60), runs: 1, quick: true };
    let plain =
        Cell { name: PLAIN_TCP.to_owned(), subject: Subject::PlainTcp(LOSSY.mb), runs: LOSSY_RUNS, quick: true };
    let mut godwit = Vec::from(godwit);
    // On the mesh of the cell before it.
    godwit.insert(godwit.iter().position(|cell| cell.name == "lossy").map_or(0, |at| at + 1), plain);
    godwit.into_iter().chain(applications).chain(checkpoints).chain([drain]).chain(lossy).chain(others).collect()
}

impl Cell {
    /// Whether the table of sizes compares it with the cell `base`.
    pub fn is_of_size(&self) -> bool {
        matches!(self.subject, Subject::Checkpoints(_) | Subject::Godwit(Conditions { size: Some(_), .. }))
    }

    /// With fewer runs, as `--quick` does.
    pub fn shortened(self) -> Self {
        let most = match self.subject {
            Subject::Godwit(Conditions { mb: 1024, .. }) => RUNS / 2,
            Subject::Godwit(Conditions { at_once: 2.., .. }) => RUNS * 2,
            Subject::Other(..) if self.name == FLOOR => FLOOR_RUNS,
            _ => RUNS,
        };
        Self { runs: self.runs.min(most), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_cell_has_a_name_of_its_own() {
        let cells = all();
        let names: BTreeSet<&str> = cells.iter().map(|cell| cell.name.as_str()).collect();
        assert_eq!(names.len(), cells.len());
        assert!(names.iter().all(|name| !name.contains(' ')));
    }

    #[test]
    fn around_the_base_one_thing_changes_at_a_time() {
        for cell in all() {
            let Subject::Godwit(it) = cell.subject else { continue };
            // The lossy link and the distant one each have a base of their own.
            let base = match it.link {
                Link::Lossy | Link::LossyTcp => LOSSY,
                link @ Link::Apart(40) => Conditions { link, ..BASE },
                _ => BASE,
            };
            let same = [
                it.mb == base.mb || it.at_once > 1 || it.engine == Engine::Runc,
                it.engine == base.engine,
                it.dirty_mb_s == base.dirty_mb_s,
                it.layer_mb == base.layer_mb,
                it.log_mb == base.log_mb,
                it.size == base.size,
                it.link == base.link,
                it.at_once == base.at_once,
                it.is_protected == base.is_protected,
                it.dead_validators == base.dead_validators,
            ];
            assert!(same.iter().filter(|same| !**same).count() <= 1, "{cell:?}");
        }
    }
}
