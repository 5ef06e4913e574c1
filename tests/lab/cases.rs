//! A container moves whole or not at all: workloads after public reports of failed checkpoints, and the inventory.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, Client, Recipe, Written, at_work, cases};
use godwit_tests::artifacts::run;
use godwit_tests::baseline::TEN_MOVES;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

use crate::applications::deploy_with_baseline;

const MOVES: [(&str, &str); 2] = [("s1", "s2"), ("s2", "s1")];

fn deploy(recipe: &'static Recipe) -> Result<(Mesh, Application)> {
    deploy_with(recipe, &[])
}

fn deploy_with(recipe: &'static Recipe, options: &[&str]) -> Result<(Mesh, Application)> {
    let mesh = Mesh::with_verifier(3, &Settings::usual())?;
    let application = Application::deploy_with(&mesh, mesh.node(1), mesh.node(3), recipe, options)?;
    Ok((mesh, application))
}

/// Moves a case there and back while a client has it check itself.
fn move_whole(mesh: &Mesh, case: &Application) -> Result<Written> {
    move_along(mesh, case, &MOVES)
}

fn move_along(mesh: &Mesh, case: &Application, moves: &[(&str, &str)]) -> Result<Written> {
    let (name, writer) = (&case.container.name, case.write()?);
    for &(from, to) in moves {
        at_work(mesh, &[&writer])?;
        mesh.moves_and_settles(name, from, to)?;
    }
    mesh.one_copy(name)?;
    at_work(mesh, &[&writer])?;
    writer.finish()
}

fn moves_whole(recipe: &'static Recipe) -> Result<()> {
    let (mesh, case) = deploy(recipe)?;
    move_whole(&mesh, &case).map(drop)
}

fn moves_whole_with_baseline(recipe: &'static Recipe) -> Result<()> {
    let (mesh, case) = deploy_with_baseline(recipe)?;
    move_along(&mesh, &case, TEN_MOVES)?;
    mesh.has_baseline(recipe.name)
}

/// A move is refused if each of its freezes meets an event.
#[test]
fn an_inotify_event_just_before_the_freeze_is_not_lost() -> Result<()> {
    let (mesh, case) = deploy(&cases::WATCHER)?;
    let (name, writer, mut moves) = (&case.container.name, case.write()?, 0);
    for _ in 0..8 {
        let (from, to) = MOVES[moves % 2];
        if mesh.migrate(mesh.named(from)?, name, Some(to))?.state == "done" {
            moves += 1;
        } else {
            mesh.node(1).site().lab().expect_failure("unread inotify events")?;
        }
        mesh.one_copy(name)?;
    }
    ensure!(moves > 0, "it has never moved");
    at_work(&mesh, &[&writer])?;
    writer.finish().map(drop)
}

/// The watcher has an unread event for half of the time, so a checkpoint that ignored it would pass one time in 32.
#[test]
fn a_takeover_loses_no_inotify_event() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let options = ["--on-site-loss", "resume", "--checkpoint-every", "1s"];
    let case = Application::deploy_with(&mesh, mesh.node(1), mesh.node(3), &cases::WATCHER, &options)?;
    let name = &case.container.name;
    for _ in 0..5 {
        let owner = mesh.named(&mesh.node(3).container(name)?.owner_name)?;
        let standby = mesh.fresh_standby(owner, name)?;
        owner.site().lab().cut_off(owner.site())?;
        mesh.taken_over(&standby, name)?;
        owner.site().lab().heal()?;
        mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    }
    // The watcher remembers every loss.
    let answer = mesh.until("it answers", LONG, |_| case.connect()?.ask("1"))?;
    ensure!(answer == "1", "{answer}");
    Ok(())
}

#[test]
fn timers_of_each_kind_keep_firing() -> Result<()> {
    moves_whole(&cases::TIMERS)
}

#[test]
fn forked_processes_keep_their_own_and_their_shared_pages() -> Result<()> {
    moves_whole(&cases::FORKED)
}

#[test]
fn a_udp_socket_keeps_its_options() -> Result<()> {
    moves_whole(&cases::UDP)
}

#[test]
fn a_socket_stays_in_its_multicast_group() -> Result<()> {
    moves_whole(&cases::MULTICAST)
}

#[test]
fn open_sqlite_databases_keep_their_rows_and_locks() -> Result<()> {
    let (mesh, case) = deploy_with(&cases::SQLITE, &["--volume", "/data"])?;
    move_whole(&mesh, &case).map(drop)
}

#[test]
fn go_keeps_its_heap_and_its_ticker() -> Result<()> {
    moves_whole(&cases::GO)
}

#[test]
fn the_jvm_keeps_its_jobs_and_watches_and_starts_children() -> Result<()> {
    moves_whole(&cases::JVM)
}

#[test]
fn onnx_runtime_gives_the_same_scores() -> Result<()> {
    moves_whole(&cases::ONNX)
}

