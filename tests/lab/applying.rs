//! `apply` revises a project in place, also through the API, and volumes travel as archives.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

/// An image of a few of the site's programs, which moves in a moment.
pub const MAKE_IMAGE: &str = "p=$(echo /bin/sh; which cat chmod chown seq sleep stat tail); \
    tar -ch /etc/passwd /etc/group $p $(ldd $p | grep -o '/[^ ]*[.]so[^ ]*' | sort -u) | docker import - shell";

const PROJECT: &str = "
name: shop
x-base: &base { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  db:
    <<: *base
    entrypoint: [sh, -c, 'echo version ${DB:-1}; test ${DB:-1} != bad && exec sleep infinity']
    healthcheck: { test: 'test ${DB:-1} != bad' }
    volumes: [data:/data]
  web: { <<: *base, depends_on: [db], mem_limit: '${MEMORY:-32m}' }
volumes: { data: }
";

/// Its service outlives the first second of each run.
const LOOPING: &str = "
name: loop
services:
  app: { image: shell, user: root, entrypoint: [sh, -c, 'sleep 1.5; exit 3'], restart: always }
";

/// Runs a script at s1, whose output must contain the text.
pub fn says(mesh: &Mesh, script: &str, expected: &str) -> Result<()> {
    let said = mesh.node(1).site().shell(&format!("set +e; cd /tmp; (set -e; {script}) 2>&1; echo status $?"));
    let said = said?.split_whitespace().collect::<Vec<_>>().join(" ");
    ensure!(said.contains(expected) && said.ends_with("status 0"), "`{script}` printed {said}");
    Ok(())
}

/// The result of a run that the API has accepted.
pub fn ended(mesh: &Mesh, accepted: &Value) -> Result<Value> {
    let path = format!("/v1/project-runs/{}", accepted["run"].as_str().with_context(|| accepted.to_string())?);
    mesh.until("the run has ended", LONG, |mesh| {
        let run: Value = serde_json::from_str(&mesh.node(1).get(&path)?)?;
        ensure!(run["state"] != "running", "{run}");
        Ok(run)
    })
}

#[test]
fn a_project_is_revised_at_another_operators_site_and_its_volume_is_fetched_from_there() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &Settings::default())?;
    mesh.join(Node::in_lab(&lab.site(2)), &["--independent"], &Settings::default())?;
    mesh.hosts(2, 1)?;
    let (home, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    says(MAKE_IMAGE, "sha256")?;
    home.put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    let run = ended(&mesh, &home.post("/v1/projects/apply", &json!({ "compose": PROJECT }).to_string())?)?;
    ensure!(run["state"] == "done" && run["changes"][1]["action"] == "created", "{run}");
    says("godwit exec shop-db -- sh -c 'echo kept >/data/x; chown -R 70:71 /data; chmod -R 750 /data'", "")?;
    mesh.moves_and_settles("shop-db", "s1", "s2")?;
    let before = home.container("shop-db")?.container;

    says("! godwit apply --force-recreate", "another operator's site")?;
    says("MEMORY=48m godwit apply --dry-run", "(no restart)")?;
    home.put("/tmp/new.yaml", PROJECT.replace("image: shell", "image: absent").as_bytes())?;
    says("godwit apply -f new.yaml --dry-run --skip-images", "shop-web: image (recreated in place)")?;
    says("! DB=bad MEMORY=48m godwit apply", "shop-db revised s2 rolled back shop-web revise s1 not done")?;
    says("DB=2 MEMORY=48m godwit apply", "shop-db revised s2 shop-web revised s1")?;
    says("DB=2 MEMORY=48m godwit apply", "shop-db unchanged s2 shop-web unchanged s1")?;
    says("godwit logs shop-db; godwit exec shop-db cat /data/x", "version 1 version 2 kept")?;
    ensure!(home.container("shop-db")?.container == before && home.line("shop-web")?["memory_bytes"] == 48 << 20);

    says("godwit logs --tail 1 shop", "shop-db | version 2")?;
    says("godwit stats shop", "shop-web")?;
    says("godwit stop shop; godwit start shop", "shop-web stopped shop-db stopped shop-db started shop-web started")?;
    says("godwit start shop", "shop-db unchanged shop-web unchanged")?;
    says("godwit restart shop", "shop-db restarted shop-web restarted")?;

    let run = ended(&mesh, &home.post("/v1/projects/shop/down", "{}")?)?;
    ensure!(run["state"] == "done", "{run}");
    says("! godwit apply", "godwit volume export shop_data --site s2")?;
    says("godwit volume export shop_data --site s2 -o a.tgz; tar -xzOf a.tgz x", "kept")?;
    says("! head -c -4 a.tgz | godwit volume import shop_data", "ends early")?;
    says("godwit volume import shop_data a.tgz; ! godwit volume import shop_data a.tgz", "--replace")?;
    says("godwit volume rm shop_data --site s2; godwit volume list", "CONTAINER shop_data s1 - status")?;
    says("godwit apply; godwit exec shop-db -- stat -c %u:%g:%a /data /data/x", "70:71:750 70:71:750")?;

    home.put("/tmp/loop.yaml", LOOPING.as_bytes())?;
    says("godwit apply -f loop.yaml --no-wait", "loop-app created")?;
    mesh.until("it is in a crash loop", LONG, |_| home.complains("crash loop"))?;
    says("! godwit apply -f loop.yaml", "loop-app keeps failing")
}

const GROUP: &str = "
name: shop
x-base: &base { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL, volumes: [data:/data] }
services:
  a: { <<: *base, configs: [note], x-godwit: { mode: pre-copy } }
  b: { <<: *base, depends_on: [a], x-godwit: { mode: pre-copy } }
