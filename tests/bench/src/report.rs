//! The data types of the report's figures. Keys are added, never renamed.

use serde::{Deserialize, Serialize};

/// Where and by what it was measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub machine: String,
    pub date: String,
    /// How Godwit was built: `dev` or `release`.
    pub profile: String,
}

/// `godwit run` while nothing happens: the hungriest of the sites.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Idle {
    pub rss_mb: f64,
    /// The part of that which is no mapped file, and which the kernel cannot reclaim.
    #[serde(default)]
    pub own_mb: Option<f64>,
    /// In the daemon itself.
    pub cpu_percent: f64,
    /// In the programs that it has started.
    #[serde(default)]
    pub children_percent: Option<f64>,
    /// In dockerd, which answers its requests.
    #[serde(default)]
    pub docker_percent: Option<f64>,
    /// The bytes a second that its interface sends and receives.
    #[serde(default)]
    pub wire_bytes: f64,
}

impl Idle {
    /// The CPU time of the daemon, its children and dockerd, in % of a core.
    pub fn total_percent(&self) -> f64 {
        self.cpu_percent + self.children_percent.unwrap_or(0.0) + self.docker_percent.unwrap_or(0.0)
    }

    /// For people.
    pub fn line(&self) -> String {
        let others = match self.children_percent.zip(self.docker_percent) {
            Some((children, docker)) => format!(", of which {children:.2} in its children and {docker:.2} in dockerd"),
            None => " without its children and dockerd".to_owned(),
        };
        let own = self.own_mb.map(|mb| format!(" ({mb:.1} its own)")).unwrap_or_default();
        format!("{:.1} MB resident{own}, {:.2} % of a core{others}", self.rss_mb, self.total_percent())
    }
}

/// The CPU time of one record with four validators at saturation, in microseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Saturation {
    /// In one validator's process.
    pub validator_us: f64,
    /// In one replica alone, without network and disk.
    pub replica_us: f64,
}

/// Median, 99th percentile (with fewer than a hundred: the largest) and count.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Figures {
    pub p50: f64,
    pub p99: f64,
    pub n: usize,
}

impl Figures {
    /// Of at least one measurement.
    ///
    /// # Panics
    /// When there is none.
    pub fn of(mut values: Vec<f64>) -> Self {
        assert!(!values.is_empty(), "nothing was measured");
        values.sort_by(f64::total_cmp);
        let n = values.len();
        let at = |percent: usize| values[(n * percent).div_ceil(100).clamp(1, n) - 1];
        Self { p50: at(50), p99: at(99), n }
    }
}

impl Session {
    pub fn here() -> Self {
        let run = |program: &str, arguments: &[&str]| {
            let output = std::process::Command::new(program).args(arguments).output();
            output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
        };
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
        let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
        let kb = memory.split_whitespace().nth(1).and_then(|kb| kb.parse::<u64>().ok()).unwrap_or(0);
        let machine = format!(
            "{} x {}, {} GiB, Linux {}",
            run("nproc", &[]),
            model.unwrap_or("unknown processor"),
            kb >> 20,
            run("uname", &["-r"])
        );
        let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
        Self { machine, date: run("date", &["-u", "+%F"]), profile: profile.to_owned() }
    }

    /// For people.
    pub fn line(&self) -> String {
        format!("{}, {}, {} build", self.machine, self.date, self.profile)
    }
}
