//! Containers that move as files: stopped ones, stateless ones with their volumes, and those that are restarted.

use anyhow::{Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::view::Offered;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};

use crate::kill::{STEPS, Side};

/// `run NAME FLAGS` deploys a container that notes each start and stop in `/d/runs` of its volume, and `at NAME SCRIPT` runs a script
/// in it. `shown NAME` prints its site, state and exit code. CRIU cannot dump a container after `jam NAME`.
const PRELUDE: &str = r#"
set -e; mkdir -p /tmp/shop; cd /tmp/shop; exec 2>&1
run() {
  name=$1; shift
  godwit deploy --name $name --memory 64m --user root -v $name:/d --entrypoint sh "$@" cases -- -c \
    'trap "echo down >>/d/runs; exit 3" TERM; echo up | tee -a /d/runs; sleep infinity & wait'
}
at() { godwit exec "$1" -- sh -ec "$2"; }
jam() { at $1 'touch /dev/mqueue/jam'; }
shown() { godwit ps --json | jq -r --arg name $1 '.[] | select(.name == $name) | "\(.owner_name) \(.state) \(.exit_code)"'; }
"#;

/// `web` is alone. `app` and `job` share a volume, and so form a group.
const PROJECT: &str = r#"
x-base: &base { image: cases, init: true, user: root, entrypoint: [sleep, infinity], restart: always }
services:
  web: { <<: *base, volumes: [./site:/site, /cache], x-godwit: { stateless: true, copy_paths: true } }
  app: { <<: *base, volumes: [v:/v], x-godwit: { on_drain: restart } }
  job: { <<: *base, volumes: [v:/v] }
volumes: { v: }
"#;

/// A mesh whose site s1 has the image, and runs the commands.
struct Sites(Mesh);

impl Sites {
    fn of(mesh: Mesh) -> Result<Self> {
        import(mesh.node(1), &cases::SHELL)?;
        Ok(Self(mesh))
    }

    /// s1 has Docker, and s2 has runc.
    fn mixed(options: &[&str]) -> Result<Self> {
        Self::of(Mesh::joined_in_lab(options, &[Settings::default(), Settings::default().with("engine", "runc")])?)
    }

    fn says(&self, script: &str, expected: &str) -> Result<()> {
        self.0.script_says(PRELUDE, script, expected)
    }

    fn shows(&self, script: &str, expected: &str) -> Result<()> {
        self.0.script_shows(PRELUDE, script, expected)
    }

    fn moves(&self, arguments: &str) -> Result<()> {
        self.says(&format!("godwit migrate --wait {arguments}"), "")
    }

    fn stateless_moves(&self) -> Result<()> {
        self.says("run web --stateless -v /unnamed; at web 'touch /scratch /unnamed/kept'", "")?;
        self.moves("web --to s2")?;
        self.shows("at web 'cat /d/runs; test ! -e /scratch; test -e /unnamed/kept'", "up down up")
    }

    fn stopped_moves(&self) -> Result<()> {
        self.says("run idle --restart always; at idle 'echo layer >/own; rm /bin/sync'; godwit stop idle", "")?;
        self.moves("idle --to s2")?;
        self.shows("shown idle; godwit logs idle; godwit check idle", "s2 stopped 3 up idle can move: it is stopped")
    }

    fn stopped_is_back(&self) -> Result<()> {
        self.shows("shown idle; godwit logs idle", "s1 stopped 3 up")?;
        self.says("godwit start idle", "")?;
        self.shows("at idle 'cat /d/runs /own; test ! -e /bin/sync'; godwit logs idle", "up down up layer up up")
    }
}

#[test]
fn containers_move_as_files_and_leave_with_their_site() -> Result<()> {
    let sites = Sites::mixed(&[])?;
    sites.stateless_moves()?;
    sites.stopped_moves()?;
    sites.says("run db; at db 'echo layer >/own'; jam db; ! godwit check db", "migrate --restart")?;
    sites.says("! godwit migrate db --wait", "migrate --restart")?;
    sites.says("godwit migrate db --restart --wait", "loses memory")?;
    sites.says("godwit update db --on-drain restart; jam db", "")?;

    sites.0.node(2).say(&["leave", "--timeout", "2m"]).map_err(|why| sites.0.explained(why))?;
    sites.says("godwit offers", "drain (restart)")?;
    sites.shows("at web 'cat /d/runs'", "up down up down up")?;
    sites.shows("at db 'cat /own /d/runs /own'", "layer up down up down up layer")?;
    sites.stopped_is_back()
}

