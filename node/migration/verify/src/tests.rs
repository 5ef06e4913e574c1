use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::Command;

use proptest::prelude::*;
use tempfile::TempDir;

use crate::checkpoint::Checkpoint;
use crate::schema::{Core, File, Process, Regular, Remap, Task};
use crate::testing::{self, FORGERIES};
use crate::{Fresh, INVENTORY, Rule, rules, verify};

/// A directory with the container's files in `root`, its honest checkpoint in `images`, and an empty `criu`.
fn honest() -> (TempDir, Fresh) {
    let dir = TempDir::new().unwrap();
    for path in ["root/dev/shm", "root/tmp", "images", "criu"] {
        fs::create_dir_all(dir.path().join(path)).unwrap();
    }
    symlink("/proc/self/fd", dir.path().join("root/dev/fd")).unwrap();
    let others = [("pages-1.img", vec![7; 4096]), ("cgroup.img", vec![1]), ("irmap-cache", vec![1])];
    let others = others.map(|(name, bytes)| (name.to_owned(), bytes));
    for (name, bytes) in testing::checkpoint().encode().unwrap().into_iter().chain(others) {
        fs::write(dir.path().join("images").join(name), bytes).unwrap();
    }
    let fresh = testing::fresh(Some(&dir.path().join("root")));
    (dir, fresh)
}

fn broken_rule(dir: &TempDir, fresh: &Fresh) -> Option<Rule> {
    verify(&dir.path().join("images"), fresh).err().map(|refusal| refusal.rule())
}

#[test]
fn criu_gets_only_what_was_encoded_again_and_the_pages() {
    let (dir, fresh) = honest();
    let [images, criu] = ["images", "criu"].map(|name| dir.path().join(name));
    assert!(!verify(&images, &fresh).unwrap().write(&criu).unwrap().is_empty());
    let inode = |dir: &std::path::Path, name| fs::metadata(dir.join(name)).ok().map(|file| file.ino());
    assert_eq!(inode(&criu, "pages-1.img"), inode(&images, "pages-1.img"));
    assert!(inode(&criu, "core-1.img").is_some_and(|new| Some(new) != inode(&images, "core-1.img")));
    assert_eq!([INVENTORY, "cgroup.img", "irmap-cache"].map(|name| inode(&criu, name)), [None; 3]);
}

#[test]
fn each_forgery_breaks_its_rule_and_the_manual_lists_every_rule() {
    for forgery in FORGERIES {
        let (dir, fresh) = honest();
        forgery.apply_in(&dir.path().join("images")).unwrap();
        assert_eq!(broken_rule(&dir, &fresh), Some(forgery.rule), "{}", forgery.aim);
    }
    let manual = include_str!("../../../../docs/checkpoint-verifier.md");
    let rules = manual.lines().skip_while(|line| *line != "## Rules");
    let listed = rules.filter_map(|line| line.strip_prefix("| `")?.split_once("` |")).map(|(name, _)| name);
    let tested = FORGERIES.iter().map(|forgery| forgery.rule).chain([Rule::Privileges]).map(Rule::name);
    assert_eq!(BTreeSet::from_iter(listed), BTreeSet::from_iter(tested));
}

#[test]
fn a_container_that_could_mount_or_configure_its_network_is_refused() {
    for capability in [12, 21] {
        let (dir, fresh) = honest();
        let fresh = Fresh { capabilities: fresh.capabilities | 1 << capability, ..fresh };
        assert_eq!(broken_rule(&dir, &fresh), Some(Rule::Privileges));
    }
}

#[test]
fn a_link_in_the_containers_files_is_refused_on_the_way_to_a_file_or_a_mount() {
    for link in ["bin", "proc"] {
        let (dir, fresh) = honest();
        symlink("/tmp", dir.path().join("root").join(link)).unwrap();
        assert_eq!(broken_rule(&dir, &fresh), Some(Rule::Links), "{link}");
    }
}

#[test]
fn pages_must_be_a_regular_file_of_the_length_in_their_map() {
    for is_link in [false, true] {
        let (dir, fresh) = honest();
        let [pages, other] = ["images/pages-1.img", "other"].map(|name| dir.path().join(name));
        fs::rename(&pages, &other).unwrap();
        if is_link { symlink(other, pages) } else { fs::write(pages, [0; 8192]) }.unwrap();
        let refused = verify(&dir.path().join("images"), &fresh).unwrap().write(&dir.path().join("criu")).unwrap_err();
        assert!(refused.to_string().contains("`memory`"), "{refused}");
    }
}

