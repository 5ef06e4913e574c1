//! Names the directories that a process is in the middle of listing. Each file system has its own order and offsets, so the rest of the
//! listing would skip and repeat names at the target.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::mem::MaybeUninit;
use std::os::unix::fs::OpenOptionsExt;

use rustix::fs::{PROC_SUPER_MAGIC, RawDir, fstatfs};

use crate::criu::Tree;
use crate::inventory::Obstacle;
use crate::inventory::descriptors::{self, Descriptor, field};

/// The first listing that is under way.
#[must_use]
pub fn open_listing(tree: &Tree) -> Option<Obstacle> {
    let mut open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    let listed = open.find(|one| one.target.starts_with('/') && has_names_left(one) == Some(true))?;
    let object = format!("is in the middle of listing {}", listed.target);
    Some(Obstacle::of(listed.pid, object, "try again, or use `migrate --force`").passing())
}

/// Reads through a descriptor of its own, which leaves the process's offset alone. `/proc` is ordered by pid at every site.
fn has_names_left(descriptor: &Descriptor<'_>) -> Option<bool> {
    descriptor.metadata().ok().filter(std::fs::Metadata::is_dir)?;
    let offset = field(&descriptor.info(), "pos")?.parse().ok().filter(|offset| *offset > 0)?;
    let mut own = File::options().read(true).custom_flags(libc::O_DIRECTORY).open(descriptor.path()).ok()?;
    own.seek(SeekFrom::Start(offset)).ok()?;
    let has_names = RawDir::new(&own, &mut [MaybeUninit::uninit(); 512]).next()?.is_ok();
    Some(has_names && fstatfs(&own).ok()?.f_type != PROC_SUPER_MAGIC)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_listing_is_named_only_between_its_first_name_and_its_last() {
        for parent in [std::env::temp_dir(), "/dev/shm".into()] {
            let dir = tempfile::tempdir_in(parent).unwrap();
            (0..3000).for_each(|name| drop(File::create(dir.path().join(name.to_string())).unwrap()));
            let script = "$| = 1; sub step { print qq(\\n); <STDIN> } opendir D, shift; step; readdir D; step; () = readdir D; step";
            let mut perl = Command::new("perl");
            let mut perl =
                perl.args(["-e", script]).arg(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let mut steps = BufReader::new(perl.stdout.take().unwrap()).lines();
            for is_named in [false, true, false] {
                steps.next().unwrap().unwrap();
                assert_eq!(open_listing(&Tree::of(perl.id()).unwrap()).is_some(), is_named);
                perl.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
            }
            perl.wait().unwrap();
        }
    }
}
