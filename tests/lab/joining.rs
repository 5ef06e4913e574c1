//! From empty sites to a mesh by `up`, `invite` and `join`, and commands that reach other sites.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::{Lab, Site};
use godwit_tests::mesh::Load;
use godwit_tests::wait::{LONG, until};
use godwit_tests::workload::{self, IMAGE, Workload};
use godwit_tests::{Mesh, Node, setup};
use serde_json::Value;

fn refused<T>(result: Result<T>, cause: &str) -> Result<()> {
    let refusal = format!("{:#}", result.err().with_context(|| format!("it is not refused with `{cause}`"))?);
    ensure!(refusal.contains(cause), "{refusal}");
    Ok(())
}

#[test]
fn four_empty_sites_become_four_validators_and_move_a_container_without_a_file_carried() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let sites: Vec<Site> = (1..=4).map(|number| lab.site(number)).collect();
    let first = Node::in_lab(&sites[0]);
    // The workload's client is on the lab's backbone.
    let options = |site: &Site| format!("--address {} --set routed_networks=10.99.0.254/32", site.address());
    let started: Value = serde_json::from_str(&sites[0].shell(&format!("godwit --json up {}", options(&sites[0])))?)?;
    for site in &sites[1..] {
        let line = sites[0].shell("godwit invite")?;
        site.shell(&format!("{} {}", line.trim(), options(site)))?;
    }
    sites[0].shell("godwit member promote --auto")?;
    ensure!(first.status()?.validators == 4, "{}", first.show(&["member", "pending", "--all"])?);

    workload::load_image(&sites[0])?;
    sites[0].shell(&format!("godwit deploy --name cam {IMAGE} -- --memory-mb 8"))?;
    let before = first.container("cam")?;
    let workload = Workload::at(&sites[3], &before.address)?;
    let memory = until("the workload to answer", LONG, || workload.remember())?;
    sites[0].shell("godwit migrate cam --wait")?;
    ensure!(first.container("cam")?.owner != before.owner, "it has not moved");
    until("the workload to answer with its memory", LONG, || workload.check(&memory))?;

    // The first link makes an admin, who logs in from another machine over TLS.
    let text = |key: &str| started[key].as_str().with_context(|| format!("no {key} in {started}"));
    let (url, secret) = text("link")?.split_once("/#/invite/").context("not a link")?;
    let account = format!(r#"{{"secret":"{secret}","name":"ana","password":"a long password"}}"#);
    let headers = "-H 'x-godwit-csrf: 1' -H 'content-type: application/json'";
    sites[3].shell(&format!("curl -fsSk --noproxy '*' {headers} -d '{account}' {url}/v1/auth/redeem"))?;
    let laptop =
        |command: &str| sites[3].shell(&format!("export HOME=/tmp/ana; echo 'a long password' | godwit {command}"));
    refused(laptop(&format!("login {url} --user ana")), text("fingerprint")?)?;
    refused(laptop(&format!("login {url} --user ana --fingerprint 00")), "another fingerprint")?;
    laptop(&format!("login {url} --user ana --fingerprint {}", text("fingerprint")?))?;
    ensure!(laptop("whoami")?.contains("ana") && laptop("ps")?.contains("cam"));
    laptop("logout")?;
    ensure!(first.ask::<Vec<Value>>(&["token", "list"])?.is_empty(), "the token outlives the logout");

    let host =
        sites.iter().find(|site| Node::in_lab(site).container("cam").is_ok_and(|cam| cam.local)).context("no host")?;
    host.shell("godwit leave")?;
    ensure!(first.status()?.members == 3 && Node::in_lab(host).status().is_err(), "it has not left");
    Workload::at(&sites[0], &before.address)?.check(&memory)
}

