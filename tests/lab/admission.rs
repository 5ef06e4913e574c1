//! Admission on each way into running sites, and the limits of guests.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{self, IMAGE};
use godwit_tests::{Lab, Mesh, Node, setup};
use serde_json::{Value, json};

/// Forks for ever. Its own bound keeps the machine safe if the cgroup has none.
const FORKER: &str = "
import os, time
children = 0
while children < 150:
    try:
        if os.fork() == 0:
            os.execv('/bin/sleep', ['sleep', 'infinity'])
        children += 1
    except BlockingIOError:
        print('refused after', children, flush=True)
        time.sleep(0.2)
print('unbounded after', children, flush=True)
time.sleep(3600)";

/// The name of an image that only the operator has.
const PRIVATE: &str = "localhost:5000/team/counter:1";

/// A registry without logins, beside that of [`crate::options::REGISTRY`]. Its `app:1` and `app:2` are two images.
const PUBLIC_REGISTRY: &str = r#"
printf '[[registry]]\nlocation = "localhost:5001"\ninsecure = true\n' >>/etc/containers/registries.conf
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/public}}\nhttp: {addr: "localhost:5001"}\n' >/tmp/public.yml
setsid docker-registry serve /tmp/public.yml </dev/null >/tmp/public.log 2>&1 &
for tag in 1 2; do
  skopeo copy --retry-times 9 docker-archive:/tmp/app$tag.tar docker://localhost:5001/app:$tag
done
echo secret | docker login --username team --password-stdin localhost:5000"#;

fn settings() -> Settings {
    Settings::usual().with("api_listen", "127.0.0.1:4180")
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn deploy(options: &str) -> String {
    format!("deploy --cpus 0.1 --memory 64m {options} {IMAGE} -- --memory-mb 4")
}

/// Creates a deployer, and returns a function that runs its commands.
fn deployer<'a>(node: &'a Node, tenant: Option<&str>) -> Result<impl Fn(&str) -> Result<String> + use<'a>> {
    let name = tenant.unwrap_or("dora");
    node.post("/v1/users", &json!({ "name": name, "role": "deployer", "tenant": tenant }).to_string())?;
    let token = node.post("/v1/tokens", &json!({ "label": "test", "user": name }).to_string())?;
    let token = format!("GODWIT_API_TOKEN={}", token["secret"].as_str().context("no token")?);
    Ok(move |line: &str| {
        run(node.command("env").args([&token, "godwit", "--api", "http://127.0.0.1:4180"]).args(words(line)))
    })
}

/// The checks that have failed, so that one run shows them all.
#[derive(Default)]
struct Findings(Vec<String>);

impl Findings {
    fn has(&mut self, what: &str, text: &str, expected: &str) {
        if !text.contains(expected) {
            self.0.push(format!("{what}: `{expected}` is not in: {text}"));
        }
    }

    fn refused<T>(&mut self, what: &str, result: Result<T>, cause: &str) {
        self.has(what, &result.map_or_else(|why| format!("{why:#}"), |_| "it has succeeded".to_owned()), cause);
    }

    fn end(self) -> Result<()> {
        ensure!(self.0.is_empty(), "{}", self.0.join("\n"));
        Ok(())
    }
}

/// Restarts a site with further settings.
fn reconfigure(mesh: &Mesh, node: &Node, settings: &[&str]) -> Result<()> {
    node.stop()?;
    node.run_with(settings.iter().flat_map(|setting| ["--set".to_owned(), (*setting).to_owned()]).collect());
    node.start()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
}