#[test]
fn a_stopped_container_moves_from_and_to_the_store_of_containerd() -> Result<()> {
    let sites = Sites::mixed(&["--newest-docker", "1"])?;
    sites.stopped_moves()?;
    sites.moves("idle --to s1")?;
    sites.stopped_is_back()?;
    // Its next moves carry its process, and then its files again.
    sites.moves("idle --to s2")?;
    sites.moves("idle --to s1")?;
    sites.moves("idle --to s2 --restart")?;
    sites.shows("at idle 'cat /own /d/runs /own'", "layer up down up down up layer")
}

#[test]
fn a_project_moves_as_files_with_its_group_and_bound_paths() -> Result<()> {
    let sites = Sites::mixed(&[])?;
    sites.says("mkdir site; echo seed >site/page", "")?;
    sites.0.node(1).put("/tmp/shop/compose.yaml", PROJECT.as_bytes())?;
    sites.says(
        "godwit apply; at shop-web 'echo new | tee -a /site/page /cache/x'; at shop-job 'echo job | tee /v/x /own'",
        "",
    )?;
    sites.says("godwit stop shop-job; jam shop-app", "")?;
    sites.moves("shop --restart --to s2")?;
    let files = "at shop-web 'cat /site/page /cache/x'; at shop-app 'cat /v/x'; shown shop-job";
    sites.shows(files, "seed new new job s2 stopped")?;
    sites.says("jam shop-app; godwit drain s2 --wait --timeout 2m; godwit drain s2 --off", "")?;
    sites.shows(files, "seed new new job s1 stopped")?;

    sites.says("godwit stop shop-app shop-web", "")?;
    sites.moves("shop --to s2")?;
    sites.shows("for name in web app job; do shown shop-$name; done | grep -c 's2 stopped'", "3")?;
    sites.says(
        "godwit start shop-job shop-web; at shop-job 'cat /v/x /own'; at shop-web 'cat /site/page'",
        "job job seed new",
    )?;

    sites.says("run pinned --site s2 --pin; godwit stop pinned", "")?;
    let left = sites.0.node(2).say(&["leave", "--timeout", "2m"]).map_err(|error| format!("{error:#}"));
    ensure!(left.as_ref().is_err_and(|why| why.contains("only copy") && why.contains("pinned")), "{left:?}");
    Ok(())
}

#[test]
fn a_restart_takes_the_volumes_to_another_architecture_without_criu() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::for_tests());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    let mut other = Node::in_lab(&lab.site(2));
    // The site then reports the 32-bit variant of this machine.
    other.wrapper = vec!["linux32".to_owned()];
    mesh.join(other, &[], &settings.with("criu", "/nonexistent"))?;
    import(mesh.node(2), &cases::SHELL)?;
    lab.site(2).shell("docker commit --change 'ENV VARIANT=other' $(docker create cases sh) cases")?;
    let sites = Sites::of(mesh)?;
    sites.shows("godwit sites --json | jq 'map(select(.capacity.accepting)) | length'", "2")?;
    sites.says("run db; at db 'touch /own'; ! godwit migrate db --wait", "migrate --restart")?;
    sites.says("godwit stop db; ! godwit migrate db --to s2 --wait", "architecture")?;
    sites.says("godwit start db; at db 'test -e /own'", "")?;
    sites.moves("db --restart")?;
    sites.shows("at db 'echo $VARIANT; cat /d/runs; test ! -e /own'", "other up down up down up")?;
    sites.says("! godwit migrate db", "--restart")?;
    sites.moves("db --restart --to s1")?;
    sites.shows("at db 'echo ${VARIANT-first}; wc -l </d/runs'", "first 7")
}