#[test]
fn nodejs_keeps_its_timers_and_thread_pool_and_starts_children() -> Result<()> {
    moves_whole(&cases::NODEJS)
}

#[test]
fn static_go_moves_ten_times_with_a_baseline() -> Result<()> {
    moves_whole_with_baseline(&cases::GO)
}

#[test]
fn the_jvm_moves_ten_times_with_a_baseline() -> Result<()> {
    moves_whole_with_baseline(&cases::JVM)
}

#[test]
fn nodejs_moves_ten_times_with_a_baseline() -> Result<()> {
    moves_whole_with_baseline(&cases::NODEJS)
}

#[test]
fn python_with_numpy_moves_ten_times_with_a_baseline() -> Result<()> {
    moves_whole_with_baseline(&cases::ONNX)
}

#[test]
fn static_rust_moves_ten_times_with_a_baseline() -> Result<()> {
    let mesh = Mesh::with_baseline(&["docker", "runc", "docker"])?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(3), &Load { dirty_mb_s: 4, ..Load::new("rust", 16) })?;
    let probe = workload.probe()?;
    for &(from, to) in TEN_MOVES {
        let before = workload.remember()?;
        mesh.moves_and_settles("rust", from, to)?;
        workload.check(&before)?;
    }
    probe.finish()?.is_whole()?;
    mesh.one_copy("rust")?;
    mesh.has_baseline("rust")
}

#[test]
fn clocks_go_on_and_docker_exec_has_the_same_ones() -> Result<()> {
    let (mesh, case) = deploy(&cases::CLOCK)?;
    move_whole(&mesh, &case)?;
    let offsets = |of: &str| case.exec(mesh.node(1), &["cat", &format!("/proc/{of}/timens_offsets")]);
    let (own, of_exec) = (offsets("1")?, offsets("self")?);
    ensure!(own == of_exec, "the container has {own}, and docker exec {of_exec}");
    Ok(())
}

#[test]
fn mariadb_keeps_its_sessions_and_an_open_transaction() -> Result<()> {
    let (mesh, mariadb) = deploy_with(&cases::MARIADB, &["--volume", "/var/lib/mysql"])?;
    let mut open = mariadb.connect()?;
    open.ask("BEGIN; INSERT INTO shop.written VALUES (0) RETURNING n;")?;
    let Written { mut client, last } = move_whole(&mesh, &mariadb)?;
    let count = |client: &mut Client| client.ask("SELECT count(*) FROM shop.written;");
    ensure!(count(&mut client)? == last.to_string(), "rows are lost, or the transaction is no longer open");
    open.ask("COMMIT; SELECT 1;")?;
    ensure!(count(&mut client)? == (last + 1).to_string(), "the transaction is lost");
    let checked = mariadb.exec(mesh.node(1), &["mariadb", "-S", "/tmp/socket", "-e", "CHECK TABLE shop.written"])?;
    ensure!(checked.contains("OK"), "{checked}");
    Ok(())
}

#[test]
fn mosquitto_keeps_its_clients_and_their_messages() -> Result<()> {
    let (mesh, broker) = deploy(&cases::MOSQUITTO)?;
    move_whole(&mesh, &broker)?;
    let log = mesh.node(1).godwit()?.args(["logs", "mosquitto"]).output()?;
    let log = String::from_utf8([log.stdout, log.stderr].concat())?;
    // The reader has connected once before, to subscribe.
    let connections = [" as writer ", " as reader "].map(|client| log.matches(client).count());
    ensure!(connections == [1, 2], "a client has connected again: {log}");
    let retained = ["mosquitto_sub", "-h", broker.address(), "-t", "retained", "-C", "1", "-W", "30"];
    ensure!(run(&mut broker.client(&retained))?.trim() == "kept", "the retained message is lost");
    Ok(())
}

#[test]
fn a_shell_that_is_not_root_opens_its_own_pipe_again() -> Result<()> {
    let (mesh, _) = deploy(&cases::SHELL)?;
    let lines = |site: &str| -> Result<usize> { Ok(mesh.named(site)?.show(&["logs", "cases"])?.lines().count()) };
    for (from, to) in MOVES {
        mesh.moves("cases", from, to)?;
        let arrived = lines(to)?;
        mesh.until("it logs on", LONG, |_| (lines(to)? > arrived + 5).then_some(()).context("it is silent"))?;
        mesh.one_copy("cases")?;
    }
    Ok(())
}