#[test]
fn privileges_are_for_a_sites_own_admins_until_a_setting_grants_them() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[settings().with("shared_images", IMAGE), settings()])?;
    let (home, mut found) = (mesh.node(1), Findings::default());
    workload::load_image(home.site())?;
    let admin = |line: &str| home.say(&words(line));
    admin("tenant add acme")?;
    let (dora, acme) = (deployer(home, None)?, deployer(home, Some("acme"))?);
    let exec = "exec strong -- /workload --help";

    admin(&deploy("--name strong --cap-add SYS_NICE --env PASSWORD=hush-4711"))?;
    found.refused("API", dora(&deploy("--cap-add ALL")), "`deployer_capabilities`");
    found.refused("tenant", acme(&deploy("--ulimit rtprio=99")), "`guest_privileges`");
    home.site().shell(&format!("docker tag {IMAGE} {PRIVATE}"))?;
    found.refused("image", acme(&format!("deploy --memory 64m {PRIVATE}")), "`shared_images`");
    found.refused("command", admin(&deploy("--site s2 --cap-add SYS_NICE")), "`admins_from`");
    found.refused("exec", dora(exec), "`deployer_capabilities`");
    home.put("/tmp/passphrase", b"correct horse")?;
    let checkpoint = "checkpoint strong /tmp/backup --passphrase-file /tmp/passphrase";
    found.refused("checkpoint", dora(checkpoint), "`deployer_capabilities`");
    found.refused("update", dora("update strong --on-site-loss wait"), "`deployer_capabilities`");
    found.refused("constraints", dora("update strong --sites s1"), "`deployer_capabilities`");
    let service = json!({ "image": IMAGE, "cap_add": ["SYS_NICE"], "mem_limit": "64m", "cpus": 0.1 });
    home.put("/tmp/compose.yaml", json!({ "services": { "app": service } }).to_string().as_bytes())?;
    found.refused("Compose", dora("apply -f /tmp/compose.yaml"), "`deployer_capabilities`");

    let labels = home.site().shell("docker ps --no-trunc --format '{{.Labels}}'")?;
    found.has("label", &format!("{} secrets", labels.matches("hush-4711").count()), "0 secrets");
    home.site().shell("cd /proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -qf name=strong))/root; rm -f etc/group; mkfifo etc/group")?;
    found.refused("exec --user", admin("exec --user 0 strong -- /workload --help"), "not a regular file");
    home.site().shell("rm /proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -qf name=strong))/root/etc/group")?;
    found.has("handoff", &format!("{:?}", mesh.migrate(home, "strong", None)?), "`admins_from`");
    found.end()?;

    reconfigure(&mesh, mesh.node(2), &["admins_from=all"])?;
    let mut found = Findings::default();
    admin(&deploy("--site s2 --cap-add SYS_NICE"))?;
    found.refused("a deployer's command", dora(&deploy("--site s2 --cap-add SYS_NICE")), "`deployer_capabilities`");
    mesh.moves("strong", "s1", "s2")?;
    home.show(&words(exec))?;
    found.refused("remote exec", dora(exec), "`deployer_capabilities`");
    found.has("specification", &admin("inspect strong")?, "hush-4711");
    found.end()
}

#[test]
fn a_tenant_runs_public_images_and_none_that_needs_the_operators_login() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[settings(), settings().with("engine", "runc")])?;
    let (home, mut found) = (mesh.node(1), Findings::default());
    home.site().lab().add(&["skopeo", "docker-registry", "apache2-utils"])?;
    for node in &mesh.nodes {
        crate::cleanup::copy_workload(node)?;
        ["app1", "app2"].iter().try_for_each(|name| crate::cleanup::make_image(node, name, 1, ""))?;
        let (image, script) = (std::fs::File::open(workload::build()?.0)?, crate::options::REGISTRY);
        run(node.site().command("sh").args(["-euc", &format!("{script}{PUBLIC_REGISTRY}")]).stdin(image))?;
    }
    home.say(&words("tenant add acme"))?;
    let acme = deployer(home, Some("acme"))?;
    // The home has no image of these names while it deploys at the other site.
    for site in ["s2", "s1"] {
        let line = |name: &str, image: &str| format!("deploy --site {site} --name {name}-{site} --memory 64m {image}");
        found.refused("the login", acme(&line("absent", PRIVATE)), "`shared_images`");
        acme(&line("pulled", "localhost:5001/app:1"))?;
        home.say(&words(&line("public", "localhost:5001/app:2")))?;
        acme(&line("present", "localhost:5001/app:2"))?;

        home.say(&words(&line("private", PRIVATE)))?;
        let update = format!("update pulled-{site} --image {PRIVATE}");
        for command in [
            line("taken", PRIVATE),
            line("fleet", &format!("--replicas 1 {PRIVATE}")).replace("--site ", "--sites "),
            update,
        ] {
            found.refused(&command, acme(&command), "`shared_images`");
        }
    }
    // An image has no name after a move. Docker does not fetch it again, so only its container's repository can vouch for it.
    mesh.moves_and_settles("public-s2", "s2", "s1")?;
    home.site().shell(
        "docker save $(docker inspect -f '{{.Image}}' $(docker ps -qf name=public-s2)) >/tmp/moved.tar
        for name in other app; do skopeo copy docker-archive:/tmp/moved.tar docker://localhost:5001/$name:moved; done",
    )?;
    for attempt in ["another repository", "the name that its pull has left"] {
        found.refused(attempt, acme("deploy --memory 64m localhost:5001/other:moved"), "`shared_images`");
    }
    acme("deploy --memory 64m localhost:5001/app:moved")?;
    // A container that an admin has deployed for the tenant keeps its image, and moves with it.
    home.say(&words(&format!("deploy --name given --tenant acme --memory 64m {PRIVATE}")))?;
    acme("update given -e A=b")?;
    mesh.moves("given", "s1", "s2")?;
    found.end()
}

