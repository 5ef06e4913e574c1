//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use crate::load::Load;

pub const USAGE: &str = "\
workload [--memory-mb N] [--shared-mb N] [--dirty-mb-per-s N] [--threads T] [--port 8080] [--file /data/journal] [--fsync] [--layer-mb N] [--log-mb N] [--deaf] [--sparse] [--database-mb N] [--files N] [--echo-port PORT]
workload record [--port 8080] [--file /data/values] [--fsync]     appends the numbers that clients send to a list, and is idle otherwise
workload probe ADDR:PORT [--seconds N] [--json]     keeps one connection to the line service; SIGTERM ends it early (N = 0: only that)
workload http ADDR:PORT PATH [--method GET] [--seconds N]     prints the body; N is the longest silence borne
workload load ADDR:PORT [--anew] [--every-ms 2] [--json]     asks for / again and again, over one connection or over a new one each, until SIGTERM
MB are MiB. So much of --memory-mb is --shared-mb, as processes share it. --layer-mb writes files beside the journal's and --log-mb lines to its output, once, before it serves. With --deaf only SIGKILL ends it. With --sparse a write changes one word of its page. --database-mb writes one file, and then changes and syncs ten random blocks of it a second. --files writes small files once. --echo-port serves any number of connections on one thread. ADDR is a number, not a name.";

#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Serve(Serve),
    Record {
        file: PathBuf,
        port: u16,
        fsync: bool,
    },
    Probe {
        address: SocketAddr,
        length: Option<Duration>,
        json: bool,
    },
    Load {
        load: Load,
        json: bool,
    },
    Http {
        address: SocketAddr,
        target: String,
        method: String,
        timeout: Duration,
    },
    /// What a workload starts again and again when it is told to.
    Churn,
    Help,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Serve {
    pub memory_mb: u64,
    /// How much of it is mapped as memory that processes share.
    pub shared_mb: u64,
    /// Of all threads together.
    pub dirty_mb_per_s: u64,
    pub threads: usize,
    pub port: u16,
    pub file: PathBuf,
    pub fsync: bool,
    /// What the file's directory holds besides it, from the start.
    pub layer_mb: u64,
    /// What it has written to its output before it serves.
    pub log_mb: u64,
    /// Whether it goes on when it is asked to end.
    pub deaf: bool,
    /// Whether a write changes only one word of its page.
    pub sparse: bool,
    /// The size of a file beside the journal that gets ten synced writes a second.
    pub database_mb: u64,
    /// The number of small files beside the journal, which never change.
    pub files: u64,
    pub echo_port: Option<u16>,
}

impl Default for Serve {
    fn default() -> Self {
        let file = PathBuf::from("/data/journal");
        Self {
            memory_mb: 1,
            shared_mb: 0,
            dirty_mb_per_s: 0,
            threads: 1,
            port: 8080,
            file,
            fsync: false,
            layer_mb: 0,
            log_mb: 0,
            deaf: false,
            sparse: false,
            database_mb: 0,
            files: 0,
            echo_port: None,
        }
    }
}

/// # Errors
/// When an argument is unknown, missing or out of bounds.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> anyhow::Result<Command> {
    let mut arguments = arguments.into_iter().peekable();
    match arguments.peek().map(String::as_str) {
        Some("record") => parse_record(arguments.skip(1)),
        Some("probe") => parse_probe(arguments.skip(1)),
        Some("load") => parse_load(arguments.skip(1)),
        Some("http") => parse_http(arguments.skip(1)),
        Some("churn") => Ok(Command::Churn),
        Some("--help" | "-h" | "help") => Ok(Command::Help),
        _ => parse_serve(arguments),
    }
}

fn parse_serve(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Command> {
    let mut serve = Serve::default();
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--memory-mb" => serve.memory_mb = value(&name, &mut arguments)?,
            "--shared-mb" => serve.shared_mb = value(&name, &mut arguments)?,
            "--dirty-mb-per-s" => serve.dirty_mb_per_s = value(&name, &mut arguments)?,
            "--threads" => serve.threads = value(&name, &mut arguments)?,
            "--port" => serve.port = value(&name, &mut arguments)?,
            "--file" => serve.file = value(&name, &mut arguments)?,
            "--fsync" => serve.fsync = true,
            "--layer-mb" => serve.layer_mb = value(&name, &mut arguments)?,
            "--log-mb" => serve.log_mb = value(&name, &mut arguments)?,
            "--deaf" => serve.deaf = true,
            "--sparse" => serve.sparse = true,
            "--database-mb" => serve.database_mb = value(&name, &mut arguments)?,
            "--files" => serve.files = value(&name, &mut arguments)?,
            "--echo-port" => serve.echo_port = Some(value(&name, &mut arguments)?),
            _ => bail!("unknown argument {name}"),
        }
    }
    // A TiB is more than any site has; the products below stay far from overflow.
    ensure!(serve.memory_mb <= 1 << 20, "--memory-mb is above 1048576");
    ensure!(serve.shared_mb <= serve.memory_mb, "--shared-mb is above --memory-mb");
    ensure!(serve.dirty_mb_per_s <= 1 << 20, "--dirty-mb-per-s is above 1048576");
    ensure!(serve.layer_mb <= 1 << 20, "--layer-mb is above 1048576");
    ensure!(serve.database_mb <= 1 << 20, "--database-mb is above 1048576");
    ensure!(serve.log_mb <= 1 << 20, "--log-mb is above 1048576");
    ensure!((1..=256).contains(&serve.threads), "--threads is not within 1..=256");
    ensure!(serve.port < u16::MAX, "--port leaves no room for the port after it");
    Ok(Command::Serve(serve))
}

