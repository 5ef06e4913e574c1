//! The results, one JSON object per line, each written immediately. An interrupted run keeps its results, and the next
//! run with the same file continues from them. Keys are added, never renamed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::report::{Figures, Idle, Saturation, Session};

/// A line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "nearly every line is a run")]
pub enum Line {
    /// What follows was measured on this machine.
    Session(Session),
    Run(Run),
    /// A handoff that did not end as it should, or could not be tried.
    Failed {
        cell: String,
        why: String,
    },
    Idle(Idle),
    OfferToAward(Figures),
    Ledger(serde_json::Value),
    Saturation(Saturation),
}

/// One container's handoff. What a method does not show is absent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    pub cell: String,
    /// The largest gap that the application itself counted.
    pub downtime_ms: f64,
    /// The downtime in the winner's bid.
    pub predicted_ms: Option<f64>,
    /// The total in that bid.
    pub predicted_total_ms: Option<f64>,
    /// For a drain: the time for which `godwit apply` deployed each container.
    pub deploy_ms: Option<f64>,
    /// For a drain: the time of one `godwit deploy`, one `docker run` and one `docker rm --force` beside those containers.
    pub single_deploy_ms: Option<f64>,
    pub docker_run_ms: Option<f64>,
    pub docker_rm_ms: Option<f64>,
    /// The longest that a client with a kept TCP connection waited for the next line.
    pub stall_kept_ms: Option<f64>,
    /// The longest that a client got no answer which connects anew for each request.
    pub stall_new_ms: Option<f64>,
    /// Requests that failed, of both clients that ask.
    pub failed_requests: Option<u64>,
    /// From the offer, or the script's start, to the end.
    pub total_ms: f64,
    /// That left the source for it.
    pub bytes: u64,
    /// In the worst 100 ms before the freeze and after the resumption, per cent of what was answered before the move.
    pub dip_before: Option<f64>,
    pub dip_after: Option<f64>,
    /// What it did write, before the move.
    pub dirty_mb_s: Option<f64>,
    /// What the owner's daemon and its children used to protect it, in per cent of a core.
    pub owner_cpu_percent: Option<f64>,
    /// Parts of the standstill as the mesh measured them.
    pub spans_ms: BTreeMap<String, u64>,
    /// Parts of the total, by the step of the ledger that each ends with.
    pub steps_ms: BTreeMap<String, u64>,
}

/// All lines so far, and the file that keeps them, if one was named.
pub struct Journal {
    lines: Vec<Line>,
    file: Option<File>,
}

impl Journal {
    /// Takes over what the file holds, unless it is to be `fresh`. A last line that was not finished is dropped.
    ///
    /// # Errors
    /// When the file cannot be used, or holds something else.
    pub fn open(path: Option<&Path>, fresh: bool) -> Result<Self> {
        let Some(path) = path else { return Ok(Self { lines: Vec::new(), file: None }) };
        let named = || format!("results in {}", path.display());
        let mut options = File::options();
        let mut file = options.read(true).append(true).create(true).open(path).with_context(named)?;
        let text = if fresh { String::new() } else { std::io::read_to_string(&file).with_context(named)? };
        let whole = text.rfind('\n').map_or("", |end| &text[..=end]);
        file.set_len(whole.len() as u64).with_context(named)?;
        let parse = |(number, line): (usize, &str)| {
            serde_json::from_str(line).with_context(|| format!("line {} of {}", number + 1, named()))
        };
        let lines = whole.lines().enumerate().map(parse).collect::<Result<_>>()?;
        file.flush().with_context(named)?;
        Ok(Self { lines, file: Some(file) })
    }

