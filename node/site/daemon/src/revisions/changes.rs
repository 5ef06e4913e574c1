//! Names the fields in which two revisions differ, and decides whether that needs a restart, a recreation or a new container.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::error::{ApiProblem, Code, Kind};
use godwit_api::revision::variable_name;
use godwit_api::view::Deploy;
use godwit_daemon_core::spec::LIVE_FIELDS;
use godwit_ledger::state::State;
use godwit_options::{OnDrain, PORT_HOME};
use godwit_protocol::bounded::Text;
use godwit_protocol::{Address, ContainerId};
use serde_json::Value;

/// The prefix of the labels that `godwit apply` sets.
const COMPOSE_LABELS: &str = "godwit.compose.";

/// The label that counts the restarts of a fleet, each of which is a revision.
pub(crate) const RESTARTS: &str = "godwit.fleet.restarts";

/// The label that counts the recreations that were asked of a fleet.
pub(crate) const RECREATIONS: &str = "godwit.fleet.recreations";

/// The difference between two revisions.
pub(crate) struct Changes {
    pub fields: Vec<String>,
    pub restarts: bool,
    /// Whether the restart begins with an empty writable layer, as after a change for which Docker creates a new container.
    pub recreates: bool,
}

impl Changes {
    pub fn between(old: &Deploy, new: &Deploy, has_new_image: bool) -> Self {
        let mut fields = differing(old, new);
        fields.extend(has_new_image.then(|| "image".to_owned()));
        let needs_process = |fields: &BTreeSet<String>| fields.iter().any(|name| !LIVE_FIELDS.contains(&name.as_str()));
        let restarts = has_new_image || needs_process(&fields);
        let recreates = has_new_image || needs_process(&differing(&as_docker_has_it(old), &as_docker_has_it(new)));
        if fields.len() > 1 {
            fields.remove("compose");
        }
        Self { fields: fields.into_iter().collect(), restarts, recreates }
    }

    /// The names for the ledger, which learns no variable's.
    pub fn public(&self) -> Vec<Text<32>> {
        let mut names: Vec<&str> =
            self.fields.iter().map(|name| if name.starts_with("env.") { "env" } else { name }).collect();
        names.dedup();
        names.into_iter().map(Text::clipped).collect()
    }
}

fn differing(old: &Deploy, new: &Deploy) -> BTreeSet<String> {
    let (before, after) = (fields_of(old), fields_of(new));
    before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name)).cloned().collect()
}

/// A deployment without what Docker's container would not hold: the bound files themselves, and Godwit's own settings.
fn as_docker_has_it(deploy: &Deploy) -> Deploy {
    let mut rest = deploy.clone();
    for file in &mut rest.options.files {
        (file.content, file.mode, file.uid, file.gid) = Default::default();
    }
    for directory in &mut rest.options.host.directories {
        directory.content.clear();
    }
    rest.options.host.baseline = None;
    rest.options.labels.retain(|key, _| !key.starts_with("godwit.") || key == RECREATIONS);
    rest
}

/// The values of a deployment whose command and environment are in their multiline fields.
fn fields_of(deploy: &Deploy) -> BTreeMap<String, Value> {
    let mut rest = Deploy { constraints: Default::default(), ..deploy.clone() };
    let (mut options, env) = (std::mem::take(&mut rest.options), std::mem::take(&mut rest.multiline_env));
    let (compose, labels): (BTreeMap<_, _>, _) =
        options.labels.into_iter().partition(|(key, _)| key.starts_with(COMPOSE_LABELS));
    options.labels = labels;
    let apart = serde_json::json!({
        "backup": options.host.backup.take(),
        "baseline": options.host.baseline.take(),
        "compose": compose,
        "device_share": options.host.device_share.take(),
        "directories": std::mem::take(&mut options.host.directories),
        "hooks": std::mem::take(&mut options.host.hooks),
        "may_restart": std::mem::take(&mut options.host.may_restart),
        "run_timeout_ms": options.host.run_timeout_ms.take(),
        "schedule": options.host.schedule.take(),
        "sleep_after_ms": options.host.sleep_after_ms.take(),
        "on_drain": options.labels.remove(OnDrain::LABEL),
        "port_home": options.labels.remove(PORT_HOME),
        "recreate": options.labels.remove(RECREATIONS),
        "restart": options.labels.remove(RESTARTS),
        "command": std::mem::take(&mut rest.multiline_command),
        "entry_sites": std::mem::take(&mut options.network.entry_sites),
        "networks": std::mem::take(&mut options.network.networks),
        "ports": rest.ports.iter().map(|port| (port.key(), port.container)).collect::<BTreeSet<_>>(),
    });
    let mut fields = BTreeMap::new();
    for (prefix, object) in [("", serde_json::json!(rest)), ("options.", serde_json::json!(options)), ("", apart)] {
        let entries = object.as_object().into_iter().flatten();
        fields.extend(entries.map(|(name, value)| (format!("{prefix}{name}"), value.clone())));
    }
    fields.extend(env.into_iter().map(|variable| (format!("env.{}", variable_name(&variable)), variable.into())));
    fields
}

