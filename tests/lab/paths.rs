//! A project's paths become volumes that move, and `godwit cp` reaches them. The site s1 has Docker, and s2 has runc.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

const FILES: &str = "mkdir -p data/in conf; echo seed >data/seed; chown -R 70:71 data; echo one >conf/a; echo 0 >state; \
    ln -s seed data/link";

/// `app` keeps bound files open.
const PROJECT: &str = r#"
x-godwit: { copy_paths: true }
x-base: &base { image: cases, init: true, user: root }
services:
  app:
    <<: *base
    entrypoint: [sh, -c, "exec sleep infinity 3>>/etc/state 4</data/seed"]
    volumes: [./data:/data, ./data/in:/in:ro, ./state:/etc/state, ./conf:/conf:ro, ./none:/conf/none, v:/v, v:/w:ro]
  reader:
    <<: *base
    entrypoint: [sleep, infinity]
    volumes: [./conf:/conf:ro]
volumes: { v: }
"#;

/// The directory `shop` at s1.
struct Project(Mesh);

impl Project {
    fn new(settings: &Settings, compose: &str) -> Result<Self> {
        let mesh = Mesh::joined_in_lab(&[], &[settings.clone(), settings.clone().with("engine", "runc")])?;
        import(mesh.node(1), &cases::SHELL)?;
        mesh.node(1).site().shell(&format!("mkdir /tmp/shop; cd /tmp/shop; {FILES}"))?;
        mesh.node(1).put("/tmp/shop/compose.yaml", compose.as_bytes())?;
        Ok(Self(mesh))
    }

    /// Runs a script whose output must contain the text. `app SCRIPT` runs one in the container.
    fn says(&self, script: &str, expected: &str) -> Result<()> {
        let prelude = "set -e; cd /tmp/shop; exec 2>&1; app() { godwit exec shop-app -- sh -ec \"$1\"; }";
        let said = self.0.node(1).site().shell(&format!("{prelude}; {script}"));
        let said = said.map_err(|why| self.0.explained(why)).with_context(|| script.to_owned())?;
        ensure!(said.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected), "`{script}` printed {said}");
        Ok(())
    }
}

#[test]
fn bound_paths_are_filled_move_and_take_the_hosts_changes_up_to_a_conflict() -> Result<()> {
    let project = Project::new(&Settings::default(), PROJECT)?;
    project.says("godwit apply", "`godwit cp --volume shop+data:/ COPY`")?;
    project
        .says("app 'stat -c %u:%g /data /data/seed; ls -A /data; cat /data/link'", "70:71 70:71 in link seed seed")?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        project.says(&format!("app 'echo {from} | tee /data/in/x /v/x /conf/none/x'"), from)?;
        project.0.moves_and_settles("shop-app", from, to)?;
        project.says("app 'cat /in/x /w/x /conf/none/x'", &[from; 3].join(" "))?;
        project.says("app 'touch /in/y /w/y /conf/y 2>&1 | grep -c Read-only'", "3")?;
        project.says(&format!("echo {to} | tee conf/a state; godwit apply"), "shop-app updated")?;
        project.says("app 'cat /conf/a /etc/state'; godwit exec shop-reader cat /conf/a", &[to; 3].join(" "))?;
    }
    project.says(
        "app 'echo theirs >/data/seed'; echo ours | tee data/seed conf/a; ! godwit apply",
        "changed ./data/seed",
    )?;
    project.says("app 'cat /data/seed /conf/a'", "theirs s1")?;
    project.says("godwit cp shop-app:/data/seed data; godwit apply; app 'cat /data/seed /conf/a'", "theirs ours")?;
    project.says("godwit apply", "shop-app unchanged")?;
    project.says("rm conf/a; godwit apply --dry-run", "shop.app+conf loses ./conf/a")?;
    project.says("godwit apply; ! app 'cat /conf/a'", "No such file")?;
    project.says("godwit down --volumes", "godwit volume rm shop+data ")?;
    project.says("! sed 's#[.]/data#./renamed#g' compose.yaml | godwit apply -f -", "would not see them")?;
    project.says("godwit apply; app 'cat /data/seed /in/x'", "theirs s2")
}