#[test]
fn another_operator_gets_no_image_by_naming_its_id() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings())?;
    mesh.join(Node::in_lab(&lab.site(2)), &["--independent"], &settings())?;
    mesh.hosts(1, 2).and_then(|()| mesh.hosts(2, 1))?;
    let (ours, theirs) = (mesh.node(1), mesh.node(2));
    mesh.nodes.iter().try_for_each(|node| workload::load_image(node.site()))?;
    // The fleet's record has the id, and its site has lost the image before ours may run it.
    ours.say(&["drain"])?;
    theirs.say(&words(&deploy("--name lent --replicas 0 --no-wait --sites s1,s2")))?;
    theirs.say(&["drain"])?;
    theirs.site().shell(&format!("docker rmi {IMAGE}"))?;
    ours.say(&["drain", "--off"])?;
    // The command fails if the obstacle is known before it returns.
    drop(theirs.say(&words("scale lent=1 --no-wait")));
    mesh.until("our site refuses the fleet", LONG, |_| {
        let fleet = theirs.say(&words("fleets lent"))?;
        ensure!(fleet.contains("cannot get the image"), "{fleet}");
        Ok(())
    })?;
    ensure!(ours.site().shell("docker ps -q")?.trim().is_empty(), "the other operator runs our image");
    Ok(())
}

#[test]
fn a_site_without_commands_gets_neither_a_deployers_grants_nor_the_sites_images() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings().with("deployer_capabilities", "SYS_NICE"))?;
    let (second, token) = (Node::in_lab(&lab.site(2)), setup::invite(mesh.node(1), &["--no-commands"])?);
    run(&mut setup::command(&second, &["join", &token], &settings())?)?;
    mesh.add(second)?;
    let (kiosk, mut found) = (mesh.node(2), Findings::default());
    workload::load_image(kiosk.site())?;
    kiosk.say(&words(&deploy("--name plain")))?;
    kiosk.say(&words(&deploy("--name strong --cap-add SYS_NICE")))?;
    mesh.moves_and_settles("plain", "s2", "s1")?;
    workload::load_image(mesh.node(1).site())?;
    mesh.node(1).say(&words(&deploy("--name ours")))?;
    found.has(
        "unasked move",
        &format!("{:?}", mesh.migrate(mesh.node(1), "ours", None)?),
        "joined with `--no-commands`",
    );

    let revise = |patch: Value| kiosk.post("/v1/containers/plain/revisions", &json!({ "patch": patch }).to_string());
    revise(json!({ "memory_bytes": 96 << 20 }))?;
    found.refused("image", revise(json!({ "image": "127.0.0.1:1/private" })), "does not look up the image");
    found.refused("update", revise(json!({ "options": { "cap_add": ["SYS_NICE"] } })), "`guest_capabilities`");
    found.has("handoff", &format!("{:?}", mesh.migrate(kiosk, "strong", None)?), "`guest_capabilities`");
    found.end()
}

