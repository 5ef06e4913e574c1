//! A Compose project of a web service, PostgreSQL and Mosquitto, and the checks of `apply`.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::cases::{MOSQUITTO, WEB};
use godwit_tests::application::known::POSTGRESQL;
use godwit_tests::application::{Application, at_work, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use serde_json::Value;

const FILE: &str = "/tmp/compose.yaml";

/// What `apply` or `down` has done, such as `shop-db created`.
fn changes(node: &Node, arguments: &[&str]) -> Result<Vec<String>> {
    let changes: Vec<Value> = node.ask(&[arguments, &["-f", FILE]].concat())?;
    let mut lines: Vec<_> = changes.iter().map(|one| format!("{} {}", one["container"], one["action"])).collect();
    lines.sort();
    Ok(lines.iter().map(|line| line.replace('"', "")).collect())
}

#[test]
fn each_service_moves_under_load_finds_the_others_by_name_and_restarts_when_killed() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::usual()))?;
    let admin = mesh.node(1);
    import(admin, &WEB)?;
    import(admin, &MOSQUITTO)?;
    import(mesh.node(2), &POSTGRESQL)?;
    admin.put(FILE, include_bytes!("../applications/web/srv/compose.yaml"))?;
    admin.put("/tmp/mosquitto.conf", include_bytes!("../applications/mosquitto/srv/mosquitto.conf"))?;
    admin.site().shell("chmod 644 /tmp/mosquitto.conf; echo DATABASE_MEMORY=384m >/tmp/.env")?;
    let applied = changes(admin, &["apply"]).map_err(|why| mesh.explained(why))?;
    ensure!(applied == ["shop-broker created", "shop-db created", "shop-web created"], "{applied:?}");

    let web = Application::find(&mesh, mesh.node(3), &WEB, "shop-web")?;
    let writer = web.write()?;
    for (name, from, to) in [("shop-web", "s1", "s3"), ("shop-db", "s2", "s1"), ("shop-broker", "s1", "s2")] {
        at_work(&mesh, &[&writer])?;
        mesh.moves(name, from, to)?;
    }
    at_work(&mesh, &[&writer])?;
    let mut written = writer.finish().map_err(|why| mesh.explained(why))?;
    let rows = written.last.to_string();
    ensure!(written.client.ask("")? == rows, "the database lacks some of {rows} rows");
    let applied = changes(admin, &["apply"])?;
    ensure!(applied == ["shop-broker unchanged", "shop-db unchanged", "shop-web unchanged"], "{applied:?}");

    mesh.node(3).site().shell("docker kill $(docker ps -q)")?;
    mesh.until("the web service has restarted", LONG, |_| {
        let all: Vec<Value> = admin.ask(&["ps"])?;
        let found = all.iter().find(|one| one["name"] == "shop-web").context("it is gone")?;
        ensure!(found["restarts"] == 1 && found["health"] == "healthy", "{found}");
        Ok(())
    })?;
    ensure!(web.connect()?.ask("")? == rows, "it does not find the database");

    // A changed service is revised, and keeps its volume.
    admin.site().shell("printf 'DATABASE_MEMORY=320m\\nGREETING=hi\\n' >/tmp/.env")?;
    let applied = changes(admin, &["apply"]).map_err(|why| mesh.explained(why))?;
    ensure!(applied == ["shop-broker unchanged", "shop-db revised", "shop-web revised"], "{applied:?}");
    let web = Application::find(&mesh, mesh.node(3), &WEB, "shop-web")?;
    ensure!(web.connect()?.ask("")? == rows, "the volume has lost rows");

    ensure!(changes(admin, &["down", "--volumes"])?.len() == 3, "not all were removed");
    mesh.until("nothing is left", LONG, |mesh| godwit_tests::inspect::quiet(&mesh.nodes, "nobody"))?;
    let volumes: Value = admin.ask(&["volume", "list"])?;
    ensure!(volumes["volumes"].as_array().is_some_and(Vec::is_empty), "{volumes}");
    Ok(())
}

pub fn a_dry_run_refuses_what_the_real_run_does_and_neither_changes_a_container(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    workload::load_image(node.site())?;
    let app = format!("image: '{}'", workload::IMAGE);
    let write = |first: &str, second: &str| {
        let services = format!("services: {{ a: {{ build: ./app, {first} }}, b: {{ {second} }} }}");
        node.put(FILE, format!("name: shop\n{services}\nvolumes: {{ held: {{ name: held }}, own: }}").as_bytes())
    };
    node.site()
        .shell(&format!("mkdir /tmp/app; printf 'FROM {}\\nENV A=1\\n' >/tmp/app/Dockerfile", workload::IMAGE))?;
    node.say(&["deploy", "--name", "stranger", "-v", "held:/held", "-p", "7000:8080", workload::IMAGE])?;
    let (port, volume) = ("ports: ['7001:8080']", "volumes: ['own:/own']");
    write("", &format!("{app}, {port}, {volume}"))?;
    ensure!(changes(node, &["apply"])? == ["shop-a created", "shop-b created"]);
    let running = || node.site().shell("docker ps -q");
    let before = running()?;

    let refused = [
        (format!("{app}, cpus: 4096"), "cores"),
        (format!("{app}, sysctls: [net.ipv4.nope=1]"), "no sysctl"),
        (format!("{app}, mem_limit: 1m"), "memory"),
        (format!("{app}, container_name: new, x-godwit: {{ site: nowhere }}"), "nowhere"),
        (format!("{app}, container_name: stranger"), "its name"),
        (format!("{app}, container_name: new, {port}"), "shop-b has it"),
        (format!("{app}, volumes: ['held:/held']"), "`held`"),
        (format!("{app}, ports: ['7000:1']"), "7000"),
        (format!("{app}, depends_on: {{ a: {{ condition: service_healthy }} }}"), "no health check"),
        ("image: '127.0.0.1:1/absent'".to_owned(), "absent"),
        ("build: ./absent".to_owned(), "does not exist"),
        ("build: { context: ./app, dockerfile_inline: NONSENSE }".to_owned(), "Docker failed"),
    ];
    for (second, reason) in refused {
        write("healthcheck: { disable: true }", &second)?;
        for arguments in [&["apply", "--dry-run"][..], &["apply"]] {
            let error = changes(node, arguments).err().with_context(|| format!("{arguments:?} accepts {second}"))?;
            ensure!(format!("{error:#}").contains(reason), "{second}: {error:#}");
        }
        ensure!(running()? == before, "{second} has changed a container");
    }

    // A port and a volume pass to a service that starts before their holder is replaced.
    write(&format!("{port}, {volume}, hostname: a.shop.example"), &app)?;
    ensure!(changes(node, &["apply"])? == ["shop-a recreated", "shop-b recreated"]);
    node.site().shell("echo ENV A=2 >>/tmp/app/Dockerfile")?;
    ensure!(changes(node, &["apply", "--build", "--dry-run"])? == ["shop-a revised", "shop-b unchanged"]);
    ensure!(changes(node, &["apply"])? == ["shop-a unchanged", "shop-b unchanged"]);
    ensure!(changes(node, &["apply", "--build"])? == ["shop-a revised", "shop-b unchanged"]);
    Ok(())
}