/// Refuses the changes that need a new container.
pub(crate) fn check_fixed(
    state: &State,
    container: &ContainerId,
    old: &Deploy,
    new: &Deploy,
) -> Result<(), ApiProblem> {
    let (before, after) = (&old.options, &new.options);
    let is_other = |it: Address| state.founding().admits(it) && state.container_at(&it) != Some(*container);
    let asked = after.network.address.filter(|it| Some(*it) != before.network.address);
    let fixed = [
        ("kind", old.kind != new.kind),
        ("kind, to or from a job with a schedule", before.host.schedule.is_some() != after.host.schedule.is_some()),
        ("GPUs", old.gpu != new.gpu),
        ("tenant", old.tenant != new.tenant),
        ("project", old.project != new.project),
        ("group", before.group != after.group),
        ("Pod", before.pod != after.pod || before.pod_member != after.pod_member),
        ("network", old.shared_network != new.shared_network || before.has_mesh_network() != after.has_mesh_network()),
        ("LAN address", before.network.lan_address != after.network.lan_address),
        ("address", asked.map(Address).is_some_and(is_other)),
    ];
    match fixed.into_iter().find(|(_, differs)| *differs) {
        Some((field, _)) => {
            Err(ApiProblem::new(Kind::Conflict, format!("an update cannot change a container's {field}"))
                .code(Code::NeedsNewContainer)
                .remedy("remove it and deploy it again; its named volumes stay at its site"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::{Bytes, MilliCpu, Millis};

    use super::*;

    fn changes(has_new_image: bool, change: fn(&mut Deploy)) -> Changes {
        let mut old = Deploy::new(Text::clipped("app:1"), MilliCpu(0), Bytes(0), Millis(100));
        old.multiline_env = vec!["A=1".into(), "B=2".into()];
        let mut new = old.clone();
        change(&mut new);
        Changes::between(&old, &new, has_new_image)
    }

    #[test]
    fn limits_and_bookkeeping_change_without_a_restart() {
        let check = |changes: Changes, fields: &str, restarts| {
            assert_eq!((changes.fields.join(" ").as_str(), changes.restarts), (fields, restarts));
        };
        check(changes(false, |new| new.multiline_env.reverse()), "", false);
        check(changes(true, |_| ()), "image", true);
        check(changes(false, |new| new.image = Text::clipped("app:stable")), "image", false);
        check(changes(false, |new| new.memory_bytes = Bytes(1 << 30)), "memory_bytes", false);
        check(
            changes(false, |new| new.options.labels = [("godwit.compose.digest".into(), "0".into())].into()),
            "compose",
            false,
        );
        check(
            changes(false, |new| new.options.labels = [("team".into(), "edge".into())].into()),
            "options.labels",
            true,
        );
        check(changes(false, |new| new.options.network.entry_sites.push("all".into())), "entry_sites", false);
        check(
            changes(false, |new| new.options.labels = [(PORT_HOME.into(), "faro".into())].into()),
            "port_home",
            false,
        );
        check(changes(false, |new| new.multiline_command.push("run".into())), "command", true);
    }

    #[test]
    fn a_restart_keeps_the_layer_wherever_docker_would() {
        let with = |options: Value| Deploy {
            options: serde_json::from_value(options).unwrap(),
            ..Deploy::new(Text::clipped("app:1"), MilliCpu(0), Bytes(0), Millis(100))
        };
        let file = |path: &str, content: &str| serde_json::json!({ "files": [{ "path": path, "content": content, "mode": 292, "uid": 0, "gid": 0 }] });
        let (plain, label) = (serde_json::json!({}), |key: &str| serde_json::json!({ "labels": { key: "1" } }));
        for (old, new, recreates) in [
            (file("/a", "YQ=="), file("/a", "Yg=="), false),
            (file("/a", "YQ=="), file("/b", "YQ=="), true),
            (plain.clone(), label(RESTARTS), false),
            (plain.clone(), label(RECREATIONS), true),
            (plain, label("team"), true),
        ] {
            let changes = Changes::between(&with(old), &with(new), false);
            assert_eq!((changes.restarts, changes.recreates), (true, recreates), "{:?}", changes.fields);
        }
        assert!(changes(true, |_| ()).recreates && changes(false, |new| new.multiline_env.clear()).recreates);
    }

    #[test]
    fn the_ledger_learns_no_variables_name() {
        let changes = changes(false, |new| new.multiline_env = vec!["A=1".into(), "TOKEN=x".into()]);
        assert_eq!(changes.fields, ["env.B", "env.TOKEN"]);
        assert_eq!(changes.public(), [Text::clipped("env")]);
    }
}
