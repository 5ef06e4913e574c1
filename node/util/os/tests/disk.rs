//! Real trees on the disk of the temporary directory. `tests/vm.sh --quotas` runs these tests, and the ignored ones, on XFS and ext4
//! with project quotas.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::process::Command;

use godwit_os::disk::{DiskUsage, Project, Reserve, measure_deleted, measure_tree, release_preallocated, remove_tree};
use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, mkdirat, openat};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

/// `/tmp` may be a tmpfs.
fn on_disk() -> TempDir {
    tempfile::tempdir_in("/var/tmp").unwrap()
}

fn allocate(path: &Path, bytes: u64) -> io::Result<File> {
    let file = File::create(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file)
}

#[test]
fn a_deep_tree_is_measured_and_removed_on_a_small_stack_and_its_links_are_not_followed() {
    let (top, outside) = (on_disk(), on_disk());
    allocate(&outside.path().join("kept"), MIB).unwrap();
    symlink(outside.path(), top.path().join("link")).unwrap();
    let mut directory = File::open(top.path()).unwrap();
    for _ in 0..3000 {
        ["deep", "side"].into_iter().for_each(|name| mkdirat(&directory, name, Mode::RWXU).unwrap());
        directory = openat(&directory, "deep", OFlags::RDONLY, Mode::empty()).unwrap().into();
    }
    drop(directory);
    let check = move || {
        assert_eq!(measure_tree(top.path()).files, 6001);
        remove_tree(top.path()).unwrap();
        assert_eq!(remove_tree(top.path()).unwrap_err().kind(), ErrorKind::NotFound);
    };
    std::thread::Builder::new().stack_size(64 << 10).spawn(check).unwrap().join().unwrap();
    assert!(outside.path().join("kept").exists());
}

#[test]
fn blocks_count_once_and_until_a_deleted_file_is_closed() {
    let top = on_disk();
    let path = |name| top.path().join(name);
    let file = allocate(&path("file"), 4 * MIB).unwrap();
    fs::hard_link(path("file"), path("link")).unwrap();
    File::create(path("sparse")).unwrap().set_len(64 * MIB).unwrap();
    let measured = || [measure_tree(top.path()), measure_deleted([std::process::id()])].map(|used| used.bytes / MIB);
    assert_eq!(measured(), [4, 0]);
    ["file", "link"].into_iter().for_each(|name| fs::remove_file(path(name)).unwrap());
    assert_eq!(measured(), [0, 4]);
    drop(file);
    assert_eq!(measured(), [0, 0]);
}

#[test]
fn preallocated_blocks_are_freed_and_unsynced_data_between_them_stays() {
    let top = on_disk();
    let file = allocate(&top.path().join("file"), 8 * MIB).unwrap();
    fallocate(&file, FallocateFlags::KEEP_SIZE, 0, 16 * MIB).unwrap();
    file.write_all_at(b"data", 3_000_000).unwrap();
    let modified = file.metadata().unwrap().modified().unwrap();
    release_preallocated(top.path()).unwrap();
    assert!(measure_tree(top.path()).bytes < 3 * MIB);
    let mut expected = vec![0; 8 << 20];
    expected[3_000_000..][..4].copy_from_slice(b"data");
    assert!(fs::read(top.path().join("file")).unwrap() == expected);
    assert_eq!(file.metadata().unwrap().modified().unwrap(), modified);
}

#[test]
#[ignore = "fills its disk"]
fn a_reserve_gives_room_on_a_disk_that_root_has_filled() {
    let top = on_disk();
    let reserve = Reserve::new(top.path().join("reserve"), 64 * MIB);
    reserve.refill().unwrap();
    let filler = File::create(top.path().join("filler")).unwrap();
    assert!((0..).any(|step| fallocate(&filler, FallocateFlags::empty(), step * MIB, MIB).is_err()));
    assert!(reserve.is_needed() && reserve.release() && !reserve.is_needed());
    allocate(&top.path().join("block"), 4 * MIB).unwrap();
    reserve.refill().unwrap();
    assert_eq!(reserve.held(), 56 * MIB);
    filler.set_len(0).and_then(|()| filler.sync_all()).unwrap();
    reserve.refill().unwrap();
    assert_eq!(reserve.held(), 64 * MIB);
}

/// Runs a script without `CAP_SYS_RESOURCE`, as in a container: ext4 exempts its holders from quotas.
fn succeeds(directory: &Path, script: &str) -> bool {
    let mut command = Command::new("/usr/bin/setpriv");
    command.args(["--bounding-set", "-sys_resource", "sh", "-ec", script]).current_dir(directory);
    command.status().unwrap().success()
}

#[test]
#[ignore = "needs project quotas"]
fn a_project_bounds_an_overlay_and_a_volume_together_and_spares_its_neighbour() {
    let top = on_disk();
    let (run, path) = (|script| succeeds(top.path(), script), |name| top.path().join(name));
    assert!(run(
        "mkdir -p lower/dir upper work/work root volume/old other linked; touch lower/a lower/b; ln -s x linked/x"
    ));
    let project = Project { id: 0x4000_0001, limit: Some(DiskUsage::allowance(8 * MIB)) };
    assert!(project.enclose(&[&path("upper"), &path("work")]).unwrap() && project.enclose(&[&path("volume")]).unwrap());
    assert!(Project { id: 0x4000_0002, ..project }.enclose(&[&path("other")]).unwrap());
    assert!(!project.enclose(&[&path("linked")]).unwrap());
    assert!(run("mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay root"));
    assert!(run("echo copied up >>root/a; rm root/b; touch root/dir/new; fallocate -l 5M volume/old/file"));

    assert!(!run("fallocate -l 5M root/file") && !run("dd if=/dev/zero of=root/file bs=1M count=5"));
    assert!(run("fallocate -l 5M other/file"));
    assert!(run(": >root/file; mv volume kept") && !run("fallocate -l 5M root/file"), "a kept volume counts");
    assert!(run(": >kept/old/file; fallocate -l 5M root/file"));
    let many = "for n in $(seq 600); do echo -n >root/$n; done";
    assert!(!run(many));
    Project { limit: None, ..project }.set_limit(top.path()).unwrap();
    assert!(run(many) && run("fallocate -l 20M root/file; umount root"));
}
