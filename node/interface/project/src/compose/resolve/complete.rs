//! Completes a merged service: its defaults, its implied dependencies, and the variables and labels from its files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::loader::FileSet;
use super::{entries_at, items, set_default, short_syntax, text};
use crate::compose::budget::ENVIRONMENT_MAX;
use crate::compose::keys::{Findings, Keys};
use crate::compose::variables::{Definitions, Variables, read_env_file};
use crate::terminal::input::read_edited;

/// Fills in the values that depend on the directory and the variables, of which an included project has its own.
pub fn from_files(service: &mut Value, files: &FileSet, findings: &Findings) -> Result<(), String> {
    let inherit = |parent: &mut Value, key: &str| {
        entries_at(parent, key).filter(|(_, value)| value.is_null()).try_for_each(|(name, value)| {
            *value = json!(files.variables.0.get(name));
            findings.budget.spend(text(value).len())
        })
    };
    if let Some(build) = service.get_mut("build") {
        set_default(build, "context", &files.directory.to_string_lossy());
        inherit(build, "args")?;
    }
    inherit(service, "environment")
}

/// Completes a service that is in an active profile. An error begins with the key.
pub fn active(name: &str, service: &mut Value, variables: &Variables, findings: &Findings) -> Result<(), String> {
    if !service.is_object() {
        return Ok(());
    }
    for (files, key) in [("env_file", "environment"), ("label_file", "labels")] {
        let own = entries_at(service, key).filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
        let (own, mut defined): (Definitions, _) = (own.collect(), BTreeMap::new());
        for file in items(service[files].take()) {
            let file = Keys::new(format!("services.{name}.{files}"), file, findings);
            read_definitions(file, &[&variables.0, &own], &mut defined)
                .map_err(|reason| format!("{files}: {reason}"))?;
        }
        add_missing(&mut service[key], defined.into_iter().map(|(name, value)| (name, value.into())));
    }
    entries_at(service, "labels").filter(|(_, value)| value.is_null()).for_each(|(_, value)| *value = "".into());
    if entries_at(service, "environment").count() > ENVIRONMENT_MAX {
        service["environment"].take();
        return Err(format!("environment: the limit is {ENVIRONMENT_MAX} variables"));
    }
    for key in ["command", "entrypoint"] {
        let Some(line) = service[key].as_str() else { continue };
        let (words, operator) = short_syntax::words(line).map_err(|reason| format!("{key}: {reason}"))?;
        if let Some(operator) = operator {
            findings.note(format!("services.{name}.{key}: it ends before `{operator}`, as in Compose; use `sh -c`"));
        }
        service[key] = words.into();
    }
    if service["build"]["dockerfile_inline"].is_null() {
        set_default(&mut service["build"], "dockerfile", "Dockerfile");
    }
    add_dependencies(service);
    service.as_object_mut().into_iter().for_each(|keys| keys.retain(|_, value| !value.is_null()));
    Ok(())
}

fn read_definitions(mut file: Keys<'_>, known: &[&Definitions], defined: &mut Definitions) -> Result<(), String> {
    file.findings.allow_path("write its values into the service").inspect_err(|_| drop(file.take("path")))?;
    let path = PathBuf::from(file.text("path").ok_or("`path` is missing")?);
    let is_raw = file.parse("format", |format| (format == "raw").then_some(()).ok_or("expected raw")).is_some();
    if file.flag("required") == Some(false) && !path.exists() {
        return Ok(());
    }
    let content = read_edited(&path).map_err(|error| godwit_options::error::chain(&error))?;
    if !is_raw {
        return read_env_file(&content, known, defined, file.findings)
            .map_err(|reason| format!("{}, {reason}", path.display()));
    }
    file.findings.budget.spend(content.len())?;
    for line in content.lines().map(str::trim_start).filter(|line| !line.starts_with('#')) {
        let inherited = || known.iter().find_map(|known| Some((line, known.get(line)?.as_str())));
        if let Some((name, value)) = line.split_once('=').or_else(inherited) {
            file.findings.budget.spend(value.len())?;
            defined.insert(name.to_owned(), value.to_owned());
        }
    }
    Ok(())
}

fn add_missing(mapping: &mut Value, entries: impl IntoIterator<Item = (String, Value)>) {
    for (key, value) in entries {
        if mapping.is_null() || mapping.is_object() && mapping.get(&key).is_none() {
            mapping[key] = value;
        }
    }
}

/// A service depends on those that it links to, and on those whose namespaces or volumes it uses.
fn add_dependencies(service: &mut Value) {
    let listed = |key: &str| service[key].as_array().into_iter().flatten().map(text);
    let namespaces =
        ["network_mode", "ipc", "pid", "uts", "cgroup"].map(|key| text(&service[key]).strip_prefix("service:"));
    let restarting =
        listed("links").chain(namespaces.into_iter().flatten()).map(|used| (used, json!({ "restart": "true" })));
    let volumes = listed("volumes_from").filter(|used| !used.starts_with("container:")).map(|used| (used, json!({})));
    let name = |used: &str| used.split(':').next().unwrap_or_default().to_owned();
    let implied: Vec<_> = restarting.chain(volumes).map(|(used, dependency)| (name(used), dependency)).collect();
    add_missing(&mut service["depends_on"], implied);
    for (_, dependency) in entries_at(service, "depends_on") {
        set_default(dependency, "condition", "service_started");
        set_default(dependency, "required", "true");
    }
}
