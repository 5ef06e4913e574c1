//! Names the programs that know files by device and inode, which a move changes.

use crate::criu::Tree;
use crate::inventory::services::{Services, Unknown};
use crate::inventory::{Obstacle, descriptors, program_of};

const KNOWS_SERVICES: &str = "knows its services by inode, and would start them again";

/// Log shippers that take a file with a new inode for a rotated one, and read it again.
const SHIPPERS: [&str; 7] = ["filebeat", "fluent-bit", "fluentd", "td-agent-bit", "promtail", "rsyslogd", "syslog-ng"];

const REMEDY: &str = "deploy it with --stateless, or use `migrate --force`";

pub(super) fn losses(tree: &Tree) -> Vec<Obstacle> {
    let loss = |(pid, process)| {
        let (name, arguments) = program_of(pid)?;
        let name = name.as_str();
        if name == "perpd" {
            return Some(Obstacle::of(pid, KNOWS_SERVICES, REMEDY));
        }
        if !(SHIPPERS.contains(&name) || name == "tail" && follows_name(&arguments)) {
            return None;
        }
        let followed = descriptors::open_in(pid, process).find(|one| {
            let flags = descriptors::field(&one.info(), "flags").and_then(|flags| i32::from_str_radix(flags, 8).ok());
            flags.is_some_and(|flags| flags & libc::O_ACCMODE == libc::O_RDONLY)
                && one.metadata().is_ok_and(|file| file.is_file() && file.len() > 0)
                && !one.target.starts_with("/sys/")
        })?;
        Some(Obstacle::of(pid, format!("knows {} by inode, and would read it again", followed.target), REMEDY))
    };
    tree.processes().filter_map(loss).collect()
}

/// The scanners of services whose records cannot be carried now.
pub(super) fn scanners(tree: &Tree) -> impl Iterator<Item = Obstacle> {
    let is_scanner = |pid: &u32| program_of(*pid).is_some_and(|(name, _)| Services::is_scanner(&name));
    tree.pids().filter(is_scanner).filter_map(move |pid| scanner_loss(tree, pid))
}

fn scanner_loss(tree: &Tree, pid: u32) -> Option<Obstacle> {
    match Services::of(tree, pid) {
        Ok(_) => None,
        Err(Unknown::Supervisor) => {
            let object = "is starting or ending a supervisor, and would start its service again";
            Some(Obstacle::of(pid, object, "try again, or use `migrate --force`").passing())
        }
        Err(Unknown::Layout) => Some(Obstacle::of(pid, KNOWS_SERVICES, REMEDY).passing()),
    }
}

/// Whether `tail` has `-F` or `--follow=name`.
fn follows_name(arguments: &[String]) -> bool {
    arguments.iter().take_while(|word| **word != "--").any(|word| match word.strip_prefix("--") {
        Some(long) => long.starts_with("follow=n"),
        None => word.starts_with('-') && word.contains('F'),
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn tail_is_named_only_if_it_follows_a_name() {
        let log = tempfile::NamedTempFile::new().unwrap();
        fs::write(&log, "a line\n").unwrap();
        for (option, count) in [("-qF", 1), ("--follow=name", 1), ("-f", 0)] {
            let mut tail = Command::new("tail")
                .arg(option)
                .arg(log.path())
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            BufReader::new(tail.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
            let found = losses(&Tree::of(tail.id()).unwrap());
            tail.kill().unwrap();
            tail.wait().unwrap();
            assert_eq!(found.len(), count, "{option}: {found:?}");
        }
    }
}
