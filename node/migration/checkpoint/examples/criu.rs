//! Measures the median time of a held dump and a held restore in a single-machine lab.
//!
//! `cargo run --release -p godwit-checkpoint --example criu [MEGABYTES [ROUNDS]]`, as root, with the lab's base system.

#[path = "../tests/common/mod.rs"]
mod common;

use std::process::Command;
use std::time::{Duration, Instant};

use common::container::{Container, criu, restore, soon};
use godwit_checkpoint::criu::{Dump, Restore};

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["workload", megabytes] => common::container::workload(megabytes.parse().unwrap()),
        [megabytes, rounds] if common::inside() => measure(megabytes.parse().unwrap(), rounds.parse().unwrap()),
        _ => {
            let megabytes = arguments.first().unwrap_or(&"1");
            let rounds = arguments.get(1).unwrap_or(&"21");
            match common::in_lab(&[megabytes, rounds]) {
                Ok(said) => print!("{said}"),
                Err(reason) => panic!("{reason}"),
            }
        }
    }
}

fn measure(megabytes: usize, rounds: usize) {
    let mut container = Container::start(megabytes);
    let [mut dump, mut lazy, mut abort, mut commit, mut hold, mut release] = [const { Vec::new() }; 6];
    // As at a site, CRIU starts inside the container's namespaces for a dump, and inside the holder's for a restore.
    let mut holder = Command::new("unshare").args(["--uts", "--ipc", "sleep", "infinity"]).spawn().unwrap();
    let criu = |of: u32| {
        let shared = ["uts", "ipc"].map(|name| format!("/proc/{of}/ns/{name}"));
        criu().in_namespaces([vec!["/run/netns/site".to_owned()], shared.to_vec()].concat())
    };
    for _ in 0..rounds {
        let request = Dump { external: vec![], ..container.dump(true) };
        let ready = criu(container.pid).dumper().unwrap().ready(request, soon()).unwrap();
        settle();
        let held = timed(&mut lazy, || ready.hold(soon()).unwrap());
        timed(&mut abort, || held.abort(soon()).unwrap());

        let request = Dump { external: vec![], ..container.dump(false) };
        let ready = criu(container.pid).dumper().unwrap().ready(request, soon()).unwrap();
        settle();
        let held = timed(&mut dump, || ready.hold(soon()).unwrap());
        timed(&mut commit, || held.commit(soon()).unwrap());
        container.reap();

        let request = restore(false);
        let begun = Restore { images: common::container::tmpfs("begun").join("images"), ..request.clone() };
        let awaiting = criu(holder.id()).worker(vec![]).unwrap().await_images(&begun).unwrap();
        settle();
        let held = timed(&mut hold, || awaiting.restore(&request.images, None, soon()).unwrap());
        container.pid = timed(&mut release, || held.release(soon()).unwrap());
        assert_eq!(container.report().wrong, 0);
    }
    holder.kill().and_then(|()| holder.wait()).unwrap();
    println!("{megabytes} MB, medians of {rounds} rounds, ms");
    for (what, times) in [
        ("dump until held", &mut dump),
        ("lazy dump until held", &mut lazy),
        ("abort", &mut abort),
        ("commit", &mut commit),
        ("restore until held", &mut hold),
        ("release", &mut release),
    ] {
        times.sort_unstable();
        let least = times[0].as_secs_f64() * 1e3;
        println!("{what:22} {:7.1}   least {least:.1}", times[times.len() / 2].as_secs_f64() * 1e3);
    }
}

/// Lets CRIU finish starting before the timed step, as it would have in a handoff.
fn settle() {
    std::thread::sleep(Duration::from_millis(30));
}

fn timed<T>(times: &mut Vec<Duration>, action: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let done = action();
    times.push(start.elapsed());
    done
}