#[test]
fn another_operator_gets_no_image_by_a_service_and_no_deployment_by_a_volume() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings())?;
    mesh.join(Node::in_lab(&lab.site(2)), &["--independent"], &settings())?;
    mesh.hosts(1, 2).and_then(|()| mesh.hosts(2, 1))?;
    let (ours, theirs, mut found) = (mesh.node(1), mesh.node(2), Findings::default());
    workload::load_image(ours.site())?;

    ours.say(&words(&deploy("--name db -v data:/data")))?;
    workload::load_image(theirs.site())?;
    mesh.moves_and_settles("db", "s1", "s2")?;
    let findings = theirs.site().shell(&format!("cat {}/guest-images.json || true", theirs.data()))?;
    found.has("an image that the host has too", &findings, "shown");
    ours.say(&words("rm --force db"))?;
    found.refused("volume", ours.say(&words(&deploy("--name db -v data:/data"))), "is claimed by s2");

    theirs.put("/tmp/delays.csv", b"workload,cpu_percent,delay_s\nall,10,1\nall,20,0.5\nall,50,0.2\n")?;
    let save = "--from /tmp/delays.csv --port 8080 --save lent --deadline 60s --memory 64m -- --memory-mb 4";
    theirs.say(&words(&format!("profile measure {IMAGE} {save}")))?;
    mesh.until("both sites know the service", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let assign = || ours.post("/v1/assignments", r#"{"service":"lent","here":true}"#);
    let answer = mesh.until("the site has room", LONG, |_| match assign() {
        Err(why) if format!("{why:#}").contains("no room") => Err(why),
        answer => Ok(answer),
    })?;
    found.refused("service", answer, "`guest_service_images`");
    found.end()?;

    reconfigure(&mesh, ours, &[&format!("guest_service_images={IMAGE}")])?;
    let assigned = mesh.until("the site has room", LONG, |_| assign())?;
    let spec: Value = ours.ask(&["inspect", assigned["container"].as_str().context("no container")?])?;
    ensure!(spec["service_site"] == theirs.ask::<Value>(&["status"])?["site"], "{spec}");
    let limit = ours.site().shell("docker inspect -f '{{.HostConfig.PidsLimit}}' $(docker ps -q)")?;
    ensure!(limit.trim() == "4096", "the service's container is no guest: {limit}");
    Ok(())
}

#[test]
fn a_tenant_that_forks_without_end_harms_only_itself_with_both_engines() -> Result<()> {
    let first = settings().with("guest_pids_limit", 20).with("ulimit_ceilings", "memlock=131072");
    let second =
        settings().with("guest_pids_limit", 24).with("ulimit_ceilings", "memlock=65536").with("engine", "runc");
    let mesh = Mesh::joined_in_lab(&[], &[first, second])?;
    let admin = mesh.node(1);
    import(admin, &cases::SHELL)?;
    admin.say(&words("tenant add acme"))?;
    admin.say(&words("deploy --name neighbour --cpus 0.2 --memory 64m cases sleep infinity"))?;
    admin
        .say(&[&words("deploy --name forker --tenant acme --memory 128m cases python3 -c")[..], &[FORKER]].concat())?;
    let is_held_to = |site: usize, children: u32, memlock: &str| {
        let last = mesh.until("the forker has reached a limit", LONG, |_| {
            let last = admin.show(&words("logs --tail 1 forker"))?;
            ensure!(words(&last).last().context("no line")?.parse::<u32>()? >= children, "{last}");
            Ok(last)
        })?;
        ensure!(last.trim() == format!("refused after {children}"), "{last}");
        let limit = mesh.node(site).site().shell("grep 'locked memory' /proc/$(pgrep -of '^python3 -c')/limits")?;
        ensure!(words(&limit)[4] == memlock, "{limit}");
        Ok(())
    };
    is_held_to(1, 19, "131072")?;
    admin.show(&["exec", "neighbour", "sh", "-ec", "for n in $(seq 40); do sleep 1 & done; wait"])?;

    // The ledger commits a handoff, and the target's limits replace those of the checkpoint.
    mesh.moves("forker", "s1", "s2")?;
    is_held_to(2, 23, "65536")
}
