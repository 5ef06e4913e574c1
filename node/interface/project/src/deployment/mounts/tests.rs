//! The outcome of each kind of bind.

use godwit_api::view::Deploy;
use godwit_protocol::{Bytes, MilliCpu, Millis};

use super::*;

/// The outcomes of the mounts of the services `a` and `b`, which a `|` separates.
fn outcome(mounts: &str, is_pinned: bool) -> String {
    let directory = tempfile::tempdir().unwrap();
    let script = "mkdir -p out p/app/data; cd p; echo >file; echo >../far; truncate -s 300K big; mkfifo fifo; \
        ln -s ../out away; ln -s ../none dangling; ln -s app near";
    assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(&directory).status().unwrap().success());
    let base = directory.path().join("p");
    let read = |mounts: &str| {
        let mut deploy = Deploy::new(Default::default(), MilliCpu(0), Bytes(0), Millis(0));
        let mut list = MountList::new(&base, is_pinned, &[]);
        mounts
            .split_whitespace()
            .for_each(|one| list.add(Mount::parse(one, &base).unwrap(), &mut deploy.options).unwrap());
        (list.paths, deploy)
    };
    let mut services: Vec<_> = mounts.split('|').map(read).collect();
    let users =
        services.iter_mut().zip(["a", "b"]).map(|((paths, deploy), name)| PathUser { name, paths, deploy, runs: true });
    share("shop", &mut users.collect::<Vec<_>>());
    let describe = |(_, Deploy { options, .. }): &(ProjectPaths, Deploy)| {
        options.check(std::iter::empty()).unwrap();
        let files = options.files.iter().map(|file| format!("copy:{}", file.path));
        let binds = options.host.binds.iter().map(|bind| format!("host:{}", bind.target));
        let volumes = options.mounted_volumes().map(|(path, name)| format!("{name}:{path}"));
        files.chain(binds).chain(volumes).collect::<Vec<_>>().join(" ")
    };
    services.iter().map(describe).collect::<Vec<_>>().join(" | ")
}

#[test]
fn each_bind_becomes_a_copy_a_volume_or_a_true_bind() {
    let cases = [
        ("./file:/a:ro ../far:/b:ro", "copy:/a copy:/b"),
        ("./big:/a:ro ./big:/b:ro", "copy:/a shop.a+big:/b"),
        ("./file:/a ./near/:/b/ ./no/such:/c", "shop+file:/a shop+app:/b shop+no+such:/c"),
        ("../far:/a ./away:/b ./dangling/x:/c ./fifo:/d ./no/../../out:/e", "host:/a host:/b host:/c host:/d host:/e"),
        ("./app:/a:ro | ./app:/a:ro", "shop.a+app:/a | shop.b+app:/a"),
        ("./app:/a | ./app:/a:ro", "shop+app:/a | shop+app:/a"),
        (".:/a | ./app/data:/d:ro", "shop+:/a shop+app+data:/a/app/data | shop+app+data:/d"),
        ("./app:/a:ro ./app/data:/a/data", "shop.a+app:/a shop+app+data:/a/data"),
        ("./app:/a:ro v:/a/data | ./app/data:/d", "v:/a/data shop.a+app:/a | shop+app+data:/d"),
    ];
    for (mounts, expected) in cases {
        assert_eq!(outcome(mounts, false), expected, "{mounts}");
    }
    assert_eq!(outcome("./file:/a:ro ./app:/b v:/c", true), "host:/a host:/b v:/c");
}

#[test]
fn a_copy_of_a_file_outside_the_project_must_be_chosen() {
    let directory = tempfile::tempdir().unwrap();
    let script = "mkdir p; echo >p/own; echo >far; ln -s ../far p/link";
    assert!(std::process::Command::new("sh").args(["-ec", script]).current_dir(&directory).status().unwrap().success());
    let base = directory.path().join("p");
    for (mount, is_pinned, expected) in [
        ("../far:/a:ro", false, 1),
        ("./link:/a:ro", false, 1),
        ("../far:/a:ro", true, 0),
        ("./own:/a:ro", false, 0),
        ("../far:/etc/localtime:ro", false, 0),
        ("/etc/localtime:/a:ro", false, 0),
    ] {
        let (mut list, mut options) = (MountList::new(&base, is_pinned, &[]), RunOptions::default());
        list.add(Mount::parse(mount, &base).unwrap(), &mut options).unwrap();
        assert_eq!(list.paths.unchosen_files(&[]).len(), expected, "{mount}");
        assert!(list.paths.unchosen_files(&options.files).is_empty(), "{mount}");
        list.paths.may_copy = true;
        assert!(list.paths.unchosen_files(&[]).is_empty(), "{mount}");
    }
}

#[test]
fn paths_that_differ_get_different_volumes() {
    let long = "x".repeat(80);
    for (one, other) in [("a/b", "a+b"), ("ä", "ö"), (&format!("{long}1"), &format!("{long}2"))] {
        assert_ne!(outcome(&format!("./{one}:/a"), false), outcome(&format!("./{other}:/a"), false));
    }
}