volumes: { data: }
configs: { note: { content: old } }
";

#[test]
fn a_group_whose_recreation_fails_runs_as_before_and_its_volume_goes_to_another_site() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default().with("engine", "runc")])?;
    let says = |script: &str, expected: &str| says(&mesh, script, expected);
    says(MAKE_IMAGE, "sha256")?;
    let broken =
        GROUP.replace("pre-copy", "hybrid").replace("configs: [note],", "").replace("[a],", "[a], user: absent,");
    mesh.node(1).put("/tmp/compose.yaml", GROUP.as_bytes())?;
    mesh.node(1).put("/tmp/broken.yaml", broken.as_bytes())?;
    says("godwit apply; godwit exec shop-a -- sh -c 'seq 500000 >/data/x'", "")?;
    says("! godwit apply -f broken.yaml", "shop-a recreated s1 rolled back shop-b recreated s1 rolled back")?;
    says("godwit exec shop-b -- tail -1 /data/x; godwit exec shop-a cat /note", "500000 old")?;

    says("! godwit volume export shop_data -o a.tar", "would not be of one instant")?;
    says("godwit volume export shop_data --live -o a.tar; ! godwit volume export shop_data -o a.tar", "--force")?;
    says("! godwit volume import shop_data a.tar --replace", "a container uses the volume")?;
    says("godwit stop shop; godwit volume export shop_data | godwit volume import copy --site s2", "imported copy")?;
    says("! head -c 2000000 a.tar | godwit volume import copy --replace", "ends early")?;
    says("godwit volume import copy a.tar --replace", "the former volume is now copy.")?;
    says("godwit deploy --name c -v copy:/v --entrypoint sleep shell infinity; godwit exec c -- tail -1 /v/x", "500000")
}

#[test]
fn a_project_from_the_api_has_its_callers_rights() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default().with("api_listen", "127.0.0.1:4180")])?;
    let admin = mesh.node(1);
    admin.post("/v1/tenants", r#"{"name": "acme"}"#)?;
    admin.post("/v1/users", r#"{"name": "ana", "role": "deployer", "tenant": "acme"}"#)?;
    let token = admin.post("/v1/tokens", r#"{"label": "test", "user": "ana"}"#)?;
    let curl = format!("curl -sS --noproxy '*' --oauth2-bearer {} http://127.0.0.1:4180/v1", token["secret"]);
    let file = |keys: &str| json!({ "name": "shop", "compose": format!("services: {{ a: {{ image: '127.0.0.1:1/a', {keys} }} }}") });
    let apply = |keys: &str| -> Result<Value> {
        admin.put("/tmp/body", file(keys).to_string().as_bytes())?;
        Ok(serde_json::from_str(&admin.site().shell(&format!("{curl}/projects/apply --json @/tmp/body"))?)?)
    };
    let run = ended(&mesh, &apply("ports: ['80:80']")?)?;
    ensure!(run["tenant"] == "acme" && run["error"].to_string().contains("a tenant's user cannot publish"), "{run}");
    for (keys, reason) in
        [("env_file: /tmp/body", "can name no path"), (&format!("x-a: {}", "[".repeat(100_000)), "limit")]
    {
        let refusal = apply(keys)?;
        ensure!(refusal["kind"] == "invalid" && refusal["error"].to_string().contains(reason), "{refusal}");
    }
    let admins = admin.post("/v1/projects/plan", &file("").to_string())?;
    says(&mesh, &format!("{curl}/project-runs/{}", admins["run"]), "not-found")
}

const SPREAD: &str = "
name: shop
x-base: &base { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL, mem_limit: '${MEMORY:-32m}' }
services:
  db: { <<: *base, volumes: [data:/data], healthcheck: { test: 'test 1', interval: 1s }, x-godwit: { site: s2 } }
  web: { <<: *base, depends_on: [db] }
  report: { <<: *base, depends_on: { db: { condition: service_healthy } } }
volumes: { data: }
";

#[test]
fn services_at_a_silent_site_are_skipped() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    let (home, says) = (mesh.node(1), |script: &str, expected: &str| says(&mesh, script, expected));
    says(MAKE_IMAGE, "sha256")?;
    home.put("/tmp/compose.yaml", SPREAD.as_bytes())?;
    says("godwit apply; godwit exec shop-db -- sh -c 'echo kept >/data/x'", "shop-db created s2")?;
    let before = home.container("shop-db")?.container;
    home.site().lab().cut_off(mesh.node(2).site())?;

    says("! MEMORY=48m godwit apply", "it is at s2, which does not answer")?;
    says(
        "MEMORY=48m godwit apply --skip-unreachable",
        "shop-web revised s1 - shop-db skipped s2 s2 does not answer shop-report skipped s1 it waits for shop-db",
    )?;
    for (name, mib) in [("shop-web", 48_u64), ("shop-db", 32), ("shop-report", 32)] {
        ensure!(home.line(name)?["memory_bytes"] == mib << 20, "{name} does not have {mib} MiB");
    }
    let file = json!({ "compose": SPREAD, "skip_unreachable": true });
    let run = ended(&mesh, &home.post("/v1/projects/apply", &file.to_string())?)?;
    ensure!(run["state"] == "done" && run["changes"][1]["action"] == "skipped", "{run}");
    says("! godwit down --volumes", "shop-db remove s2 not done")?;
    ensure!(home.container("shop-web").is_err() && home.container("shop-report").is_err(), "they are left");

    home.site().lab().heal()?;
    mesh.until("the site answers again", LONG, |_| says("godwit exec shop-db cat /data/x", "kept"))?;
    ensure!(home.container("shop-db")?.container == before, "it was created again");
    says("godwit down --volumes", "shop-db removed s2")
}
