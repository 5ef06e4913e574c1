//! Resolves a project's files into one tree, as `docker compose config` does. `tests/local/compose/` compares the two.
//!
//! Invariant: knows Compose's meaning, and nothing of the mesh. In the result every value has its long form, every scalar is a
//! text, and every path of this machine is absolute.

mod complete;
mod discovery;
mod document;
mod loader;
mod long_form;
mod merge;
mod short_syntax;
mod yaml;

use std::path::{Component, Path, PathBuf};

pub use discovery::FILE_NAMES;
use loader::{FileSet, Loader};
use serde_json::{Map, Value, json};
pub use yaml::print as to_yaml;

use super::ProjectArgs;
use super::keys::{Findings, boolean};
use crate::terminal::error::CliError;

type Mapping = Map<String, Value>;

/// A project with its files merged.
pub(super) struct ResolvedProject {
    pub name: String,
    pub files: FileSet,
    /// It has only the services of the active profiles.
    pub tree: Value,
    /// The other services.
    pub inactive: Vec<(String, Value)>,
}

/// None if there is no Compose file. The errors that leave a tree go to the findings.
pub(super) fn resolve(
    args: &ProjectArgs,
    profiles: &[String],
    findings: &Findings,
) -> Result<Option<ResolvedProject>, CliError> {
    let Some(mut files) = discovery::files(args, findings)? else { return Ok(None) };
    let mut loader = Loader::new(findings);
    if let Some(file) = &args.submitted {
        loader.add(&files.paths[0], &crate::terminal::input::unix_text(&file.compose))?;
    }
    let given = args.project_name.as_deref().or(files.variables.get("COMPOSE_PROJECT_NAME"));
    let in_file = if given.is_none() { loader.name(&files)? } else { None };
    let name = discovery::project_name(given, in_file, &files.directory).map_err(malformed(&files.paths[0]))?;
    files.variables.0.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());

    let mut project = ResolvedProject { tree: loader.load(&files)?, name, files, inactive: Vec::new() };
    project.complete_top_level(findings);
    project.select(profiles);
    for (name, service) in entries_at(&mut project.tree, "services") {
        if let Err(reason) = complete::active(name, service, &project.files.variables, findings) {
            findings.error(&format!("services.{name}"), &reason);
        }
        findings.budget.spend(0).map_err(malformed(&project.files.paths[0]))?;
    }
    project.check_dependencies(findings);
    Ok(Some(project))
}

impl ResolvedProject {
    fn complete_top_level(&mut self, findings: &Findings) {
        self.tree["name"] = self.name.as_str().into();
        if let Value::Object(top) = &mut self.tree {
            top.retain(|key, value| {
                !value.is_null() && key != "version" && (!key.starts_with("x-") || key == "x-godwit")
            });
        }
        if entries_at(&mut self.tree, "services").next().is_none() {
            findings.error("services", "there are none");
        }
        for section in ["volumes", "networks", "configs", "secrets"] {
            for (key, resource) in entries_at(&mut self.tree, section) {
                if resource.is_null() {
                    *resource = json!({});
                }
                let is_external = boolean(text(&resource["external"])) == Ok(true);
                set_default(resource, "name", &if is_external { key.clone() } else { format!("{}_{key}", self.name) });
            }
        }
    }

    /// Removes the services of other profiles.
    fn select(&mut self, given: &[String]) {
        let profiles =
            if given.is_empty() { self.files.variables.list("COMPOSE_PROFILES", ",") } else { given.to_vec() };
        let is_on = |profile: &Value| profiles.iter().any(|active| [text(profile), "*"].contains(&active.trim()));
        let Some(Value::Object(services)) = self.tree.get_mut("services") else { return };
        services.retain(|name, service| {
            let is_active = service["profiles"].as_array().is_none_or(|its| its.is_empty() || its.iter().any(is_on));
            if !is_active {
                self.inactive.push((name.clone(), service.take()));
            }
            is_active
        });
    }

    fn check_dependencies(&self, findings: &Findings) {
        let Value::Object(services) = &self.tree["services"] else { return };
        for (name, service) in services {
            for (other, dependency) in service["depends_on"].as_object().into_iter().flatten() {
                if !services.contains_key(other) && boolean(text(&dependency["required"])) != Ok(false) {
                    let reason = format!("`{other}` is no service, or not in an active profile");
                    findings.error(&format!("services.{name}.depends_on"), &reason);
                }
            }
        }
    }
}

/// Doubles each `$` in the values, so that the tree means the same when it is read again.
pub fn escape(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace('$', "$$"),
        Value::Array(items) => items.iter_mut().for_each(escape),
        Value::Object(entries) => entries.values_mut().for_each(escape),
        _ => {}
    }
}

fn malformed(path: &Path) -> impl FnOnce(String) -> CliError {
    move |reason| CliError::Input {
        what: path.display().to_string(),
        reason: reason.replace(char::is_control, "?"),
        remedy: "correct the file; nothing was changed".to_owned(),
    }
}

/// A path with `~`, `.` and `..` resolved, but not its links.
fn absolute(path: &str, directory: &Path) -> PathBuf {
    let at_home =
        path.strip_prefix('~').and_then(|rest| Some(std::env::home_dir()?.join(rest.trim_start_matches('/'))));
    let mut clean = PathBuf::new();
    for component in at_home.unwrap_or_else(|| directory.join(path)).components() {
        match component {
            Component::ParentDir => drop(clean.pop()),
            other => clean.push(other),
        }
    }
    clean
}

/// The text of a scalar; empty for any other value.
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The items of a list, or one value alone.
fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        one => vec![one],
    }
}

/// The entries of the mapping at a key, if there is one.
fn entries_at<'a>(parent: &'a mut Value, key: &str) -> impl Iterator<Item = (&'a String, &'a mut Value)> + use<'a> {
    parent.get_mut(key).and_then(Value::as_object_mut).into_iter().flatten()
}

fn set_default(mapping: &mut Value, key: &str, value: &str) {
    if mapping.is_object() && mapping[key].is_null() {
        mapping[key] = value.into();
    }
}
