use std::collections::BTreeMap;

use godwit_options::pod_data::{PodData, expand};
use serde_json::{Value, json};

use super::DataSources;
use super::sources::SourceObject;
use crate::{Resources, Template};

fn spec() -> Value {
    let field = |name: &str, path: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let resource = |name: &str, selector: Value| json!({ "name": name, "valueFrom": { "resourceFieldRef": selector } });
    let env = json!([
        field("NAME", "metadata.name"), field("IP", "status.podIP"), field("APP", "metadata.labels['app']"),
        resource("MIB", json!({ "resource": "limits.memory", "divisor": "1Mi" })),
        resource("CORES", json!({ "resource": "limits.cpu", "divisor": "0" })),
        { "name": "URL", "value": "$(DB_password)@$(IP)/$(LATER)" },
        { "name": "LATER", "valueFrom": { "secretKeyRef": { "name": "keys", "key": "none", "optional": true } } },
    ]);
    let mounts = json!([
        { "name": "keys", "mountPath": "/keys/" }, { "name": "keys", "mountPath": "/etc/key", "subPath": "db/key" },
        { "name": "account", "mountPath": "/account" },
    ]);
    let container = json!({
        "name": "main", "image": "web:1", "args": ["--id=$(NAME)"], "resources": { "limits": { "memory": "64Mi" } },
        "envFrom": [{ "prefix": "DB_", "secretRef": { "name": "keys" } }], "env": env, "volumeMounts": mounts,
    });
    let labels = json!({ "items": [{ "path": "labels", "fieldRef": { "fieldPath": "metadata.labels" } }] });
    let volumes = json!([
        { "name": "keys", "secret": { "secretName": "keys", "defaultMode": 0o400, "items": [{ "key": "password", "path": "db/key" }] } },
        { "name": "account", "projected": { "sources": [{ "serviceAccountToken": { "path": "token" } }, { "downwardAPI": labels }] } },
    ]);
    json!({ "containers": [container], "volumes": volumes, "serviceAccountName": "web", "securityContext": { "fsGroup": 7 } })
}

fn template() -> Template {
    Template::parse(&json!({ "spec": spec() }).to_string()).unwrap()
}

fn resolve(secret: &str, key: &str, value: &[u8]) -> Result<PodData, String> {
    let object = SourceObject { data: [(key.to_owned(), value.to_vec())].into(), ..SourceObject::default() };
    let sources = DataSources {
        metadata: serde_json::from_value(json!({ "name": "web-0", "labels": { "app": "web" } })).unwrap(),
        spec: serde_json::from_value(spec()).unwrap(),
        objects: [((true, secret.to_owned()), object)].into(),
        allocatable: serde_json::from_value(json!({ "cpu": "3500m" })).unwrap(),
        ..DataSources::default()
    };
    sources.resolve(&template(), &Resources::default())
}

#[test]
fn variables_and_files_are_the_stand_ins() {
    let data = resolve("keys", "password", b"a$$b").unwrap();
    let variables = data.environment([10, 77, 0, 5].into(), [192, 0, 2, 1].into()).unwrap();
    let expected = json!({
        "NAME": "web-0", "IP": "10.77.0.5", "APP": "web", "MIB": "64", "CORES": "4", "DB_password": "a$$b",
        "URL": "a$$b@10.77.0.5/$(LATER)",
    });
    assert_eq!(json!(variables), expected);
    assert_eq!(template().arguments(&variables).unwrap(), ["--id=web-0"]);
    let key = json!({ "content": "YSQkYg==", "mode": 0o440 });
    let account =
        json!({ "token": { "content": "", "mode": 0o644 }, "labels": { "content": "YXBwPSJ3ZWIi", "mode": 0o644 } });
    let expected = json!({ "/keys": { "directory": { "db/key": key } }, "/etc/key": { "file": key }, "/account": { "directory": account } });
    assert_eq!((json!(data.mounts), data.group), (expected, 7));
    assert!(!format!("{data:?}").contains("a$$b"));
}

#[test]
fn a_missing_or_unusable_value_is_named() {
    assert!(resolve("other", "password", b"").unwrap_err().contains("the Secret keys does not exist"));
    assert!(resolve("keys", "other", b"").unwrap_err().contains("lacks the key password"));
    assert!(resolve("keys", "password", b"\xff").unwrap_err().contains("not UTF-8"));
    assert!(resolve("keys", "password", b"\0").unwrap_err().contains("DB_password has a NUL"));
}

#[test]
fn a_worker_pod_names_nothing_of_its_cluster_but_its_account_at_home() {
    let mut worker = template();
    assert_eq!(worker.sensitive(), ["secret", "serviceAccount"]);
    worker.remove_data();
    assert!(worker.sensitive().is_empty() && worker.mount_points().is_empty());
    worker.restore_account(&template());
    assert_eq!(worker.sensitive(), ["serviceAccount"]);
    assert_eq!(worker.mount_points(), ["/account"]);
}

#[test]
fn only_a_value_that_the_pod_has_counts_as_changed() {
    let mut spec = spec();
    spec["containers"][0]["envFrom"] = json!([]);
    let members = [Template::parse(&json!({ "spec": spec }).to_string()).unwrap()];
    let sources = |salt: &str, password: &str, unused: &str, app: &str| {
        let data = [("password".to_owned(), Vec::from(password)), ("unused".to_owned(), Vec::from(unused))].into();
        let secret = SourceObject { data, salt: salt.to_owned(), ..SourceObject::default() };
        DataSources {
            metadata: serde_json::from_value(json!({ "labels": { "app": app } })).unwrap(),
            objects: [((true, "keys".to_owned()), secret)].into(),
            ..DataSources::default()
        }
    };
    let recorded = sources("uid", "old", "a", "web").digests(&members);
    let changed = |now: DataSources| now.changed_since(&recorded, &members).join(",");
    assert_eq!(changed(sources("uid", "old", "b", "web")), "");
    assert_eq!(changed(sources("uid", "new", "a", "web")), "the Secret keys");
    assert_eq!(changed(sources("uid", "old", "a", "db")), "its metadata.labels");
    assert_ne!(sources("guess", "old", "a", "web").digests(&members), recorded);
}

#[test]
fn only_known_names_are_expanded() {
    let variables = BTreeMap::from([("A".to_owned(), "$(A)1".to_owned())]);
    for (text, expected) in [
        ("é$(A)$(A)", "é$(A)1$(A)1"),
        ("$$(A) $$$(A)", "$(A) $$(A)1"),
        ("$(echo $$) $A $é $() $", "$(echo $$) $A $é $() $"),
        ("$(A $$", "$(A $"),
    ] {
        assert_eq!(expand(text, &variables).unwrap(), expected);
    }
}

#[test]
fn data_from_another_site_is_confined_and_bounded() {
    let file = |at: &str, path: &str, mode: u32| json!({ "mounts": { at: { "directory": { path: { "content": "", "mode": mode } } } } });
    let doubling = vec![json!(["A", { "pattern": "$(A)$(A)" }]); 64];
    for (data, expected) in [
        (file("/a", "../b", 0o644), "outside of it"),
        (file("/a", "/b", 0o644), "outside of it"),
        (file("/a", "b", 0o4755), "permission bits"),
        (file("/a/../proc", "b", 0o644), "absolute mountPath"),
        (file("/dev/volumes.json", "b", 0o644), "absolute mountPath"),
        (json!({ "env": doubling }), "expands to more than"),
        (json!({ "env": [["A=B", "pod_address"]] }), "no name of a variable"),
    ] {
        let refusal = serde_json::from_value::<PodData>(data).unwrap().check().unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
}
