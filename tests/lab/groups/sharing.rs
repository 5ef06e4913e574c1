//! Groups that are large, that share System V objects, or whose members fail at the very end of their restore.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

fn two_sites() -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &["docker", "runc"].map(|engine| Settings::usual().with("engine", engine)))?;
    import(mesh.node(1), &cases::TIMERS)?;
    Ok(mesh)
}

/// Deploys the member `mNUMBER`, which runs `sleep 9000NUMBER`.
fn sleeper(node: &Node, number: usize, options: &[&str]) -> Result<String> {
    let (name, seconds) = (format!("m{number}"), format!("9000{number}"));
    let common = ["deploy", "-d", "--name", &name, "--group", "team", "--stop-signal", "SIGKILL"];
    node.say(&[&common, options, &["--entrypoint", "sleep", cases::TIMERS.name, "--", &seconds]].concat())
}

#[test]
fn twelve_members_move_unless_they_share_a_system_v_object() -> Result<()> {
    let (mesh, joining) = (two_sites()?, ["--ipc", "container:m0"]);
    let node = mesh.node(1);
    ensure!(sleeper(node, 1, &joining).is_err_and(|why| format!("{why:#}").contains("no member `m0`")));
    sleeper(node, 0, &["--ipc", "shareable", "--shm-size", "8m", "--mode", "pre-copy"])?;
    (1..10).try_for_each(|number| sleeper(node, number, &joining).map(drop))?;
    // CRIU wants the same temporary name for the semaphores of both.
    for name in ["twin1", "twin2"] {
        super::deploy(node, name, &joining, &["semaphore", name])?;
        super::logs(&mesh, name, "created")?;
    }
    let holds = |name, condition: &str| {
        let program = format!("import ctypes, os; c = ctypes.CDLL(None); assert {condition}");
        node.show(&["exec", name, "python3", "-c", &program])
    };
    holds("m0", "os.write(os.open('/dev/shm/full', os.O_CREAT | os.O_WRONLY), os.urandom(9 << 20)) < 8 << 20")?;
    node.say(&["stop", "m0"])?;
    mesh.moves_and_settles("m1", "s1", "s2")?;
    holds("m1", "os.path.getsize('/dev/shm/full') > 7 << 20 and os.statvfs('/dev/shm').f_bfree == 0")?;

    holds("m1", "c.semget(7, 1, 0o1666) == 0")?;
    holds("m2", "c.semget(7, 1, 0) == 0")?;
    let refusal = format!("{:#}", node.say(&["migrate", "m1", "--wait"]).err().context("it has moved")?);
    ensure!(refusal.contains("shares the System V semaphore set 0"), "{refusal}");
    Ok(())
}

/// Stops the members' runtimes in turn, so that m1 has finished its restore while m0 is about to. Then kills one runtime,
/// whose member must not run.
const KILL_BEFORE_RELEASE: &str = r#"
await() { for _ in $(seq 6000); do "$@" && return; sleep 0.01; done; return 1; }
runtime() { pgrep -of "^[^ ]*godwit-runtime .*$1"; }
task() { pgrep -fx "sleep 9000$1"; }
is_traced() { grep -qs 'tracing stop' "/proc/$(task "$1")/status"; }
is_gone() { ! task "$1"; }
has_guard() { pgrep -f "^[^ ]* guard-pages .*$1"; }
await has_guard $ID1
kill -STOP $(runtime $ID1)
await task 0
sleep 2
kill -STOP $(runtime $ID0)
kill -CONT $(runtime $ID1)
await is_traced 1
sleep 1
kill -KILL $(runtime $VICTIM_ID)
await is_gone $VICTIM
# conmon would wait for the process that the runtime has left in the container.
kill -KILL $(cat /var/lib/godwit/engine/runc/containers/*/$VICTIM_ID/godwit-holder.pid) || true
kill -CONT $(runtime $ID0) || true
"#;

#[test]
fn a_member_that_fails_last_takes_its_group_back_or_is_shown_as_lost() -> Result<()> {
    let mesh = two_sites()?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    (0..2).try_for_each(|number| sleeper(source, number, &[]).map(drop))?;
    let ids = [source.container("m0")?.container, source.container("m1")?.container];
    target.site().lab().injects_faults();
    let move_and_kill = |victim: usize| {
        let script =
            format!("ID0={} ID1={} VICTIM={victim} VICTIM_ID={}{KILL_BEFORE_RELEASE}", ids[0], ids[1], ids[victim]);
        let offer = mesh.until("it is offered", LONG, |mesh| mesh.offer(source, "m0", Some("s2")))?;
        target.site().shell(&script).map_err(|why| mesh.explained(why))?;
        mesh.ended(source, &offer.offer).map(|_| offer.offer)
    };
    move_and_kill(0)?;
    ensure!(source.container("m0")?.owner_name == "s1");
    mesh.until("both run", LONG, |_| source.show(&["exec", "m0", "true"]).and(source.show(&["exec", "m1", "true"])))?;
    mesh.until("the target has discarded them", LONG, |_| {
        ensure!(target.logged("outcome=Settled")? > 0);
        Ok(())
    })?;

    let offer = move_and_kill(1)?;
    ensure!(source.container("m0")?.owner_name == "s2");
    mesh.until("the loss is shown", LONG, |_| {
        let shown = source.say(&["ps"])? + &source.show(&["timeline", &offer])?;
        ensure!(shown.contains("has lost its memory") && shown.contains("m1 exited with code"), "{shown}");
        Ok(())
    })?;
    source.say(&["start", "m1"])?;
    source.show(&["exec", "m1", "true"]).map(drop)
}
