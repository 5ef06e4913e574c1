//! Tests of the defaults, of precedence, and that errors name the key and its source.

use super::*;

fn set(key: &str, value: &str) -> Setting {
    Setting { flag: format!("--set {key}"), key: key.to_owned(), value: value.to_owned() }
}

fn load(text: &str, variables: &[(&str, &str)], flags: &[Setting]) -> Result<Config, BadConfig> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("godwit.toml");
    // No default route is needed to run these tests.
    let text = if text.contains("address") { text.to_owned() } else { format!("address = '192.0.2.9'\n{text}") };
    std::fs::write(&path, text).unwrap();
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Config::load(Some(&path), variables, flags)
}

#[test]
fn the_example_file_says_the_defaults() {
    let commented = example(&[]);
    let active: String = commented
        .lines()
        .map(|line| match line.strip_prefix("# ") {
            Some(rest) if KEYS.iter().any(|key| rest.starts_with(&format!("{} = ", key.name))) => format!("{rest}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    let active = active.replace("\naddress = \"auto\"\n", "\naddress = \"192.0.2.9\"\n");
    let config = load(&active, &[], &[]).unwrap();
    // These two record that a setting was given, and not its value.
    let Config { former_grants, is_guest_disk_chosen, .. } = config;
    let unset = Config { former_grants, is_guest_disk_chosen, ..load("", &[], &[]).unwrap() };
    assert_eq!(format!("{config:?}"), format!("{unset:?}"));
    for key in KEYS {
        assert!(active.contains(&format!("\n{} = ", key.name)), "{} is missing in the example", key.name);
    }
}

#[test]
fn a_removed_value_is_ignored_with_a_warning_wherever_it_is_given() {
    let file = "other_operators = 'all'\nstrict_compose = false\nprefix_guest_labels = true";
    let config = load(file, &[("GODWIT_DEFAULT_LIMITS", "fixed")], &[set("verify_checkpoints", "none")]).unwrap();
    let named = ["other_operators", "strict_compose", "GODWIT_DEFAULT_LIMITS", "--set verify_checkpoints"];
    assert_eq!(config.warnings.len(), named.len(), "{:?}", config.warnings);
    assert!(named.iter().all(|key| config.warnings.iter().any(|one| one.contains(key))), "{:?}", config.warnings);
    let unset = load("", &[], &[]).unwrap();
    assert_eq!(format!("{:?}", Config { warnings: Vec::new(), ..config }), format!("{unset:?}"));
}

#[test]
fn by_default_no_name_enters_the_ledger_no_guest_reads_a_cluster_and_no_volume_expires() {
    let config = load("engine = 'kubernetes'", &[], &[]).unwrap();
    assert!(config.api.hashes_names && config.keep_client_volumes.is_none());
    assert!(matches!(config.engine, EngineKind::Kubernetes(settings) if settings.guest_fields.is_empty()));
    assert_eq!(load("keep_client_volumes_days = 1", &[], &[]).unwrap().keep_client_volumes, Some(Millis(86_400_000)));
}

#[test]
fn the_defaults_are_the_documented_ones() {
    let config = load("", &[], &[]).unwrap();
    assert_eq!(config.data_dir, Path::new("/var/lib/godwit"));
    assert_eq!(config.api.socket, Path::new("/run/godwit/api.sock"));
    assert_eq!(config.engine, EngineKind::Docker("/var/run/docker.sock".into()));
    assert!(config.revive && !load("revive = false", &[], &[]).unwrap().revive);
    assert_eq!(config.net.listen.len(), 4);
    assert_eq!(config.limits, Limits { cpu: PerMille(800), memory: PerMille(800), ..Limits::default() });
    assert_eq!(config.patience, Timeouts::default());
    assert_eq!(config.offer_window, godwit_protocol::record::offer::DEFAULT_WINDOW);
    assert_eq!(config.warm, WarmLimits::default());
    assert!(config.retain.is_some() && config.validators_retain_all);
    assert_eq!(load("retain = 5000", &[("GODWIT_RETAIN", "6000")], &[]).unwrap().retain, Some(6000));
    assert!(config.api.loopback.is_none() && config.net.mdns && config.net.peers.is_empty());
    assert_eq!(config.net.reach, ReachSettings::default());
    assert_eq!(load("reachable = 'false'", &[], &[]).unwrap().net.reach.reachable, Some(false));
}

#[test]
fn a_text_may_spell_a_list_as_the_file_does() {
    let config = load("cells = '[\"a1\", \"b2\"]'\npeers = \"['/ip4/192.0.2.7/tcp/1']\"", &[], &[]).unwrap();
    assert_eq!((config.access.coverage.cells[1].as_str(), config.net.peers.len()), ("b2", 1));
}

#[test]
fn vehicles_connect_at_the_port_after_the_sites_own() {
    let access = |file: &str| load(file, &[], &[]).unwrap().access;
    let usual = access("position = '44.4949, -11.3426'\ncells = ['AA:bb']");
    assert_eq!(usual.listen, "0.0.0.0:4102".parse().ok());
    assert_eq!(usual.coverage.access[0].as_str(), "192.0.2.9:4102");
    assert_eq!(usual.coverage.position.map(|at| (at.lat_e7, at.lon_e7)), Some((444_949_000, -113_426_000)));
    assert_eq!(usual.coverage.cells[0].as_str(), "aa:bb");
    let local = access("listen = ['/ip4/127.0.0.1/tcp/9', '/ip4/127.0.0.1/udp/5000/quic-v1']");
    assert_eq!(local.listen, "127.0.0.1:5001".parse().ok());
    assert!(access("access_listen = 'off'").coverage.access.is_empty());
}

#[test]
fn flags_win_over_variables_and_variables_over_the_file() {
    let file = "gossip_ms = 1000\ndwell_ms = 1\nlog = 'warn'";
    let config =
        load(file, &[("GODWIT_GOSSIP_MS", "2000"), ("GODWIT_LOG", "debug")], &[set("gossip_ms", "3000")]).unwrap();
    assert_eq!(config.net.gossip, Duration::from_millis(3000));
    assert_eq!(config.limits.dwell, Millis(1));
    assert_eq!(config.log.filter, "debug");
}

#[test]
fn a_list_is_given_with_commas_where_there_is_no_toml() {
    let config = load("", &[("GODWIT_PEERS", "/ip4/192.0.2.7/tcp/1, /dns4/b.example/udp/2/quic-v1")], &[]).unwrap();
    assert_eq!(config.net.peers.len(), 2);
}

#[test]
fn an_unknown_variable_warns_and_suggests() {
    let config = load("", &[("GODWIT_GOSIP_MS", "1"), ("GODWIT_API", "x"), ("PATH", "/bin")], &[]).unwrap();
    assert_eq!(config.warnings, ["variable GODWIT_GOSIP_MS is not a setting, did you mean GODWIT_GOSSIP_MS?"]);
}

#[test]
fn every_bad_value_is_refused_by_the_name_of_its_key() {
    let cases = [
        ("data_dir", "'relative/path'"),
        ("data_dir", "7"),
        ("run_dir", "'/a/folder/whose/path/is/too/long/for/sockets'"),
        ("genesis", "''"),
        ("key", "'site.key'"),
        ("listen", "[]"),
        ("listen", "['0.0.0.0:4101']"),
        ("listen", "['/ip4/0.0.0.0/udp/4101']"),
        ("listen", "['/ip4/0.0.0.0/tcp/4101/ws']"),
        ("listen", "[4101]"),
        ("peers", "['/memory/1']"),
        ("peers", "7"),
        ("mdns", "'perhaps'"),
        ("reachable", "'perhaps'"),
        ("relay_mbit", "-1"),
        ("address", "'0.0.0.0'"),
        ("address", "'::'"),
        ("address", "'fe80::1'"),
        ("address", "'224.0.0.1'"),
        ("network", "'0123456789012345678901234567890123456789012345678901234567890123456789'"),
        ("network", "\"a\\u0007b\""),
        ("access_listen", "'4102'"),
        ("access_listen", "'0.0.0.0:0'"),
        ("position", "'91,0'"),
        ("position", "'NaN,0'"),
        ("position", "44.5"),
        ("cells", "['']"),
        ("cells", "[7]"),
        ("gossip_ms", "0"),
        ("gossip_ms", "60000"),
        ("gossip_ms", "1.5"),
        ("gossip_ms", "'soon'"),
        ("cpu_threshold", "0"),
        ("cpu_threshold", "1001"),
        ("memory_threshold", "-1"),
        ("hysteresis", "800"),
        ("dwell_ms", "-1"),
        ("offer_window_ms", "60001"),
        ("client_threshold_dbm", "5"),
        ("client_margin_db", "61"),
        ("mobility", "'on'"),
        ("overload_ms", "true"),
        ("retry_ms", "'later'"),
        ("prepare_timeout_ms", "0"),
        ("ready_fresh_ms", "0"),
        ("slowest_link_mbit", "0"),
        ("again_ms", "0"),
        ("deadline_scale", "0"),
        ("deadline_scale", "101"),
        ("force_moves", "3"),
        ("early_handoffs", "3"),
        ("ready_sleepers", "-1"),
        ("one_way_moves", "3"),
        ("return_after_drain", "3"),
        ("baseline", "3"),
        ("criu", "'bin/criu'"),
        ("ready_timeout_ms", "0"),
        ("yield_timeout_ms", "0"),
        ("receipt_timeout_ms", "0"),
        ("warm_budget", "1001"),
        ("warm_budget", "'1g'"),
        ("warm_ttl_ms", "0"),
        ("operators", "['porto']"),
        ("labels", "['north']"),
        ("default_operators", "3"),
        ("default_sites", "3"),
        ("default_require", "['north']"),
        ("guest_disk_mb", "-1"),
        ("ledger_reserve_mb", "-1"),
        ("image_limit_mb", "-1"),
        ("image_min_free_mb", "-1"),
        ("backup_check_s", "-1"),
        ("backup_check_mb", "0"),
        ("upload_limit_mb", "-1"),
        ("retain", "0"),
        ("retain", "63"),
        ("ledger_limit_mb", "-1"),
        ("expect_archive", "2"),
        ("retain", "'some'"),
        ("docker", "'tcp://192.0.2.1:2375'"),
        ("engine", "'podman'"),
        ("revive", "'perhaps'"),
        ("revive_alone", "'perhaps'"),
        ("vote", "'perhaps'"),
        ("kubeconfig", "'kubeconfig'"),
        ("kubernetes_node", "'Node 1'"),
        ("containerd", "'containerd.sock'"),
        ("guest_namespaces", "['a/b']"),
        ("guest_pod_fields", "['hostPath']"),
        ("verify_checkpoints", "'some'"),
        ("restore_from", "['porto']"),
        ("guest_capabilities", "['FLY']"),
        ("guest_privileges", "['fly']"),
        ("guest_cpu_m", "0"),
        ("guest_memory_mb", "5"),
        ("guest_pids_limit", "-1"),
        ("guest_service_images", "['*/app']"),
        ("shared_images", "['*/app']"),
        ("deployer_capabilities", "['FLY']"),
        ("deployer_privileges", "['fly']"),
        ("ulimit_ceilings", "['memlock=-1']"),
        ("admins_from", "['porto']"),
        ("api_socket", "'api.sock'"),
        ("api_tls_cert", "'/etc/godwit/cert.pem'"), // without its key
        ("deployer_devices", "['gpu']"),
        ("guest_devices", "['nvidia.com/gpu=0']"),
        ("class", "'fog'"),
        ("gpu_threshold", "0"),
        ("gpu_memory_threshold", "1001"),
        ("milliwatts_per_core", "-1"),
        ("sleep_hook", "'systemctl suspend'"),
        ("wake_hook", "true"),
        ("wake_peer_hook", "'wakeonlan'"),
        ("api_tls_key", "'/etc/godwit/key.pem'"), // without its certificate
        ("registration", "'open'"),
        ("ledger_names", "'none'"),
        ("oidc_client_secret_file", "'secret'"),
        ("oidc_device_client_id", "true"),
        ("oidc_device_secret_file", "'/etc/godwit/secret'"), // without its client
        ("ingress_listen", "'4181'"),
        ("dns_listen", "['0.0.0.0:53']"),
        ("routed_networks", "['192.168.1.10']"),
        ("dns_routed", "'perhaps'"),
        ("entry_ports", "['90-80']"),
        ("guest_entry_ports", "['0']"),
        ("lan_addresses", "['192.168.1.50/24']"),
        ("guest_lan_addresses", "['all']"),
        ("api_listen", "'127.0.0.1'"),
        ("api_token_file", "'token'"),
        ("log", "'a=b=c'"),
        ("log_format", "'xml'"),
        ("transfer_mbit", "100001"),
        ("link_probes", "'perhaps'"),
        ("shutdown_drain_s", "151"),
        ("sleep_on_shutdown", "'perhaps'"),
        ("keep_client_volumes_days", "-1"),
    ];
    for (key, value) in cases {
        let refused = load(&format!("{key} = {value}"), &[], &[]).expect_err(&format!("{key} = {value}"));
        let text = refused.to_string();
        assert!(matches!(&refused, BadConfig::Value { key: named, .. } if named == key), "{key} = {value}: {text}");
        assert!(text.contains("godwit.toml") && text.contains("expected"), "{text}");
        assert!(refused.remedy().starts_with(&format!("{key}: ")), "{}", refused.remedy());
    }
    for key in KEYS {
        assert!(cases.iter().any(|(named, _)| *named == key.name), "no bad value of {} is tested", key.name);
    }
}

#[test]
fn the_place_of_a_bad_value_is_named() {
    let refused = load("", &[("GODWIT_MDNS", "7")], &[]).unwrap_err().to_string();
    assert_eq!(refused, r#"variable GODWIT_MDNS: mdns = "7": expected true or false"#);
    let refused = load("", &[], &[set("mdns", "7")]).unwrap_err().to_string();
    assert!(refused.starts_with("flag --set mdns: "), "{refused}");
}

#[test]
fn an_unknown_key_is_refused_with_the_one_that_was_meant() {
    let refused = load("cpu_treshold = 5", &[], &[]).unwrap_err();
    assert!(matches!(&refused, BadConfig::Unknown { key, .. } if key == "cpu_treshold"));
    assert!(refused.remedy().contains("cpu_threshold"), "{}", refused.remedy());
    assert!(matches!(load("[section]\nx = 1", &[], &[]).unwrap_err(), BadConfig::Unknown { .. }));
    assert!(load("", &[], &[set("colour", "red")]).unwrap_err().remedy().contains("remove it"));
}

#[test]
fn a_file_that_is_absent_or_no_toml_is_named() {
    let absent = Config::load(Some(Path::new("/nonexistent/godwit.toml")), [], &[]).unwrap_err();
    assert!(absent.to_string().contains("/nonexistent/godwit.toml") && absent.remedy().contains("godwit init"));
    let broken = load("gossip_ms = = 5", &[], &[]).unwrap_err();
    assert!(matches!(broken, BadConfig::Syntax { .. }) && broken.to_string().contains("line 2"), "{broken}");
}

#[test]
fn the_apis_socket_is_found_although_no_site_could_run_with_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("godwit.toml");
    std::fs::write(&file, "gossip_ms = 0\napi_socket = '/run/b.sock'").unwrap();
    assert_eq!(Config::api_socket(Some(&file), []).unwrap(), Path::new("/run/b.sock"));
    std::fs::write(&file, "api_socket = 'b.sock'").unwrap();
    assert!(matches!(Config::api_socket(Some(&file), []).unwrap_err(), BadConfig::Value { .. }));
}

#[test]
fn one_setting_scales_the_deadlines_of_a_handoff_within_what_the_ledger_accepts() {
    let (usual, slow) = (load("", &[], &[]).unwrap(), load("deadline_scale = 10", &[], &[]).unwrap());
    let deadlines = |config: &Config| {
        let Timeouts { ready, prepare, fresh, receipt, yield_, .. } = config.patience;
        [ready, prepare, fresh, receipt, yield_, config.offer_window].map(|deadline| deadline.0)
    };
    assert_eq!(deadlines(&slow), deadlines(&usual).map(|ms| ms * 10));
    assert_eq!(load("deadline_scale = 100", &[], &[]).unwrap().offer_window, MAX_WINDOW);
}

#[test]
fn criu_is_named_by_an_absolute_path() {
    assert_eq!(load("", &[], &[]).unwrap().criu, Path::new("criu"));
    assert_eq!(load("criu = '/opt/criu'", &[], &[]).unwrap().criu, Path::new("/opt/criu"));
}
