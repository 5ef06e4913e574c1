//! Compose files as people write them.

use serde_json::{Value, json};

use super::*;

fn load(files: &[(&str, &[u8])]) -> Result<Project, String> {
    let directory = tempfile::tempdir().unwrap();
    files.iter().for_each(|(name, content)| std::fs::write(directory.path().join(name), content).unwrap());
    let files = files.iter().filter(|(name, _)| name.ends_with(".yaml")).map(|(name, _)| directory.path().join(name));
    let args = ProjectArgs { files: files.collect(), project_name: Some("shop".into()), ..ProjectArgs::default() };
    args.load(&[]).map_err(|error| error.to_string())
}

fn deployments(project: &Project) -> Value {
    json!(project.services.iter().map(|service| &service.deploy).collect::<Vec<_>>())
}

const SHOP: &str = r#"
version: "3.9"
x-base: &base
  restart: unless-stopped
  mem_limit: 128M
x-checked: &checked
  <<: *base
  healthcheck: { test: pg_isready, interval: 1m30s, retries: 5 }
services:
  web:
    <<: *base
    image: web:${TAG:-1}
    command: "sh -c 'echo $$HOME #1'"
    ports: ["8080:80", "0.0.0.0:53-54:53-54/udp", { target: 443, published: 8443 }]
    environment: [MODE=a=b, GREETING]
    depends_on: { db: { condition: service_healthy } }
    volumes: [./site.conf:/etc/site.conf:ro, { type: tmpfs, target: /cache, tmpfs: { size: 1m } }]
    tty: true
  db:
    <<: [*checked]
    image: postgres:17
    restart: "no"
    env_file: db.env
    environment: { PORT: 5432, DEBUG: false, EMPTY: "" }
    volumes: [data:/var/lib/postgresql/data/]
    secrets: [{ source: password, mode: 0440, uid: "999" }]
    ulimits: { nofile: { soft: 1024, hard: 2048 }, core: 0 }
    deploy: { resources: { limits: { cpus: "0.25" } } }
    x-godwit: { mode: pre-copy, max_downtime: 2s }
  debug: { image: busybox, profiles: [debug] }
volumes: { data: }
secrets: { password: { environment: PASSWORD } }
"#;

fn shop(compose: &[u8]) -> Project {
    let env = b"# settings\nexport PASSWORD='p$ss #1'\nNAME = big world # who\nGREETING=\"hello\\n${NAME}\"\n";
    load(&[("compose.yaml", compose), (".env", env), ("db.env", b"A=${NAME}\nPORT=1\n"), ("site.conf", b"x")]).unwrap()
}

#[test]
fn a_service_opts_in_to_the_shared_network() {
    let project = shop(b"name: shop\nservices: { a: { image: a, x-godwit: { shared_network: true } } }");
    assert!(project.services[0].deploy.shared_network);
}

#[test]
fn anchors_variables_and_short_and_long_forms_are_read() {
    let project = shop(SHOP.as_bytes());
    assert_eq!(project.container_names, ["shop-debug", "shop-db", "shop-web"]);
    assert_eq!(project.services[1].depends_on, [("shop-db".to_owned(), Condition::Healthy)]);
    assert!(project.notes.iter().any(|note| note.starts_with("services.web.tty: ignored")), "{:?}", project.notes);
    let all = deployments(&project);
    let expected = [
        ("/0/env", json!(["A=big world", "DEBUG=false", "EMPTY=", "PORT=5432"])),
        ("/0/cpu_m", json!(250)),
        ("/0/memory_bytes", json!(128 << 20)),
        ("/0/mode", json!("pre-copy")),
        ("/0/aliases", json!(["db"])),
        ("/0/options/restart", json!("no")),
        ("/0/options/health/interval_ms", json!(90_000)),
        ("/0/options/named_volumes", json!({ "shop_data": "/var/lib/postgresql/data" })),
        ("/0/options/ulimits", json!({ "core": { "soft": 0, "hard": 0 }, "nofile": { "soft": 1024, "hard": 2048 } })),
        (
            "/0/options/files/0",
            json!({ "path": "/run/secrets/password", "content": "cCRzcyAjMQ==", "mode": 0o440, "uid": 999, "gid": 0 }),
        ),
        ("/1/image", json!("web:1")),
        ("/1/command", json!(["sh", "-c", "echo $HOME #1"])),
        ("/1/env", json!(["MODE=a=b"])),
        ("/1/multiline_env", json!(["GREETING=hello\nbig world"])),
        ("/1/ports/2", json!({ "host": 54, "container": 54, "protocol": "udp" })),
        ("/1/ports/3/host", json!(8443)),
        ("/1/options/restart", json!("unless-stopped")),
        ("/1/options/tmpfs", json!({ "/cache": "size=1048576" })),
        ("/1/options/files/0/path", json!("/etc/site.conf")),
    ];
    for (pointer, value) in expected {
        assert_eq!(all.pointer(pointer), Some(&value), "{pointer}");
    }
}

#[test]
fn a_file_saved_on_windows_gives_the_same_deployments() {
    let windows = format!("\u{feff}{}", SHOP.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [windows.as_bytes(), &wide] {
        assert_eq!(deployments(&shop(saved)), deployments(&shop(SHOP.as_bytes())));
    }
}

#[test]
fn a_second_file_overrides_the_first() {
    let first = b"services: { a: { image: a, command: [x], environment: [A=1, B=1], ports: ['1:1'] } }";
    let second = b"services: { a: { command: [y], environment: { B: 2 }, ports: ['2:2'] } }";
    let all = deployments(&load(&[("a.yaml", first), ("b.yaml", second)]).unwrap());
    assert_eq!((&all[0]["command"], &all[0]["env"]), (&json!(["y"]), &json!(["A=1", "B=2"])));
    assert_eq!(all[0]["ports"].as_array().unwrap().len(), 2);
}

#[test]
fn every_key_that_is_not_supported_is_named() {
    let cases: [(&str, &[&str]); 10] = [
        (
            "a: { image: a, sysctls: {}, imgae: b, healthcheck: { tset: x } }",
            &["a.sysctls:", "a.imgae:", "a.healthcheck.tset:"],
        ),
        (
            "a: { image: a, privileged: true, devices: [/dev/sda], network_mode: host }",
            &["a.privileged:", "a.devices:", "a.network_mode:"],
        ),
        (
            "a: { image: a, volumes: [.:/app, 'nowhere:/x'], x-godwit: { moed: x } }",
            &["host directories", "`nowhere` is not among", "x-godwit.moed"],
        ),
        ("a: { build: . }", &["a.image: it is missing"]),
        (
            "a: { image: a, ports: ['127.0.0.1:1:1'], deploy: { replicas: 3 } }",
            &["no address is allowed", "a.deploy.replicas"],
        ),
        (
            "a: { image: a, depends_on: [b, c] }, b: { image: b, depends_on: [a] }",
            &["`c` is no service", "wait for each other: a, b"],
        ),
        ("a: { image: a, volumes: ['v:/v'] }, b: { image: b, volumes: ['v:/v'] }", &["a has the volume `shop_v` too"]),
        ("a: { image: '${NO_SUCH_TAG:?set a tag}' }", &["NO_SUCH_TAG is required: set a tag"]),
        ("a: { image: 'a:${TAG' }", &["is not closed"]),
        ("a: { image: a", &["not valid YAML"]),
    ];
    for (services, expected) in cases {
        let error =
            load(&[("compose.yaml", format!("services: {{ {services} }}\nvolumes: {{ v: }}").as_bytes())]).unwrap_err();
        assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    }
}