#[test]
fn an_independent_operator_must_approve_and_reads_no_log_of_a_container_that_never_came_to_it() -> Result<()> {
    let (lab, settings) = (Lab::up(3, &[])?, Settings::usual());
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &["--independent"], &settings)?;
    let (ours, theirs) = (mesh.node(1).clone(), mesh.node(2).clone());
    ours.say(&["member", "promote", "s2"])?;
    mesh.until("both validate", LONG, |mesh| {
        ensure!(mesh.agree(&mesh.nodes)?.validators == 2, "one does");
        Ok(())
    })?;

    let third = Node::in_lab(&lab.site(3));
    let mut joining = setup::command(&third, &["join", &setup::invite(&ours, &[])?], &settings)?;
    let joining = std::thread::spawn(move || run(&mut joining));
    let proposal = mesh.until("the admission waits for the other operator", LONG, |_| {
        let pending: Value = theirs.ask(&["member", "pending"])?;
        ensure!(pending[0]["can_decide"] == true && pending[0]["approved_by"][0] == "s1", "{pending}");
        Ok(pending[0]["proposal"].as_str().context("no id")?.to_owned())
    })?;
    ensure!(ours.status()?.members == 2 && !joining.is_finished(), "the site was admitted without the other operator");
    theirs.say(&["member", "approve", &proposal[..12]])?;
    joining.join().ok().context("a panic")??;
    mesh.add(third)?;

    mesh.deploy(&ours, &ours, &Load::new("cam", 8))?;
    mesh.moves("cam", "s1", "s3")?;
    ensure!(!ours.show(&["logs", "cam"])?.is_empty(), "its home cannot read the log");
    for command in [&["logs", "cam"][..], &["stop", "cam"], &["exec", "cam", "--", "/workload", "--help"]] {
        refused(theirs.show(command), "may not give commands")?;
    }
    refused(ours.say(&["drain", "s2"]), "own operators")
}

#[test]
fn commands_reach_other_sites_and_a_tenant_reaches_only_its_own_containers() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual(), Settings::usual()])?;
    let admin = mesh.node(1);
    workload::load_image(admin.site())?;
    let deploy = |name: &str, site: &str, tenant: &str, megabytes: &str| {
        let limits = ["--cpus", "0.1", "--memory", "64m", IMAGE, "--", "--memory-mb", megabytes];
        admin.say(&[&["deploy", "--name", name, "--site", site, "--tenant", tenant], &limits[..]].concat())
    };
    for tenant in ["acme", "other"] {
        admin.say(&["tenant", "add", tenant])?;
    }
    deploy("cam", "s2", "acme", "11")?;
    deploy("db", "s3", "acme", "12")?;
    deploy("spy", "s2", "other", "13")?;
    refused(deploy("cam", "s3", "acme", "14"), "is taken")?;

    let reaches = |site: usize, megabytes: &str, name: &str| {
        let curl = format!("curl -fsS -m 2 --noproxy '*' http://{}:8080/", admin.container(name)?.address);
        mesh.node(site)
            .site()
            .shell(&format!("nsenter -n -t $(pgrep -of '^/workload.* --memory-mb {megabytes}') {curl}"))
    };
    mesh.until("a tenant's containers reach each other", LONG, |_| reaches(2, "11", "db"))?;
    refused(reaches(2, "13", "cam"), "curl: (")?;
    refused(reaches(2, "13", "db"), "curl: (")?;

    let log = mesh.node(1).site().lab().logs().join("followed.log");
    let mut follow = admin.godwit()?;
    let mut follower = follow.args(["logs", "--follow", "cam"]).stdout(std::fs::File::create(&log)?).spawn()?;
    admin.say(&["migrate", "cam", "--prefer", "s3", "--wait"])?;
    let at_move = admin.show(&["logs", "cam"])?.lines().count();
    let followed = mesh.until("the log is followed at the new site", LONG, |_| {
        ensure!(std::fs::read_to_string(&log)?.lines().count() > at_move, "no new line");
        Ok(())
    });
    follower.kill().and_then(|()| follower.wait())?;
    followed?;
    refused(reaches(2, "13", "cam"), "curl: (")?;

    ensure!(admin.show(&["exec", "cam", "--", "/workload", "--help"])?.contains("--memory-mb"));
    mesh.until("its use is measured", LONG, |_| {
        ensure!(admin.say(&["stats", "cam"])?.contains("memory_bytes"));
        Ok(())
    })?;
    let is = |state: &str| {
        mesh.until("all sites show the state", LONG, |mesh| {
            mesh.nodes.iter().try_for_each(|node| {
                let found = node.container("cam")?.state;
                ensure!(found == state, "{} shows {found}", node.name);
                Ok(())
            })
        })
    };
    mesh.node(3).site().shell("pkill -KILL -f '^/workload.* --memory-mb 11'")?;
    is("stopped")?;
    admin.say(&["start", "cam"])?;
    is("running")?;
    admin.say(&["stop", "cam"])?;
    is("stopped")?;
    admin.say(&["rm", "cam"])?;
    admin.say(&["drain", "s3", "--wait", "--timeout", "2m"]).map_err(|why| mesh.explained(why))?;
    ensure!(admin.container("db")?.owner_name != "s3", "the drain has not waited");
    mesh.until("the drained site is empty", LONG, |_| {
        ensure!(admin.container("db")?.owner_name != "s3" && admin.container("cam").is_err());
        Ok(())
    })
}