fn parse_record(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Command> {
    let (mut file, mut port, mut fsync) = (PathBuf::from("/data/values"), 8080, false);
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--file" => file = value(&name, &mut arguments)?,
            "--port" => port = value(&name, &mut arguments)?,
            "--fsync" => fsync = true,
            _ => bail!("unknown argument {name}"),
        }
    }
    Ok(Command::Record { file, port, fsync })
}

fn parse_probe(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Command> {
    let address = value("probe", &mut arguments)?;
    let (mut seconds, mut json) = (10, false);
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--seconds" => seconds = value(&name, &mut arguments)?,
            "--json" => json = true,
            _ => bail!("unknown argument {name}"),
        }
    }
    Ok(Command::Probe { address, length: (seconds > 0).then(|| Duration::from_secs(seconds)), json })
}

fn parse_load(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Command> {
    let address = value("load", &mut arguments)?;
    let (mut anew, mut every_ms, mut json) = (false, 2, false);
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--anew" => anew = true,
            "--every-ms" => every_ms = value(&name, &mut arguments)?,
            "--json" => json = true,
            _ => bail!("unknown argument {name}"),
        }
    }
    Ok(Command::Load { load: Load { address, anew, every: Duration::from_millis(every_ms) }, json })
}

fn parse_http(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<Command> {
    let address = value("http", &mut arguments)?;
    let target: String = value("http ADDR:PORT", &mut arguments)?;
    let (mut method, mut seconds) = ("GET".to_owned(), 30);
    while let Some(name) = arguments.next() {
        match name.as_str() {
            "--method" => method = value(&name, &mut arguments)?,
            "--seconds" => seconds = value(&name, &mut arguments)?,
            _ => bail!("unknown argument {name}"),
        }
    }
    ensure!(target.starts_with('/') && !target.contains(|c: char| c <= ' '), "{target:?} is not a path");
    ensure!(!method.is_empty() && method.bytes().all(|b| b.is_ascii_uppercase()), "{method:?} is not a method");
    ensure!(seconds > 0, "--seconds is 0");
    Ok(Command::Http { address, target, method, timeout: Duration::from_secs(seconds) })
}

fn value<T: FromStr>(name: &str, arguments: &mut impl Iterator<Item = String>) -> anyhow::Result<T>
where
    T::Err: std::error::Error + Send + Sync + 'static,
{
    let text = arguments.next().with_context(|| format!("{name} lacks its value"))?;
    text.parse().with_context(|| format!("{name} {text}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> anyhow::Result<Command> {
        parse(line.split_whitespace().map(String::from))
    }

    #[test]
    fn defaults_and_all_arguments() {
        assert_eq!(parse_line("").unwrap(), Command::Serve(Serve::default()));
        let line = "--memory-mb 64 --shared-mb 8 --dirty-mb-per-s 5 --threads 3 --port 9000 --file /tmp/j --fsync --layer-mb 7 --log-mb 2 --deaf";
        let file = "/tmp/j".into();
        let expected = Serve {
            memory_mb: 64,
            shared_mb: 8,
            dirty_mb_per_s: 5,
            threads: 3,
            port: 9000,
            file,
            fsync: true,
            layer_mb: 7,
            log_mb: 2,
            deaf: true,
            ..Serve::default()
        };
        assert_eq!(parse_line(line).unwrap(), Command::Serve(expected));
        let address = "10.0.0.2:8081".parse().unwrap();
        assert_eq!(
            parse_line("probe 10.0.0.2:8081 --seconds 0 --json").unwrap(),
            Command::Probe { address, length: None, json: true }
        );
        let every = Duration::from_millis(5);
        assert_eq!(
            parse_line("load 10.0.0.2:8081 --anew --every-ms 5").unwrap(),
            Command::Load { load: Load { address, anew: true, every }, json: false }
        );
        assert_eq!(
            parse_line("http 10.0.0.2:8081 /acknowledge?n=3 --method POST").unwrap(),
            Command::Http {
                address,
                target: "/acknowledge?n=3".into(),
                method: "POST".into(),
                timeout: Duration::from_secs(30)
            }
        );
    }

    #[test]
    fn wrong_arguments_are_refused() {
        for line in [
            "--memory-mb",
            "--memory-mb -1",
            "--memory-mb 1048577",
            "--memory-mb 1 --shared-mb 2",
            "--threads 0",
            "--port 65535",
            "--colour",
            "record --deaf",
            "probe",
            "probe localhost:1",
            "probe 10.0.0.2:1 2",
            "load",
            "load 10.0.0.2:1 --every-ms x",
            "load 10.0.0.2:1 --new",
            "http 10.0.0.2:1",
            "http 10.0.0.2:1 gaps",
            "http 10.0.0.2:1 / --method G\u{e9}T",
            "http 10.0.0.2:1 / --seconds 0",
        ] {
            assert!(parse_line(line).is_err(), "{line}");
        }
    }
}