#[test]
fn protected_containers_move_as_files_and_their_standbys_have_their_volumes() -> Result<()> {
    let sites = Sites::of(Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::for_tests()))?)?;
    let mesh = &sites.0;
    mesh.has_validators(3)?;
    sites.says("run web --stateless --on-site-loss restart; run db --on-site-loss resume", "")?;
    sites.says("run idle --on-site-loss restart; godwit stop idle", "")?;
    for arguments in ["web", "db --restart", "idle"] {
        sites.moves(&format!("{arguments} --to s2"))?;
    }
    for name in ["web", "db"] {
        sites.shows(&format!("at {name} 'cat /d/runs'"), "up down up")?;
        mesh.fresh_standby(mesh.node(1), name)?;
    }
    sites.shows("shown idle", "s2 stopped 3")?;
    mesh.until("the stopped container is protected", LONG, |mesh| {
        let protection = mesh.node(2).line("idle")?["protection"].take();
        ensure!(protection["protected"] == true, "{protection}");
        Ok(())
    })?;
    mesh.node(2).power_off()?;
    mesh.until("all are taken over", LONG, |mesh| {
        for name in ["web", "db", "idle"] {
            ensure!(mesh.node(1).container(name)?.owner_name != "s2", "{name} is not");
        }
        Ok(())
    })?;
    sites.shows("at web 'cat /d/runs'", "up down up up")?;
    sites.shows("at db 'cat /d/runs'; echo end", "up down up end")?;
    sites.shows("shown idle", "stopped")
}

#[test]
fn a_restarted_container_survives_the_death_of_either_side_at_any_step() -> Result<()> {
    survives(true, &STEPS[2..], kill)
}

#[test]
fn a_stopped_container_survives_the_death_of_either_side_at_any_step() -> Result<()> {
    survives(false, &STEPS[2..], kill)
}

#[test]
fn a_restarted_container_survives_a_power_loss_of_either_side() -> Result<()> {
    survives(true, &[STEPS[3], STEPS[4], STEPS[6]], Node::power_cycle)
}

fn kill(node: &Node) -> Result<()> {
    node.kill()?;
    node.start()
}

/// Moves a container between s2 with Docker and s3 with runc, with a fault of each side at each step.
fn survives(runs: bool, steps: &[(&str, Side, Moment)], fault: fn(&Node) -> Result<()>) -> Result<()> {
    let settings = Settings::for_tests();
    let all = [settings.clone(), settings.clone(), settings.with("engine", "runc")];
    let sites = Sites::of(Mesh::joined_in_lab(&OWN_DISKS, &all)?)?;
    let mesh = &sites.0;
    mesh.has_validators(3)?;
    sites.says("run db --site s2; at db 'head -c 8M /dev/urandom >/d/big; md5sum /d/big >/sum'", "")?;
    mesh.nodes.iter().try_for_each(|node| node.site().sync())?;
    let cases = steps.iter().flat_map(|step| [(Side::Source, *step), (Side::Target, *step)]);
    for (round, (victim, (step, seen_by, moment))) in cases.enumerate() {
        let source = mesh.named(&mesh.node(1).container("db")?.owner_name)?;
        let target = mesh.node(if source.name == "s2" { 3 } else { 2 });
        let node = |side| if side == Side::Source { source } else { target };
        sites.says(&format!("at db 'echo round-{round} | tee /d/last /last; sync /d/* /last /sum'"), "")?;
        if !runs {
            source.say(&["stop", "db"])?;
        }
        let events = mesh.events(node(seen_by))?;
        let Offered { offer } = source.ask(&["migrate", "db", "--restart", "--to", &target.name, "--no-wait"])?;
        events.until(moment, LONG).map_err(|why| mesh.explained(why))?;
        fault(node(victim))?;
        eprintln!("{victim:?} {} at {step}: {}", node(victim).name, mesh.ended(mesh.node(1), &offer)?.state);
        if !runs {
            sites.shows("shown db; godwit check db", "stopped 3 db can move")?;
            sites.says("godwit start db", "")?;
        }
        mesh.one_copy("db")?;
        sites.shows("at db 'md5sum -c /sum; cat /d/last /last'", &format!("OK round-{round} round-{round}"))?;
    }
    Ok(())
}