#[test]
fn a_message_queue_is_refused_by_name_before_the_freeze() -> Result<()> {
    let (mesh, case) = deploy(&cases::QUEUE)?;
    let (writer, node) = (case.write()?, mesh.node(1));
    let checked = node.godwit()?.args(["check", "cases"]).output()?;
    let refused = node.say(&["migrate", "cases", "--wait"]).expect_err("it cannot move");
    ensure!(checked.status.code() == Some(1), "{checked:?}");
    for said in [String::from_utf8(checked.stdout)?, format!("{refused:#}")] {
        let names = ["`python3` (process 1)", "POSIX message queue /jobs", "unlink it first"];
        ensure!(names.iter().all(|part| said.contains(part)), "{said}");
    }
    at_work(&mesh, &[&writer])?;
    ensure!(mesh.one_copy("cases")?.owner_name == "s1", "it has moved");
    writer.finish().map(drop)
}

/// The paths at which two values differ.
fn differences(path: &str, before: &Value, after: &Value) -> Vec<String> {
    let (Some(old), Some(new)) = (before.as_object(), after.as_object()) else {
        return Vec::from_iter((before != after).then(|| format!("{path}: {before} became {after}")));
    };
    let keys = old.keys().chain(new.keys().filter(|key| !old.contains_key(*key)));
    keys.flat_map(|key| differences(&format!("{path}/{key}"), &before[key], &after[key])).collect()
}

#[test]
fn the_inventory_is_the_same_after_a_move_unless_timers_are_not_repaired() -> Result<()> {
    let lab = Lab::up(3, &[])?;
    let mut nodes: Vec<Node> = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].run_with(Settings::default().with("verify_checkpoints", "all").flags());
    nodes[2].wrapper = vec!["env".to_owned(), "TEST_WITHOUT_TIMER_REPAIR=1".to_owned()];
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    godwit_tests::application::import(mesh.node(1), &cases::INVENTORY)?;
    mesh.node(1).say(&["deploy", "--name", "all", "--memory", "64m", "cases"])?;
    mesh.until("it is set up", LONG, |mesh| {
        let log = mesh.node(1).show(&["logs", "all"])?;
        log.contains("ready").then_some(()).context(log)
    })?;
    let inventory = || -> Result<Value> {
        let check: Value =
            mesh.until("it is checked", LONG, |mesh| mesh.node(1).ask(&["check", "all", "--inventory"]))?;
        ensure!(check["predicted_downtime_ms"].as_u64() > Some(0), "{check}");
        Ok(check["inventory"].clone())
    };

    let before = inventory()?;
    let kinds = [
        ("owner", r#""owner":"1000:1000""#),
        ("mode", r#""mode":"10640""#),
        ("flags", r#""flags":"2002001""#),
        ("socket option", r#""TCP_KEEPIDLE":"77""#),
        ("bound name", "inventory"),
        ("IPv4 membership", "239.1.2.3"),
        ("IPv6 membership", "ff02::fb"),
        ("timerfd", r#""interval":"1000000 ns""#),
        ("POSIX timer", "ClockID: 7"),
        ("flock", "FLOCK ADVISORY WRITE"),
        ("record lock", "POSIX ADVISORY READ 5 14"),
        ("open file lock", "OFDLCK ADVISORY WRITE"),
        ("inotify watch", "inotify wd:1 mask:300"),
        ("epoll interest", "events: 80000019"),
        ("limit", r#""Max open files":"500:600""#),
        ("nice", r#""Nice":"3""#),
        ("scheduling policy", r#""Policy":"3""#),
        ("timer slack", r#""TimerSlack":"123000""#),
        ("signal mask", r#""SigBlk":"0000000000000200""#),
        ("namespace", r#""ipc":"container""#),
    ];
    for (kind, text) in kinds {
        ensure!(before.to_string().contains(text), "the inventory has no {kind}: {before}");
    }

    mesh.moves("all", "s1", "s2")?;
    mesh.one_copy("all")?;
    let changed = differences("", &before, &inventory()?);
    ensure!(changed.is_empty(), "{changed:#?}");

    mesh.moves("all", "s2", "s3")?;
    mesh.one_copy("all")?;
    let changed = differences("", &before, &inventory()?);
    let stopped = format!("armed: {} became {}", json!("true"), json!("false"));
    ensure!(changed.iter().any(|change| change.ends_with(&stopped)), "no timer has stopped: {changed:#?}");
    Ok(())
}

#[test]
fn a_container_that_exits_right_after_arriving_is_reported() -> Result<()> {
    let (mesh, _) = deploy(&cases::SHELL)?;
    // The file has another inode at each site.
    let script =
        "here=$(stat -c %d:%i /etc/hosts); while [ $(stat -c %d:%i /etc/hosts) = $here ]; do sleep 1; done; exit 7";
    mesh.node(1).say(&["deploy", "--name", "homesick", "--memory", "32m", "cases", "sh", "-c", script])?;
    let offer = mesh.moves("homesick", "s1", "s2")?;
    mesh.until("health and timeline report it", LONG, |mesh| {
        mesh.node(2).complains("homesick exited with code 7 within")?;
        let timeline = mesh.node(3).show(&["timeline", &offer.offer])?;
        ensure!(timeline.contains("exited with code 7"), "{timeline}");
        Ok(())
    })
}
