//! Everything that a run records, and all that the checker reads. Times are milliseconds since 1970 on the one clock
//! that the lab's sites and clients share.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::schedule::Step;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct History {
    pub seed: u64,
    /// The start of the schedule.
    pub began_ms: u64,
    /// The time at which the clients were stopped.
    pub stopped_ms: u64,
    pub steps: Vec<Performed>,
    pub containers: Vec<ContainerHistory>,
    /// Daemons that exited without being killed.
    pub exits: Vec<SiteNote>,
    /// Processes, mounts, sockets and directories that stayed.
    pub leftovers: Vec<SiteNote>,
    /// Fleets whose slots did not fill, or whose rollouts did not end.
    #[serde(default)]
    pub unsettled_fleets: Vec<SiteNote>,
    /// The kinds of commands that the run must show.
    #[serde(default)]
    pub verbs: Vec<Verb>,
}

impl History {
    /// The end of the last step.
    pub fn healed_ms(&self) -> u64 {
        self.steps.iter().map(|it| it.span.to_ms).max().unwrap_or(self.began_ms)
    }

    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.containers.iter().flat_map(|it| &it.commands)
    }
}

/// A kind of command for one container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    Stop,
    Start,
    Restart,
    Update,
    Sleep,
    Backup,
    Restore,
    /// `update --on-site-loss`, after a restore that has lost the protection.
    Protect,
}

impl Verb {
    pub const REQUIRED: [Self; 7] =
        [Self::Stop, Self::Start, Self::Restart, Self::Update, Self::Sleep, Self::Backup, Self::Restore];

    pub fn ends_process(self) -> bool {
        matches!(self, Self::Stop | Self::Restart | Self::Update | Self::Restore)
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

/// A command with all of its attempts. An attempt that has failed may have had its effect all the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command {
    pub verb: Verb,
    /// From the start of the first attempt to the end of the last.
    pub span: Span,
    pub failures: Vec<String>,
    pub has_succeeded: bool,
}

/// A closed interval of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub from_ms: u64,
    pub to_ms: u64,
}

impl Span {
    pub fn new(from_ms: u64, to_ms: u64) -> Self {
        Self { from_ms, to_ms }
    }

    pub fn at(ms: u64) -> Self {
        Self::new(ms, ms)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.from_ms <= other.to_ms && other.from_ms <= self.to_ms
    }

    pub fn widened(self, before_ms: u64, after_ms: u64) -> Self {
        Self::new(self.from_ms.saturating_sub(before_ms), self.to_ms + after_ms)
    }

    pub fn length_ms(self) -> u64 {
        self.to_ms.saturating_sub(self.from_ms)
    }
}

/// A step as it happened: from just before its start until it was completely undone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Performed {
    pub step: Step,
    pub span: Span,
    /// The containers that a move named, or the site's refusal.
    pub note: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SiteNote {
    pub site: usize,
    pub at_ms: u64,
    pub text: String,
}

/// A container's `--on-site-loss`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnSiteLoss {
    #[default]
    Wait,
    Restart,
    Resume,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ContainerHistory {
    pub name: String,
    pub on_site_loss: OnSiteLoss,
    pub stateless: bool,
    /// Whether it depends on its source for a while after a move.
    pub post_copy: bool,
    pub group: Option<String>,
    pub clients: Vec<ClientHistory>,
    /// The commands for it, which follow one another.
    #[serde(default)]
    pub commands: Vec<Command>,
    /// Its lines of `godwit ps` at all sites, oldest first. The epochs go on counting after a restore.
    pub reports: Vec<Report>,
    /// Its state after the clients were stopped; none if it did not answer.
    pub list: Option<List>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientHistory {
    /// A site, `backbone` or `vehicle`.
    pub side: String,
    /// Whether it waits for an answer as long as TCP does. The others reconnect after a second.
    pub patient: bool,
    pub writes: Vec<Write>,
    pub breaks: Vec<Break>,
}

/// An acknowledged write.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Write {
    /// From the request to its answer.
    pub span: Span,
    pub value: u64,
    /// The value's position in the container's list.
    pub index: usize,
    /// Changes when the container starts without its memory.
    pub instance: u64,
    /// Changes at every start and restore, and grows with time.
    pub copy: u64,
}

/// A connection that had worked, and then failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Break {
    /// From its last answered request to the failure.
    pub span: Span,
    pub error: String,
}

/// The workload's answer to `list`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct List {
    pub instance: u64,
    /// Whether its file equals its memory, and no page of its memory is wrong.
    pub intact: bool,
    pub values: Vec<u64>,
}

/// One site's view of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub site: usize,
    /// From the request to its answer.
    pub span: Span,
    pub line: Line,
}

/// A line of `godwit ps --json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Line {
    pub container: String,
    pub name: String,
    pub owner_name: String,
    pub epoch: u64,
    pub state: String,
    pub offer: Option<String>,
    pub protection: Option<Protection>,
    pub takeover: Option<Takeover>,
    pub memory_loss: Option<MemoryLoss>,
}

impl Line {
    /// Whether it runs, has no open offer, and has the protection that it was deployed with.
    pub fn is_settled(&self) -> bool {
        self.state == "running" && self.offer.is_none() && self.protection.as_ref().is_none_or(|it| it.protected)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Protection {
    pub protected: bool,
    pub standby_name: Option<String>,
    pub copy: Option<String>,
    pub copy_age_ms: Option<u64>,
    pub problem: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Takeover {
    pub record: String,
    pub from_name: String,
    pub copy_taken_ms: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemoryLoss {
    pub at_ms: u64,
    pub reason: serde_json::Value,
}

/// The number in a site's name; 0, which is no site's, for any other name.
pub fn site_number(name: &str) -> usize {
    name.strip_prefix('s').and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// The time of day in UTC, as the sites' logs have it.
pub fn clock(ms: u64) -> String {
    let seconds = ms / 1000;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60, ms % 1000)
}
