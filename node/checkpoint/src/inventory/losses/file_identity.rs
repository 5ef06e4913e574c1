//! Names the programs that know files by device and inode, which a move changes.

use std::fs;

use crate::criu::Tree;
use crate::inventory::{Obstacle, descriptors};

/// Supervisors that take each service directory with a new inode for a new service.
const SUPERVISORS: [&str; 4] = ["runsvdir", "s6-svscan", "svscan", "perpd"];

/// Log shippers that take a file with a new inode for a rotated one, and read it again.
const SHIPPERS: [&str; 7] = ["filebeat", "fluent-bit", "fluentd", "td-agent-bit", "promtail", "rsyslogd", "syslog-ng"];

const REMEDY: &str = "deploy it with --stateless, or use `migrate --force`";

pub(super) fn losses(tree: &Tree) -> Vec<Obstacle> {
    let loss = |(pid, process)| {
        let (name, line) =
            (fs::read_to_string(format!("/proc/{pid}/comm")).ok()?, fs::read(format!("/proc/{pid}/cmdline")).ok()?);
        let line = String::from_utf8_lossy(&line);
        let arguments: Vec<&str> = line.split('\0').skip(1).collect();
        let name = if name.trim_end() == "busybox" { arguments.first()? } else { name.trim_end() };
        if SUPERVISORS.contains(&name) {
            return Some(Obstacle::of(pid, "knows its services by inode, and would start them again", REMEDY));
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

/// Whether `tail` has `-F` or `--follow=name`.
fn follows_name(arguments: &[&str]) -> bool {
    arguments.iter().take_while(|word| **word != "--").any(|word| match word.strip_prefix("--") {
        Some(long) => long.starts_with("follow=n"),
        None => word.starts_with('-') && word.contains('F'),
    })
}

#[cfg(test)]
mod tests {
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