#[test]
fn a_blocked_leave_says_why_and_ends_when_its_drain_is_turned_off() -> Result<()> {
    let mesh = Mesh::in_lab(2, &["--no-engine"], &Settings::usual().with("engine", "runc"))?;
    let site = mesh.node(2);
    mesh.deploy(site, site, &Load::new("stuck", 4))?;
    mesh.node(1).say(&["drain", "--no-wait"])?;
    let left = std::thread::scope(|scope| {
        let leave = scope.spawn(|| site.show(&["--config", &site.config(), "leave", "--timeout", "2m"]));
        mesh.until("`leave` has seen an offer fail", LONG, |_| {
            let offers: Vec<Value> = site.ask(&["offers"])?;
            ensure!(offers.len() > 1, "{offers:?}");
            Ok(())
        })?;
        // A poll of `leave` may be between its two requests, and begin the drain again.
        mesh.until("`leave` has ended", LONG, |_| {
            site.say(&["drain", "--off"])?;
            ensure!(leave.is_finished(), "it waits");
            Ok(())
        })?;
        anyhow::Ok(format!("{:#}", leave.join().unwrap().unwrap_err()))
    })?;
    ensure!(left.contains("godwit explain") && left.contains("has ended its drain"), "{left}");
    Ok(())
}

#[test]
fn a_lost_ephemeral_site_is_removed_with_its_every_site_member_and_stays_for_any_other_container() -> Result<()> {
    let (lab, settings) = (Lab::up(3, &["--no-engine"])?, Settings::usual().with("engine", "runc"));
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    let first = mesh.node(1).clone();
    let invited = first.post("/v1/invitations", r#"{"ephemeral":true,"uses":2,"commands":true}"#)?;
    let token = invited["token"].as_str().context("no token")?;
    for number in 2..=3 {
        let node = Node::in_lab(&lab.site(number));
        run(&mut setup::command(&node, &["join", token], &settings)?)?;
        mesh.add(node)?;
    }
    workload::load_image(first.site())?;
    first.say(&["deploy", "--name", "agent", "--every-site", IMAGE, "--", "--memory-mb", "4"])?;
    mesh.deploy(mesh.node(2), mesh.node(2), &Load::new("db", 4))?;
    let has = |mesh: &Mesh, sites: usize, containers: usize| {
        mesh.until(&format!("the mesh has {sites} sites and {containers} containers"), LONG, |_| {
            let found = (first.sites()?.len(), first.ask::<Vec<Value>>(&["ps"])?.len());
            ensure!(found == (sites, containers), "it has {found:?}");
            Ok(())
        })
    };
    has(&mesh, 3, 4)?;

    // An only copy goes to an ephemeral site only if the command names it.
    first.say(&["deploy", "--name", "kept", IMAGE, "--", "--memory-mb", "4"])?;
    let offer = format!("{:?}", mesh.migrate(&first, "kept", None)?);
    ensure!(first.container("kept")?.local && offer.contains("the site is ephemeral"), "{offer}");
    mesh.moves_and_settles("kept", "s1", "s3")?;
    first.say(&["rm", "--force", "kept"])?;

    // A replica's volume has no name, and is an only copy too.
    first.say(&["deploy", "--name", "cache", "--replicas", "2", "-v", "/data", IMAGE, "--", "--memory-mb", "4"])?;
    ensure!(first.container("cache")?.local && first.container("cache-2")?.local, "a replica is at an ephemeral site");
    let offer = format!("{:?}", mesh.migrate(&first, "cache-2", None)?);
    ensure!(first.container("cache-2")?.local && offer.contains("the site is ephemeral"), "{offer}");
    first.say(&["rm", "--force", "cache"])?;
    first.say(&["deploy", "--name", "web", "--replicas", "3", IMAGE, "--", "--memory-mb", "4"])?;
    let are_local = first.container("web")?.local && first.container("web-2")?.local && first.container("web-3")?.local;
    ensure!(!are_local, "no replica without volumes is at an ephemeral site");
    let offer = mesh.migrate(&first, "web", None)?;
    ensure!(offer.state == "done" && !format!("{offer:?}").contains("the site is ephemeral"), "{offer:?}");
    first.say(&["rm", "--force", "web"])?;
    has(&mesh, 3, 4)?;

    first.say(&["mesh", "set", "ephemeral_silence_ms=1000"])?;
    mesh.nodes.drain(1..).try_for_each(|node| node.power_off())?;

    has(&mesh, 2, 3)?;
    first.complains("s2 is away, and stays in the mesh while it owns db")?;
    first.say(&["abandon", "s2"])?;
    has(&mesh, 1, 1)
}