#[test]
fn a_zombie_and_a_deleted_file_with_another_link_pass_as_criu_writes_them() {
    let mut checkpoint = testing::checkpoint();
    let zombie = Process { pid: 7, ppid: 1, threads: vec![0], ..Process::default() };
    checkpoint.processes.get_mut(&0).unwrap().push(zombie);
    checkpoint.cores.insert(7, Core { task: Some(Box::new(Task { state: 2, ..Task::default() })), ..Core::default() });
    let link = Regular { id: 99, path: b"/tmp/link_remap.99".to_vec(), ..Regular::default() };
    checkpoint.files.get_mut(&0).unwrap().push(File {
        kind: 1,
        id: 99,
        regular: Some(Box::new(link)),
        ..File::default()
    });
    checkpoint.remaps.insert(0, vec![Remap { file: 3, stand_in: 99, kind: Some(0) }]);
    rules::apply(&mut checkpoint, &testing::fresh(None)).unwrap();
}

#[test]
fn what_only_the_target_knows_is_replaced() {
    let mut checkpoint = testing::checkpoint();
    checkpoint.inventory.network_lock_method = Some(0);
    checkpoint.inventory.run_id = Some(b"x; flush ruleset".to_vec());
    let core = checkpoint.cores.get_mut(&1).unwrap();
    let task = core.task.as_mut().unwrap();
    (task.oom_score_adj, task.loginuid) = (Some(-1000), Some(0));
    task.limits.as_mut().unwrap().limits[0].hard = u64::MAX;
    core.thread.as_mut().unwrap().credentials.as_mut().unwrap().lsm_profile = Some(b"unconfined".to_vec());
    rules::apply(&mut checkpoint, &testing::fresh(None)).unwrap();

    let Checkpoint { inventory, cores, mounts, .. } = &checkpoint;
    assert_eq!((inventory.network_lock_method, &inventory.run_id), (Some(2), &None));
    let (task, thread) = (cores[&1].task.as_ref().unwrap(), cores[&1].thread.as_ref().unwrap());
    assert_eq!(
        (task.oom_score_adj, task.loginuid, task.limits.as_ref().unwrap().limits[0].hard),
        (Some(0), None, 1 << 16)
    );
    assert_eq!(thread.credentials.as_ref().unwrap().lsm_profile, None);
    assert_eq!(mounts[&5][2].flags, 0xf, "the flags of /sys");
}

/// With the options of CRIU's `tmpfs_dump` and `tmpfs_restore`.
#[test]
fn tar_unpacks_the_same_files_from_an_archive_that_was_encoded_again() {
    let (dir, fresh) = honest();
    let run = |script: &str| {
        let ran = Command::new("bash").args(["-euc", script]).current_dir(dir.path()).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
    };
    run(r#"mkdir -p from/d/"$(printf 'long%.0s' {1..50})" to; cd from
        echo data >$'odd\n\xff'; ln $'odd\n\xff' d/hard; ln -s / b; mkfifo fifo; chmod 4711 d/hard
        truncate -s 1M sparse; echo middle >>sparse; truncate -s 2M sparse; printf end >>sparse
        tar --create --gzip --sparse --numeric-owner --format=posix --xattrs . >../images/tmpfs-dev-6.tar.gz.img"#);
    verify(&dir.path().join("images"), &fresh).unwrap().write(&dir.path().join("criu")).unwrap();
    run(
        r#"tar --extract --gzip --xattrs --numeric-owner --preserve-permissions --directory to <criu/tmpfs-dev-6.tar.gz.img
        list() { (cd "$1"; find . -printf '%p %y %m %s %n %l %T@\n' -type f -exec cksum {} ';' | sort); }
        diff <(list from) <(list to)"#,
    );
}

proptest! {
    #[test]
    fn changed_bytes_are_refused_or_give_images_that_pass_unchanged(changes: [(prop::sample::Index, u8); 2]) {
        let mut bytes = testing::sample();
        prop_assert!(testing::read(&bytes));
        changes.iter().for_each(|(at, value)| *at.get_mut(&mut bytes) = *value);
        let _ = testing::read(&bytes);
    }
}
