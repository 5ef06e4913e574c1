//! `godwit-sim compare` on seeded generators, and on small files in the formats of the public traces.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use godwit_sim::compare::{City, Comparison, Part, Scenario, compare, contenders};

fn compared(text: &str, threads: usize) -> Comparison {
    let city = City::load(Scenario::parse(text).unwrap(), Path::new("."), Part::Report).unwrap();
    let comparison = compare(&city, &contenders(), &[], threads, |_, _| {});
    assert!(!comparison.overcommits(), "{}", comparison.markdown(None));
    comparison
}

#[track_caller]
fn assert_less(comparison: &Comparison, key: &str, less: &str, more: &str) {
    let [less, more] = [less, more].map(|policy| comparison.get(policy, key).unwrap().mean);
    assert!(less < more, "{key}\n{}", comparison.markdown(None));
}

#[test]
fn containers_follow_vehicles_and_the_result_does_not_depend_on_threads() {
    let text = "seconds = 150\nseeds = 2\n[sites]\ncount = 9\ncores = 4\n[users]\ncount = 30\nspeed_mps = 10";
    let comparison = compared(text, 2);
    assert_less(&comparison, "local_percent", "none", "weighted");
    assert_eq!(comparison, compared(text, 1));
}

#[test]
fn policies_relieve_red_sites_and_eco_saves_energy() {
    let comparison =
        compared("seconds = 400\nseeds = 2\n[sites]\ncount = 16\n[users]\ncount = 70\ntracked_share = 0", 2);
    assert_less(&comparison, "red_percent", "balance", "none");
    assert_less(&comparison, "kilowatts", "eco", "balance");
}

#[test]
fn reliable_loses_fewer_requests_to_sites_that_fail() {
    let text = "seconds = 600\nseeds = 1\n[sites]\ncount = 10\n[users]\ncount = 20\ntracked_share = 0\n[failures]\nper_day = 0.2\nday_s = 10";
    assert_less(&compared(text, 2), "lost_percent", "reliable", "none");
}

#[test]
fn the_command_reads_traces_writes_its_report_and_names_bad_input() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
    let run = |scenario: &str| {
        write("city.toml", scenario);
        let mut command = Command::new(env!("CARGO_BIN_EXE_godwit-sim"));
        let output = command
            .current_dir(dir.path())
            .args(["compare", "--scenario", "city.toml", "--out", "out"])
            .output()
            .unwrap();
        String::from_utf8(if output.status.success() { output.stdout } else { output.stderr }).unwrap()
    };
    write("cars.csv", "\u{feff}t_s,vehicle,x_m,y_m\r\n0,a,10,10\r\n50,a,400,10\r\n100,a,800,10\r\n");
    write("nodes.csv", "System,nodenumz,Prob Started,Down Time\n2,0,1/1/2000 0:00,60\n2,1,3/1/2000 9:30,60\n");
    write("places.csv", "NAME,Latitude,Longitude\n\"a, b\",-37.81,144.96\nc,-37.82,144.97\n");
    assert!(
        run("[users]\nvehicles = 'cars.csv'\n[failures]\nfile = 'nodes.csv'")
            .contains("3 edge sites and a cloud site, 1 users at a time, 60 s")
    );
    assert!(std::fs::read_to_string(dir.path().join("out/city.md")).unwrap().contains("city.svg"));
    assert!(std::fs::read_to_string(dir.path().join("out/city.svg")).unwrap().contains("weighted"));
    assert!(run("seconds = 10\n[sites]\nfile = 'places.csv'\n[users]\npositions = 'places.csv'").contains("2 users"));
    assert!(run("[users]\nvehicles = 'nodes.csv'").contains("no column `t_s`"));
    assert!(run("[users]\nshare = 2").contains("`users.share` must be from"));
}

#[test]
fn every_scenario_of_the_project_runs_on_its_generators() {
    for name in ["bologna", "melbourne", "lanl", "scale"] {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("scenarios/{name}.toml"));
        let mut scenario = Scenario::read(&file).unwrap().generated();
        (scenario.seconds, scenario.seeds) = (10, 1);
        let city = City::load(scenario, Path::new("."), Part::Tune).unwrap();
        let comparison = compare(&city, &contenders()[..1], &[], 1, |_, _| {});
        assert!(
            !comparison.overcommits() && comparison.get("weighted", "local_percent").unwrap().mean > 50.0,
            "{name}"
        );
    }
}
