//! A client that sends requests sequentially and records when they are answered, over one persistent connection or a
//! new one for each.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::gaps::{Gaps, ms, wall_clock_ns};
use crate::http;

/// Longer than any handoff lets a client wait, shorter than a client would.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// As fine as what is read from the counts needs to be.
const BUCKET_MS: u64 = 10;
/// An hour; what is answered later is not counted.
const BUCKETS_MAX: usize = 360_000;
/// After a request that failed, so that a service that refuses is not asked in a tight loop.
const PAUSE: Duration = Duration::from_millis(10);

/// What to ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    pub address: SocketAddr,
    /// A connection for each request.
    pub anew: bool,
    /// From one request to the next, unless an answer takes longer.
    pub every: Duration,
}

/// What came of it. Times are wall-clock nanoseconds of the client.
pub struct Account {
    start_ns: u64,
    /// How many answers came in each `BUCKET_MS` since the start.
    answered: Vec<u32>,
    /// Between answers.
    gaps: Gaps,
    connections: u64,
    failed: u64,
    first_failure: Option<String>,
}

struct Client {
    load: Load,
    kept: Option<TcpStream>,
}

/// Asks until `stop`.
pub fn run(load: Load, stop: &AtomicBool) -> Account {
    let mut client = Client { load, kept: None };
    let mut account = Account::new(wall_clock_ns());
    while !stop.load(Relaxed) {
        let next = Instant::now() + load.every;
        match client.ask(&mut account.connections) {
            Ok(()) => {
                if account.gaps.ticks() == 0 {
                    // From here on nothing escapes: whoever started the client may begin what it is to see.
                    eprintln!("load: connected to {}", load.address);
                }
                account.answer(wall_clock_ns());
            }
            Err(error) => {
                account.fail(&error);
                thread::sleep(PAUSE);
            }
        }
        thread::sleep(next.saturating_duration_since(Instant::now()));
    }
    account.end(wall_clock_ns());
    account
}

impl Client {
    fn ask(&mut self, connections: &mut u64) -> anyhow::Result<()> {
        let stream = match self.kept.take() {
            Some(stream) => stream,
            None => {
                *connections += 1;
                http::connect(self.load.address, SILENCE_MAX)?
            }
        };
        let (status, _) = http::exchange(&stream, "GET", "/", !self.load.anew)?;
        ensure!(status == 200, "status {status}");
        self.kept = (!self.load.anew).then_some(stream);
        Ok(())
    }
}

impl Account {
    fn new(start_ns: u64) -> Self {
        let gaps = Gaps::default();
        Self { start_ns, answered: Vec::new(), gaps, connections: 0, failed: 0, first_failure: None }
    }

    fn answer(&mut self, now_ns: u64) {
        self.gaps.tick(now_ns);
        if let Some(bucket) = self.reach(now_ns) {
            *bucket += 1;
        }
    }

    /// The silence before it counts.
    fn end(&mut self, now_ns: u64) {
        self.gaps.tick(now_ns);
        self.reach(now_ns);
    }

    /// The count that this moment belongs to.
    fn reach(&mut self, now_ns: u64) -> Option<&mut u32> {
        let bucket = now_ns.saturating_sub(self.start_ns) / (BUCKET_MS * 1_000_000);
        let bucket = usize::try_from(bucket).ok().filter(|bucket| *bucket < BUCKETS_MAX)?;
        if self.answered.len() <= bucket {
            self.answered.resize(bucket + 1, 0);
        }
        self.answered.get_mut(bucket)
    }

    fn fail(&mut self, error: &anyhow::Error) {
        self.failed += 1;
        self.first_failure.get_or_insert_with(|| format!("{error:#}"));
    }

    pub fn is_well(&self) -> bool {
        self.failed == 0
    }

    pub fn json(&self) -> String {
        let answered: Vec<String> = self.answered.iter().map(u32::to_string).collect();
        format!(
            r#"{{"start_ns":{},"bucket_ms":{BUCKET_MS},"answered":[{}],"max_stall_ms":{},"connections":{},"failed":{},"first_failure":{}}}"#,
            self.start_ns,
            answered.join(","),
            self.gaps.max_gap_ms(),
            self.connections,
            self.failed,
            self.first_failure.as_ref().map_or("null".into(), |why| format!("\"{}\"", why.escape_default())),
        )
    }

    /// A line for people.
    pub fn text(&self) -> String {
        format!(
            "{} answers over {} connections, {} failed{}, longest without an answer {} ms",
            self.answered.iter().map(|answers| u64::from(*answers)).sum::<u64>(),
            self.connections,
            self.failed,
            self.first_failure.as_ref().map_or(String::new(), |why| format!(" (first: {why})")),
            ms(self.gaps.largest_ns()),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};
    use std::sync::Arc;

    use super::*;
    use crate::accept;

    const MS: u64 = 1_000_000;

    #[test]
    fn answers_are_counted_where_they_fall() {
        let mut account = Account::new(1000 * MS);
        [1000, 1009, 1010, 1035, 1036, 1100].iter().for_each(|at| account.answer(at * MS));
        assert_eq!(account.answered, [2, 1, 0, 2, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(account.gaps.max_gap_ms(), "64.000");
        account.answer(u64::MAX);
        assert_eq!(account.answered.len(), 11);
        account.end(1125 * MS);
        assert_eq!(account.answered[11..], [0, 0]);
    }

    #[test]
    fn a_kept_connection_is_kept_and_new_ones_are_new() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || accept::forever(&listener, |stream| http::serve(stream, |_| (200, "{}".into()))));
        for anew in [false, true] {
            let stop = Arc::new(AtomicBool::new(false));
            let (mut client, mut connections) =
                (Client { load: Load { address, anew, every: Duration::ZERO }, kept: None }, 0);
            (0..5).for_each(|_| client.ask(&mut connections).unwrap());
            assert_eq!(connections, if anew { 5 } else { 1 });
            stop.store(true, Relaxed);
            assert!(run(client.load, &stop).is_well());
        }
    }

    #[test]
    fn a_failure_is_an_account_and_not_an_end() {
        let unused = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
        let mut client = Client { load: Load { address: unused, anew: true, every: Duration::ZERO }, kept: None };
        let mut account = Account::new(0);
        for _ in 0..2 {
            let error = client.ask(&mut account.connections).unwrap_err();
            account.fail(&error);
        }
        assert!(!account.is_well());
        assert!(account.json().contains(r#""failed":2,"first_failure":"connect to 127.0.0.1"#), "{}", account.json());
    }
}