#[test]
fn services_share_a_path_that_one_of_them_writes() -> Result<()> {
    let compose = PROJECT.replace("[./conf:/conf:ro]", "['.:/all:ro']");
    let project = Project::new(&Settings::default(), &compose)?;
    project.says("godwit apply", "shop-reader created")?;
    let unchosen = "sed /copy_paths/d compose.yaml | godwit apply -f -";
    project.says(
        &format!("sed -i \"s#/all:ro'#&, /etc/passwd:/users:ro#\" compose.yaml; ! {unchosen}"),
        "/etc/passwd (service reader)",
    )?;
    project.says(&format!("godwit apply; {unchosen}"), "shop-reader unchanged")?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        project.0.moves_and_settles("shop-app", from, to)?;
        project.says(&format!("app 'echo {to} | tee /data/in/x /etc/state'"), to)?;
        project.says("godwit exec shop-reader cat /all/data/in/x /all/state /all/conf/a", &format!("{to} {to} one"))?;
    }
    Ok(())
}

#[test]
fn cp_reaches_containers_and_volumes_at_another_site_within_a_tenants_limits() -> Result<()> {
    let settings = Settings::default().with("guest_disk_mb", 16).with("api_listen", "127.0.0.1:4180");
    let project = Project::new(&settings, "")?;
    let deploy = "godwit deploy --site s2 --init --user root --entrypoint sleep";
    project.says(&format!("! {deploy} -v ./state:/etc/state cases infinity"), "pass `--copy-paths`")?;
    project.says(&format!("! {deploy} -v /etc/passwd:/users:ro cases infinity"), "pass `--copy-paths`")?;
    let deploy = format!("{deploy} --copy-paths");
    project.says(&format!("{deploy} --name shop-app -v ./state:/etc/state -v v:/v cases infinity"), "godwit cp")?;
    project
        .says("head -c 5M /dev/urandom >data/big; godwit cp data shop-app:/srv; godwit cp -a data/. shop-app:/v", "")?;
    project.says(
        "godwit cp conf/a shop-app:/etc/state; app 'stat -c %u /srv/data/in /v/in; cat /etc/state'",
        "0 70 one",
    )?;
    project.says("godwit cp shop-app:/srv/data back; diff -r --no-dereference data back", "")?;
    project.says("! godwit cp shop-app:/no/such .", "No such file")?;
    project.says("! godwit cp shop-app:/proc/1/comm .", "are not copied")?;

    project.0.moves_and_settles("shop-app", "s2", "s1")?;
    project.says("app 'ln -s /tmp/shop/conf /v/out'; ! godwit cp state shop-app:/v/out/x", "No such file")?;
    project.says("! godwit cp --volume v:/out/a .", "No such file")?;
    project.0.moves_and_settles("shop-app", "s1", "s2")?;
    project.says("godwit stop shop-app; godwit cp shop-app:/etc/state got; cat got", "got one")?;
    project.says(
        "godwit rm shop-app; godwit cp --volume got v:/new; godwit cp --volume v:/ v; cat v/new v/seed",
        "one seed",
    )?;

    let admin = project.0.node(1);
    admin.post("/v1/tenants", r#"{"name": "acme"}"#)?;
    admin.post("/v1/users", r#"{"name": "ana", "role": "deployer", "tenant": "acme"}"#)?;
    let token = admin.post("/v1/tokens", r#"{"label": "test", "user": "ana"}"#)?;
    let cp = format!("GODWIT_API_TOKEN={} godwit --api http://127.0.0.1:4180 cp", token["secret"]);
    project.says(&format!("{deploy} --name theirs --tenant acme -v ./conf:/conf cases infinity"), "")?;
    project.says(&format!("{cp} state theirs:/conf; ! {cp} --volume v:/seed ."), "no site that answers has it")?;
    project.says(&format!("head -c 20M /dev/urandom >large; ! {cp} large theirs:/conf"), "may use 16")?;
    project.says("godwit exec theirs -- ls -Am /conf | sed 's/.*/[&]/'", "[a, state]")
}

const CHANGING: &str = "
x-base: &base { image: cases, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  app: { <<: *base, volumes: [/data] }
  old: { <<: *base, volumes: [v:/v, lent:/lent] }
  tool: { <<: *base, volumes: [v:/v], profiles: [tools] }
volumes: { v: { name: shop-app.files }, lent: { name: shop_lent, external: true } }
";

#[test]
fn data_at_another_site_outlives_a_failed_start_a_rename_a_profile_and_down() -> Result<()> {
    let project = Project::new(&Settings::default(), CHANGING)?;
    project.says("docker volume create shop_lent", "")?;
    project.says("godwit apply; app 'echo kept >/data/x'; godwit exec shop-old touch /v/x /lent/x", "")?;
    ["shop-app", "shop-old"].iter().try_for_each(|name| project.0.moves_and_settles(name, "s1", "s2").map(drop))?;
    let edited = |script: &str| format!("sed '{script}' compose.yaml | godwit apply -f -");
    project.says(&format!("! {}", edited("s/sleep/absent/")), "shop-app was rolled back")?;
    project.says("app 'cat /data/x'", "kept")?;
    project.says("godwit apply; app 'cat /data/x'", "kept")?;
    project
        .says("sed -i s/old:/new:/ compose.yaml; godwit apply --remove-orphans; godwit exec shop-new ls /v/x", "")?;
    project.says("godwit apply --profile tools >/dev/null; godwit apply", "shop-new unchanged")?;
    project.says("godwit down; godwit volume list", "CONTAINER shop-app.files s2 - shop_lent s2")?;
    project.says("godwit apply; godwit down --volumes; godwit volume list", "CONTAINER shop_lent s2")?;

    // The limits that the site gives a tenant's services count before the first is created.
    project.0.node(1).post("/v1/tenants", r#"{"name": "acme", "quota": {"cpu_m": 100}}"#)?;
    project.says("! godwit apply --tenant acme --dry-run", "its quota is 100")
}

const DEPENDENT: &str = "
x-godwit: { copy_paths: true }
x-base: &base { image: cases, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  job: { <<: *base, entrypoint: [cat, /conf/a], volumes: [./conf:/conf:ro] }
  app: { <<: *base, volumes: ['./data:/data:${MODE:-rw}'], depends_on: { job: { condition: service_completed_successfully } } }
  web: { <<: *base, scale: '${N:-0}', depends_on: { app: { condition: service_started, restart: true } } }
";

#[test]
fn jobs_and_replicas_follow_edits_and_no_service_starts_without_its_data_unasked() -> Result<()> {
    let project = Project::new(&Settings::default(), DEPENDENT)?;
    project.says("N=3 godwit apply -d", "shop-web-3 created")?;
    project.says(
        "echo two >conf/a; N=2 godwit apply | sed 's/ s[12]$//'",
        "shop-web-3 removed shop-job revised shop-app unchanged",
    )?;
    project.says("N=1 MODE=ro godwit apply", "shop-job revised s1 shop-app revised s1 shop-web restarted")?;
    project.says("godwit apply", "shop-web removed")?;
    project.says("app 'touch /data/own'; ! MODE=ro godwit apply", "would no longer see them")?;
    project.says("! godwit cp shop-app:/data/own -", "tar stream")?;

    project.0.moves_and_settles("shop-app", "s1", "s2")?;
    project.says("echo [ >broken; godwit down -p shop -f broken", "shop-app removed")?;
    project.0.node(2).stop()?;
    project.says("! godwit apply", "left at s2, which does not answer")?;
    project.says("godwit apply -p other --dry-run; godwit apply --leave-volumes", "shop-app created")?;
    project.0.node(2).start()?;
    project
        .0
        .until("s2 has set its volume aside", LONG, |_| project.says("godwit volume list | grep s2", "shop+data."))?;
    project.says("godwit down; godwit apply", "shop-app created s1")
}
