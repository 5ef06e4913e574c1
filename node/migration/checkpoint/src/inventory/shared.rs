//! Names the kernel objects that two process trees share. CRIU restores each tree by itself, and would give each its own copy.
//!
//! Files that have a name, with their locks and shared mappings, are no obstacle: both trees open the same file again.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use nix::sys::socket::{UnixAddr, getpeername};

use super::descriptors::{self, Descriptor};
use super::{Obstacle, unix_backlog};
use crate::criu::Tree;

/// An object's device and inode, and its description.
type Object = ((u64, u64), String);

/// The objects that several of these named trees use.
#[must_use]
pub fn shared_objects(trees: &[(String, Tree)]) -> Vec<Obstacle> {
    let (mut users, mut files, mut found) = (BTreeMap::new(), OpenFiles::default(), Vec::new());
    for (name, tree) in trees {
        for (pid, process) in tree.processes() {
            let mut refuse = |object: &str, other: &str| {
                let object = format!("of {name} shares {object} with {other}");
                found.push(Obstacle::of(pid, object, "have them use TCP or files, or stop one").passing());
            };
            let mut objects = mapped(pid);
            for one in descriptors::open_in(pid, process) {
                match opened(&one) {
                    Some(object) => objects.extend([object].into_iter().chain(connected(&one))),
                    None => {
                        if let Some(other) = files.add(&one, name).filter(|other| other != name) {
                            refuse(&format!("a descriptor of {}", one.target), other);
                        }
                    }
                }
            }
            for (identity, object) in objects {
                let (other, known) = users.entry(identity).or_insert_with(|| (name, object.clone()));
                if *other != name {
                    // Only the client's side names a connection.
                    refuse(if known.len() > object.len() { known } else { &object }, other);
                }
            }
        }
    }
    found.dedup();
    found
}

/// Open file descriptions in the kernel's order, each by a process, a descriptor and a tree's name. A descriptor that was passed
/// over a socket shares its offset, locks or counter with the sender's.
#[derive(Default)]
struct OpenFiles<'a>(Vec<(u32, i32, &'a str)>);

impl<'a> OpenFiles<'a> {
    /// Returns the tree that has this description already.
    #[allow(unsafe_code)] // rustix has no kcmp(2).
    fn add(&mut self, descriptor: &Descriptor<'_>, name: &'a str) -> Option<&'a str> {
        const KCMP_FILE: libc::c_int = 0;
        let place = self.0.binary_search_by(|(pid, number, _)| {
            let [one, other] = [*number, descriptor.number].map(libc::c_long::from);
            // SAFETY: with `KCMP_FILE`, the call takes no pointers.
            match unsafe { libc::syscall(libc::SYS_kcmp, *pid, descriptor.pid, KCMP_FILE, one, other) } {
                0 => Ordering::Equal,
                1 => Ordering::Less,
                _ => Ordering::Greater,
            }
        });
        match place {
            Ok(known) => return Some(self.0[known].2),
            Err(_) if descriptor.target == "/dev/null" => {}
            Err(free) => self.0.insert(free, (descriptor.pid, descriptor.number, name)),
        }
        None
    }
}

fn opened(descriptor: &Descriptor<'_>) -> Option<Object> {
    let file = descriptor.metadata().ok()?;
    let object = match file.file_type() {
        _ if descriptor.is_socket() => "a socket".to_owned(),
        kind if kind.is_fifo() => format!("the pipe {}", descriptor.target),
        kind if kind.is_file() && file.nlink() == 0 && descriptor.target.starts_with('/') => {
            format!("the file {}", descriptor.target)
        }
        _ => return None,
    };
    Some(((file.dev(), file.ino()), object))
}

/// The other end of a connection to a named UNIX socket.
fn connected(descriptor: &Descriptor<'_>) -> Option<Object> {
    let socket = descriptor.is_socket().then(|| descriptor.duplicate())?.ok()?;
    let name = getpeername::<UnixAddr>(socket.as_raw_fd()).ok().filter(|name| !name.is_unnamed())?;
    let identity = (descriptor.metadata().ok()?.dev(), unix_backlog::peer(descriptor)?.into());
    Some((identity, format!("a connection to the UNIX socket {name}")))
}

/// Shared mappings of files without a name. System V segments are numbered within each container, and AIO rings are private.
fn mapped(pid: u32) -> Vec<Object> {
    let maps = fs::read(format!("/proc/{pid}/maps")).unwrap_or_default();
    let object = |line: &str| {
        let mut words = line.strip_suffix(" (deleted)")?.split_whitespace();
        let (range, access, path) = (words.next()?, words.next()?, words.nth(3)?);
        if !access.ends_with('s') || path.starts_with("/SYSV") || path == "/[aio]" {
            return None;
        }
        let [start, end] = <[&str; 2]>::from(range.split_once('-')?).map(|address| address.trim_start_matches('0'));
        // `sem_open` maps a file under a temporary name, and CRIU finds that again by its other link.
        let file =
            fs::metadata(format!("/proc/{pid}/map_files/{start}-{end}")).ok().filter(|file| file.nlink() == 0)?;
        Some(((file.dev(), file.ino()), format!("a mapping of {path}")))
    };
    String::from_utf8_lossy(&maps).lines().filter_map(object).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::process::{Command, Stdio};

    use super::*;

    /// The obstacles between two processes with these standard inputs.
    fn between(inputs: [Stdio; 2]) -> String {
        let start =
            |input| Command::new("sleep").arg("60").stdin(input).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let children = inputs.map(|input| start(input).unwrap());
        let found = shared_objects(&children.each_ref().map(|one| (one.id().to_string(), Tree::of(one.id()).unwrap())));
        children.into_iter().for_each(|mut child| drop(child.kill().and_then(|()| child.wait())));
        found.into_iter().map(|obstacle| obstacle.object).collect()
    }

    #[test]
    fn two_trees_may_open_one_file_but_share_no_descriptor_pipe_or_deleted_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (open, path) = (|| File::open(&file).unwrap(), file.path().display().to_string());
        assert!(!between([open(), open()].map(Stdio::from)).contains(&path));
        let (one, both) = (open(), [open(), open()]);
        assert!(between([one.try_clone().unwrap(), one].map(Stdio::from)).contains(&format!("a descriptor of {path}")));
        drop(file);
        assert!(between(both.map(Stdio::from)).contains(&format!("the file {path} (deleted)")));
        let (reader, writer) = std::io::pipe().unwrap();
        assert!(between([reader.into(), writer.into()]).contains("the pipe"));
    }
}
