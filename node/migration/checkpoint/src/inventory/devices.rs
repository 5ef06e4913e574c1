//! Finds the devices that a container's processes have open or mapped, and that CRIU cannot dump by itself.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};

use super::{Obstacle, descriptors};
use crate::criu::Tree;

/// A device that a process holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldDevice {
    /// The process, by its id on the host.
    pub pid: u32,
    /// The device's path in the container.
    pub path: String,
}

impl HeldDevice {
    /// Whether CUDA's checkpoint closes it.
    #[must_use]
    pub fn is_cuda(&self) -> bool {
        self.path.starts_with("/dev/nvidia")
    }
}

/// Each device with each process that holds it.
#[must_use]
pub fn held_devices(tree: &Tree) -> BTreeSet<HeldDevice> {
    let mut held = BTreeSet::new();
    for (pid, process) in tree.processes() {
        let maps = String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/maps")).unwrap_or_default()).into_owned();
        let mapped = maps.lines().filter_map(|line| {
            let (path, (start, end)) = (&line[line.find(" /dev/")? + 1..], line.split(' ').next()?.split_once('-')?);
            let [start, end] = [start, end].map(|address| address.trim_start_matches('0'));
            Some((format!("/proc/{pid}/map_files/{start}-{end}"), path.to_owned()))
        });
        let open = descriptors::open_in(pid, process).filter(|it| it.target.starts_with("/dev/"));
        let all = open.map(|it| (it.path(), it.target)).chain(mapped);
        held.extend(all.filter(|(link, _)| has_state(link)).map(|(_, path)| HeldDevice { pid, path }));
    }
    held
}

/// An obstacle for each process that holds a device, except for the devices of CUDA if the driver checkpoints those.
#[must_use]
pub fn device_obstacles(tree: &Tree, checkpoints_cuda: bool) -> Vec<Obstacle> {
    let mut held = Vec::from_iter(held_devices(tree).into_iter().filter(|it| !(checkpoints_cuda && it.is_cuda())));
    held.dedup_by_key(|device| device.pid);
    let remedy = "release it in a `--before-move` hook, or use `--may-restart`";
    held.iter().map(|it| Obstacle::of(it.pid, format!("holds the device {}", it.path), remedy)).collect()
}

/// Whether a file is a device other than those of memory, terminals, TUN and autofs (`dump_chrdev` in `criu/files.c`).
fn has_state(link: &str) -> bool {
    fs::metadata(link).is_ok_and(|file| {
        let numbers = (rustix::fs::major(file.rdev()), rustix::fs::minor(file.rdev()));
        file.file_type().is_block_device()
            || file.file_type().is_char_device()
                && !matches!(numbers, (1 | 4 | 5 | 128..=143 | 204, _) | (10, 200 | 235))
    })
}
