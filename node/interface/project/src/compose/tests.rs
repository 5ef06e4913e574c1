//! Compose files as people write them.

use serde_json::{Value, json};

use super::*;

pub(super) fn load(files: &[(&str, &[u8])]) -> Result<Project, String> {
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
    assert!(matches!(&project.losses[..], [one] if one.key == "services.web.tty" && one.tolerated));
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
    let cases: [(&str, &[&str]); 11] = [
        ("a: { image: a, imgae: b, healthcheck: { tset: x } }", &["a.imgae:", "a.healthcheck.tset:"]),
        (
            "a: { image: a, volumes: ['nowhere:/x'], x-godwit: { moed: x } }",
            &["`nowhere` is not among", "x-godwit.moed"],
        ),
        (
            "a: { runtime: wasm, deploy: { replicas: x } }",
            &["a.image: it is missing", "a.runtime", "a.deploy.replicas"],
        ),
        ("a: { extends: b }", &["no service `b`"]),
        ("a: { extends: b }, b: { extends: a }", &["cycle"]),
        ("a: { image: a, image: b }", &["`image` is there twice"]),
        (
            "a: { image: a, depends_on: [b, c] }, b: { image: b, depends_on: [a] }",
            &["`c` is no service", "wait for each other: a, b"],
        ),
        ("a: { image: a, links: ['b:a'] }, b: { image: b }", &["`a` means a"]),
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

fn of_services(services: &str) -> Result<Project, String> {
    load(&[("compose.yaml", format!("services: {{ {services} }}").as_bytes())])
}

#[test]
fn links_order_the_services_and_name_them_as_host_names_do() {
    let project = of_services("a: { image: a, links: ['z:database'] }, z: { image: z, hostname: z.example }").unwrap();
    assert_eq!(deployments(&project)[0]["aliases"], json!(["z", "database", "z.example"]));
}

#[test]
fn long_container_names_are_shortened_and_stay_distinct() {
    let project = of_services(&format!("{0}a: {{ image: a }}, {0}b: {{ image: b }}", "x".repeat(60))).unwrap();
    assert!(project.container_names.iter().all(|name| name.len() == 63));
}

#[test]
fn a_service_of_another_profile_is_not_judged() {
    let project = of_services("a: { image: a }, b: { profiles: [debug], env_file: absent, scale: 3 }").unwrap();
    assert_eq!((project.services.len(), project.container_names.len()), (1, 2));
}

#[test]
fn keys_that_ask_for_nothing_new_are_accepted() {
    let deploy = "{ mode: replicated, restart_policy: { condition: on-failure, max_attempts: 3, delay: 5s } }";
    let services =
        format!("a: {{ image: a, cpus: '.5', attach: false, deploy: {deploy} }}, b: {{ image: b, scale: 0 }}");
    let [service] = <[Service; 1]>::try_from(of_services(&services).unwrap().services).unwrap();
    assert_eq!((service.deploy.cpu_m.0, service.deploy.options.restart), (500, "on-failure:3".parse().unwrap()));
}

#[test]
fn a_build_becomes_the_options_of_docker() {
    let project = of_services("Web: { build: { context: /absent, target: last, args: [A=1] } }").unwrap();
    let build = project.services[0].build.as_ref().unwrap();
    assert_eq!(build.options, ["--target=last", "--build-arg=A=1", "--file=/absent/Dockerfile"]);
    assert_eq!((project.services[0].deploy.image.as_str(), build.may_pull), ("shop-web", false));
}

#[test]
fn a_project_that_grows_too_large_is_refused_with_the_limit() {
    let lines = |count: usize, line: fn(usize, usize) -> String| {
        (0..count).map(|at| line(at, at + 1) + "\n").collect::<String>()
    };
    let cases = [
        (format!("x-0: &a0 x\n{}", lines(25, |a, b| format!("x-{b}: &a{b} [*a{a}, *a{a}]"))), "limit of 16 MiB"),
        (format!("x-0: [{}]", "$LARGE,".repeat(2000)), "limit of 16 MiB"),
        ("services: { a: { ports: [1-65535] } }".to_owned(), "limit of 16 MiB"),
        (format!("x-0: {}", "[".repeat(100_000)), "limit of 32 levels"),
        (format!("x-0: &a0 x\n{}", lines(99, |a, b| format!("x-{b}: &a{b} [*a{a}]"))), "limit of 32 levels"),
        (format!("services:\n{}", lines(99, |a, b| format!(" s{a}: {{ extends: s{b} }}"))), "limit of 32 levels"),
        (format!("services:\n{}", lines(257, |a, _| format!(" s{a}: {{ image: a }}"))), "limit is 256"),
        (format!("include: [{}]", "empty.yml,".repeat(257)), "limit is 256"),
        ("include: [compose.yaml]".to_owned(), "cycle"),
        ("x-0: &a [*a]".to_owned(), "contains itself"),
    ];
    let env = format!("LARGE={}", "x".repeat(10_000));
    for (text, limit) in cases {
        let error =
            load(&[("compose.yaml", text.as_bytes()), (".env", env.as_bytes()), ("empty.yml", b"")]).unwrap_err();
        assert!(error.contains(limit), "{text:.60}: {error}");
    }
}

/// Reads the project that a directory with these files has by default.
fn discovered(files: &[(&str, &str)], profiles: &[String]) -> Project {
    let directory = tempfile::tempdir().unwrap();
    let content = |text: &str| text.replace("DIR", &directory.path().to_string_lossy());
    files.iter().for_each(|(name, text)| std::fs::write(directory.path().join(name), content(text)).unwrap());
    ProjectArgs { project_directory: Some(directory.path().into()), ..ProjectArgs::default() }.load(profiles).unwrap()
}

#[test]
fn an_override_of_either_name_adds_to_short_forms_and_its_empty_keys_remove_nothing() {
    let base = "name: p\nservices: { y: { image: i }, z: { image: i }, a: { image: i, ports: ['1:2'], env_file: b, \
        environment: { A: $COMPOSE_PROJECT_NAME }, depends_on: [z] } }";
    let added = "services: { a: { ports: , environment: , env_file: c, depends_on: { y: { required: true } } } }";
    let files = [("compose.yaml", base), ("docker-compose.override.yml", added), ("b", "B=1"), ("c", "C=2")];
    let last = &deployments(&discovered(&files, &[]))[2];
    assert_eq!((&last["env"], &last["ports"][0]["host"]), (&json!(["A=p", "B=1", "C=2"]), &json!(1)));
}

#[test]
fn the_env_file_chooses_files_and_profiles_and_a_star_activates_all() {
    let files = [
        (".env", "COMPOSE_FILE=DIR/one:DIR/two\nCOMPOSE_PROFILES=on"),
        ("one", "services: { a: { image: i, profiles: [off] } }"),
        ("two", "services: { b: { image: i, profiles: [on] } }"),
    ];
    assert_eq!([vec![], vec!["*".to_owned()]].map(|profiles| discovered(&files, &profiles).services.len()), [1, 2]);
}

#[test]
fn a_missing_path_is_noted_and_a_quoted_mode_is_octal() {
    let file = "services: { a: { image: i, configs: [{ source: c, mode: '440' }], \
        volumes: ['./none:/a', { type: volume, target: /b, volume: {} }] } }\nconfigs: { c: { content: x } }";
    let project = discovered(&[("compose.yaml", file)], &[]);
    assert!(project.notes.iter().any(|note| note.starts_with("./none does not exist")));
    assert_eq!(project.services[0].deploy.options.files[0].mode, 0o440);
}

#[test]
fn files_and_spellings_that_worked_with_the_release_keep_their_meaning() {
    let files = [
        ("docker-compose.yaml", r#"services: { a: { image: i, command: 'get /?a&b "c\n" 2>&1' } }"#),
        ("docker-compose.override.yaml", "services: { a: { environment: { A: 022, B: 8.0, C: 1_2 } } }"),
        ("docker-compose.yml", "stale"),
        ("compose.override.yaml", "stale"),
    ];
    let only = &deployments(&discovered(&files, &[]))[0];
    assert_eq!(only["command"], json!(["get", "/?a&b", "c\\n"]));
    assert_eq!(only["env"], json!(["A=022", "B=8.0", "C=1_2"]));
}

#[test]
fn replicas_share_their_services_name_and_move_alone() {
    let with = |keys: &str| of_services(&format!("a: {{ image: i, depends_on: [b] }}, b: {{ image: i, {keys} }}"));
    let project = with("scale: 2, volumes: ['./conf:/conf:ro']").unwrap();
    assert_eq!(project.container_names, ["shop-b", "shop-b-2", "shop-a"]);
    let second = &project.services[1].deploy;
    assert_eq!((json!(second.aliases), &second.options.group), (json!(["b"]), &None));
    assert_eq!(deployments(&project)[0], deployments(&with("volumes: ['./conf:/conf:ro']").unwrap())[0]);
    for keys in ["scale: 2, container_name: c", "scale: 999"] {
        assert!(with(keys).unwrap_err().contains("replicas"), "{keys}");
    }
}

#[test]
fn the_keys_of_a_fleet_are_read_and_its_obstacles_named() {
    let with = |keys: &str| of_services(&format!("a: {{ image: i, {keys} }}"));
    let policy = "update_config: { order: start-first, delay: 1m30s, max_failure_ratio: 0.25 }, rollback_config: { parallelism: 0 }";
    let deploy = format!("deploy: {{ replicas: 3, placement: {{ max_replicas_per_node: 1 }}, {policy} }}");
    let project = with(&format!("ports: ['80:80'], {deploy}, x-godwit: {{ replace_after: 2m }}")).unwrap();
    let read = json!(project.services[0].fleet);
    let fields = [
        "/replicas",
        "/max_per_site",
        "/replace_after_ms",
        "/update/delay_ms",
        "/update/max_failure_per_mille",
        "/rollback/parallelism",
    ];
    assert_eq!(fields.map(|field| read.pointer(field).unwrap().as_u64().unwrap()), [3, 1, 120_000, 90_000, 250, 0]);
    assert_eq!((project.as_fleet(&project.services[0]).err(), &read["update"]["order"]), (None, &json!("start-first")));
    let project = with("deploy: { mode: global }, volumes: ['./data:/data']").unwrap();
    assert!(project.services[0].fleet.every_site && project.as_fleet(&project.services[0]).is_err());
    for key in ["order: sideways", "max_failure_ratio: 2", "parallelism: -1", "delay: soon"] {
        assert!(
            with(&format!("deploy: {{ update_config: {{ {key} }} }}")).unwrap_err().contains("update_config"),
            "{key}"
        );
    }
}

#[test]
fn a_submitted_file_sees_no_path_and_only_its_own_variables() {
    let present = tempfile::NamedTempFile::new().unwrap();
    let load = |service: &str, top: &str| {
        let compose = format!("\u{feff}name: shop\r\nservices: {{ a: {{ image: app, {service} }} }}\r\n{top}");
        let env = Some(format!("A=1\r\nF={}\nCOMPOSE_FILE=$F", present.path().display()));
        ProjectArgs::submitted(ProjectFile { compose, env, ..ProjectFile::default() }).load(&[])
    };
    let project = load("environment: [A, PATH, B=$PATH]", "").unwrap();
    assert!(project.services[0].deploy.env.iter().map(ToString::to_string).eq(["A=1", "B="]));
    for (service, top) in [
        ("env_file: $F", ""),
        ("label_file: $F", ""),
        ("build: $F", ""),
        ("extends: { file: $F, service: b }", ""),
        ("volumes: ['$F:/f:ro']", ""),
        ("volumes: ['./data:/f']", ""),
        ("volumes: ['data:/f']", "volumes: { data: { driver_opts: { o: bind, device: $F } } }"),
        ("secrets: [s]", "secrets: { s: { file: $F } }"),
        ("configs: [s]", "configs: { s: { file: $F } }"),
        ("", "include: [$F]"),
    ] {
        let error = load(service, top).unwrap_err().to_string();
        assert!(error.contains("can name no path"), "{service}{top}: {error}");
    }
}

#[test]
fn a_job_with_a_schedule_has_no_restart_policy_and_is_not_waited_for() {
    let load = |job: &str, other: &str| {
        let job = format!("job: {{ image: app, x-godwit: {{ schedule: '@daily Asia/Tokyo' }}, {job} }}");
        let compose = format!("name: shop\nservices: {{ {job}, other: {{ image: app, {other} }} }}");
        ProjectArgs::submitted(ProjectFile { compose, ..ProjectFile::default() }).load(&[])
    };
    let project = load("restart: 'no'", "depends_on: [job]").unwrap();
    assert_eq!(project.services[0].deploy.options.host.schedule.as_ref().unwrap().as_str(), "@daily Asia/Tokyo");
    let waits = "depends_on: { job: { condition: service_completed_successfully } }";
    for (job, other, cause) in [("restart: always", "", "no restart policy"), ("", waits, "nothing can wait")] {
        let error = load(job, other).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