    /// Adds a line, and has it written.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn keep(&mut self, line: Line) -> Result<()> {
        if let Some(file) = &mut self.file {
            let text = serde_json::to_string(&line).context("write a result")? + "\n";
            file.write_all(text.as_bytes()).context("keep a result")?;
        }
        self.lines.push(line);
        Ok(())
    }

    /// Handoffs of this cell that went well.
    pub fn runs(&self, cell: &str) -> Vec<&Run> {
        let runs = self.lines.iter().filter_map(|line| match line {
            Line::Run(run) if run.cell == cell => Some(run),
            _ => None,
        });
        runs.collect()
    }

    /// Why others did not.
    pub fn failures(&self, cell: &str) -> Vec<&str> {
        let failures = self.lines.iter().filter_map(|line| match line {
            Line::Failed { cell: failed, why } if failed == cell => Some(why.as_str()),
            _ => None,
        });
        failures.collect()
    }

    pub fn idle(&self) -> Option<&Idle> {
        self.lines.iter().rev().find_map(|line| match line {
            Line::Idle(idle) => Some(idle),
            _ => None,
        })
    }

    pub fn saturation(&self) -> Option<&Saturation> {
        self.lines.iter().rev().find_map(|line| match line {
            Line::Saturation(saturation) => Some(saturation),
            _ => None,
        })
    }

    pub fn offer_to_award(&self) -> Option<&Figures> {
        self.lines.iter().rev().find_map(|line| match line {
            Line::OfferToAward(figures) => Some(figures),
            _ => None,
        })
    }

    /// Machines, dates and builds under which something was measured, each once.
    pub fn sessions(&self) -> Vec<&Session> {
        let mut sessions: Vec<&Session> = Vec::new();
        for pair in self.lines.windows(2) {
            // Those that measured nothing say nothing.
            if let [Line::Session(session), Line::Run(_) | Line::Idle(_) | Line::OfferToAward(_) | Line::Saturation(_)] =
                pair
                && !sessions.contains(&session)
            {
                sessions.push(session);
            }
        }
        sessions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(cell: &str, downtime_ms: f64) -> Line {
        Line::Run(Run { cell: cell.to_owned(), downtime_ms, ..Run::default() })
    }

    fn session(date: &str) -> Line {
        Line::Session(Session { machine: "m".to_owned(), date: date.to_owned(), profile: "dev".to_owned() })
    }

    #[test]
    fn a_second_run_finds_what_the_first_has_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.jsonl");
        let mut first = Journal::open(Some(&path), false).unwrap();
        for line in [session("d"), run("base", 1.5), run("far", 2.0), run("base", 3.0)] {
            first.keep(line).unwrap();
        }
        first.keep(Line::Failed { cell: "far".to_owned(), why: "it broke".to_owned() }).unwrap();
        drop(first);
        let second = Journal::open(Some(&path), false).unwrap();
        let gaps = |cell: &str| second.runs(cell).iter().map(|run| run.downtime_ms).collect::<Vec<_>>();
        assert_eq!((gaps("base"), gaps("far"), gaps("none")), (vec![1.5, 3.0], vec![2.0], vec![]));
        assert_eq!((second.failures("far"), second.failures("base")), (vec!["it broke"], vec![]));
        assert!(Journal::open(Some(&path), true).unwrap().lines.is_empty());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "");
    }

    #[test]
    fn a_torn_last_line_is_dropped_and_the_next_one_is_whole() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.jsonl");
        Journal::open(Some(&path), false).unwrap().keep(run("base", 1.0)).unwrap();
        let whole = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, format!("{whole}{{\"run\":{{\"ce")).unwrap();
        let mut journal = Journal::open(Some(&path), false).unwrap();
        journal.keep(run("base", 2.0)).unwrap();
        assert_eq!(Journal::open(Some(&path), false).unwrap().runs("base").len(), 2);
        std::fs::write(&path, "something else\n").unwrap();
        let error = format!("{:#}", Journal::open(Some(&path), false).err().unwrap());
        assert!(error.contains("line 1"), "{error}");
    }

    #[test]
    fn sessions_that_measured_nothing_are_not_named() {
        let mut journal = Journal::open(None, false).unwrap();
        for line in [session("a"), session("b"), run("base", 1.0), session("b"), run("base", 1.0), session("c")] {
            journal.keep(line).unwrap();
        }
        // A whole run begins with this line.
        journal.keep(session("d")).unwrap();
        journal.keep(Line::Saturation(Saturation { validator_us: 2.0, replica_us: 1.0 })).unwrap();
        assert_eq!(journal.sessions().iter().map(|session| session.date.as_str()).collect::<Vec<_>>(), ["b", "d"]);
    }

    #[test]
    fn a_line_of_an_older_program_is_read() {
        let line: Line = serde_json::from_str(r#"{"run":{"cell":"base","downtime_ms":7.5,"colour":1}}"#).unwrap();
        assert!(matches!(line, Line::Run(run) if run.downtime_ms == 7.5 && run.total_ms == 0.0));
    }
}
