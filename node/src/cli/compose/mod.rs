//! Reads Compose files (compose-spec.io) into deployments.
//!
//! The YAML is read as a tree, because variables must be substituted before a value has a type, and because every key has to be
//! accounted for.
//!
//! Invariant: a key is used, or named in a note because it has no effect in a mesh, or named in the error.

mod document;
mod keys;
mod mounts;
mod placement;
mod service;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::Value;

use super::error::CliError;
use super::input::read_edited;
use keys::{Findings, Keys};
use mounts::Declared;
pub use service::{Condition, Service};
use variables::Variables;

/// The files that are looked for, in this order.
const FILE_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// The arguments that name a project.
#[derive(Args, Debug, Default)]
pub struct ProjectArgs {
    /// The Compose file, or - for standard input; a further one overrides it [default: compose.yaml and its override file]
    #[arg(long = "file", short, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The project's name [default: the file's `name`, or its directory's]
    #[arg(long, short, value_name = "NAME")]
    project_name: Option<String>,
    /// The variables for ${NAME} [default: .env beside the file]
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// The project's tenant [default: the user's tenant]
    #[arg(long)]
    pub tenant: Option<String>,
}

/// A project.
#[derive(Debug, Default)]
pub struct Project {
    /// Its name.
    pub name: String,
    /// The services to run, each after those that it depends on.
    pub services: Vec<Service>,
    /// The containers of all services, also of those in other profiles, in that order.
    pub container_names: Vec<String>,
    /// Its own named volumes.
    pub volumes: Vec<String>,
    /// The keys that have no effect, and the variables that are not set.
    pub notes: Vec<String>,
}

impl Project {
    /// Whether another service waits for this one's completion.
    pub fn is_job(&self, service: &Service) -> bool {
        let job = (service.container_name(), Condition::Completed);
        self.services.iter().any(|other| other.depends_on.contains(&job))
    }
}

impl ProjectArgs {
    /// Reads the project, with the services of these profiles.
    pub fn load(&self, profiles: &[String]) -> Result<Project, CliError> {
        let (project, errors) = self.read(profiles)?;
        if errors.is_empty() {
            return Ok(project);
        }
        let what = self.paths()?.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
        let reason = errors.iter().map(|error| format!("\n  {}", error.replace(char::is_control, "?"))).collect();
        Err(CliError::Input { what, reason, remedy: "correct or remove these; nothing was changed".to_owned() })
    }

    /// The project's names, even if its services cannot be run. A project that is named needs no file.
    pub fn outline(&self) -> Result<Project, CliError> {
        match &self.project_name {
            Some(name) if self.files.is_empty() && self.paths().is_err() => {
                Ok(Project { name: name.clone(), ..Project::default() })
            }
            _ => Ok(self.read(&[])?.0),
        }
    }

    fn paths(&self) -> Result<Vec<PathBuf>, CliError> {
        if !self.files.is_empty() {
            return Ok(self.files.clone());
        }
        let found =
            FILE_NAMES.into_iter().map(Path::new).find(|path| path.exists()).ok_or_else(|| CliError::Input {
                what: "no Compose file".to_owned(),
                reason: format!("this directory has none of {}", FILE_NAMES.join(", ")),
                remedy: "name one with `-f FILE`".to_owned(),
            })?;
        let overriding = ["override.yaml", "override.yml"]
            .map(|ending| found.with_extension(ending))
            .into_iter()
            .find(|path| path.exists());
        Ok([found.to_owned()].into_iter().chain(overriding).collect())
    }

    fn read(&self, profiles: &[String]) -> Result<(Project, Vec<String>), CliError> {
        let (paths, findings) = (self.paths()?, Findings::default());
        let base = std::path::absolute(&paths[0]).map_err(CliError::file("find", &paths[0]))?;
        let base = base.parent().unwrap_or(Path::new("/"));
        let base = &base.canonicalize().unwrap_or_else(|_| base.to_owned());
        let mut variables = Variables(
            std::env::vars_os()
                .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
                .collect(),
        );
        if let Some(path) = self.env_file.clone().or_else(|| Some(base.join(".env")).filter(|path| path.is_file())) {
            let defined = variables.read_env_file(&read_edited(&path)?, &findings).map_err(malformed(&path))?;
            variables.0 = defined.into_iter().chain(variables.0).collect();
        }
        let mut root = Value::Null;
        for path in &paths {
            let tree = document::parse(&read_edited(path)?, &variables, &findings).map_err(malformed(path))?;
            root = document::merge(root, tree);
        }

        let mut top = Keys::new(String::new(), root, &findings);
        let named = self.project_name.clone().or_else(|| variables.0.get("COMPOSE_PROJECT_NAME").cloned());
        let name = project_name(named.or(top.text("name")), base).map_err(malformed(&paths[0]))?;
        top.take("version");
        top.ignore("networks", "all containers of a tenant share the mesh's network");
        let declared = Declared::read(&mut top, &name, base, &variables);
        let services: Vec<Service> =
            top.children("services").into_iter().map(|(key, keys)| Service::read(key, keys, &declared)).collect();
        if services.is_empty() {
            findings.error("services", "there are none");
        }
        drop(top);
        let mut project = Project { name, volumes: declared.own_volumes(), ..Project::default() };
        arrange(&mut project, services, profiles, &findings);
        let (notes, errors) = findings.finish();
        Ok((Project { notes, ..project }, errors))
    }
}

fn malformed(path: &Path) -> impl FnOnce(String) -> CliError {
    let what = path.display().to_string();
    move |reason| CliError::Input { what, reason, remedy: "correct the file; nothing was changed".to_owned() }
}

fn project_name(given: Option<String>, directory: &Path) -> Result<String, String> {
    let is_allowed = |c: &char| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(*c);
    let derived = || {
        directory
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_lowercase()
            .chars()
            .filter(is_allowed)
            .collect::<String>()
    };
    let name = given.unwrap_or_else(|| derived().trim_start_matches(['_', '-']).to_owned());
    if crate::options::is_name(&name) && name.chars().all(|c| is_allowed(&c)) {
        return Ok(name);
    }
    Err(format!(
        "`{name}` is no project name: give one of lower-case letters, digits, `_` and `-` with `--project-name`"
    ))
}

/// Orders the services by their dependencies, which then name containers, and leaves out those of other profiles.
fn arrange(project: &mut Project, mut services: Vec<Service>, profiles: &[String], findings: &Findings) {
    let is_active =
        |service: &Service| service.profiles.is_empty() || service.profiles.iter().any(|one| profiles.contains(one));
    let containers: BTreeMap<String, String> =
        services.iter().filter(|one| is_active(one)).map(|one| (one.name.clone(), one.container_name())).collect();
    let mut users: BTreeMap<String, String> = BTreeMap::new();
    project
        .container_names
        .extend(services.extract_if(.., |service| !is_active(service)).map(|service| service.container_name()));
    for service in &mut services {
        let path = format!("services.{}", service.name);
        service.depends_on.retain_mut(|(name, _)| {
            if !containers.contains_key(name) && !service.optional.contains(name) {
                findings.error(
                    &format!("{path}.depends_on"),
                    &format!("`{name}` is no service, or not in an active profile"),
                );
            }
            containers.get(name).map(|container| name.clone_from(container)).is_some()
        });
        let volumes = service.deploy.options.named_volumes.keys().map(|name| format!("the volume `{name}`"));
        let ports = service
            .deploy
            .ports
            .iter()
            .map(|port| format!("the host port {}/{:?}", port.host, port.protocol).to_lowercase());
        for wanted in volumes.chain(ports).chain([format!("the container name `{}`", service.container_name())]) {
            if let Some(other) = users.insert(wanted.clone(), service.name.clone()) {
                findings.error(&path, &format!("{other} has {wanted} too, and only one container can"));
            }
        }
    }
    while !services.is_empty() {
        let is_ready =
            |service: &Service| service.depends_on.iter().all(|(name, _)| project.container_names.contains(name));
        let Some(next) = services.iter().position(is_ready) else {
            let names: Vec<&str> = services.iter().map(|service| service.name.as_str()).collect();
            return findings.error("depends_on", &format!("these services wait for each other: {}", names.join(", ")));
        };
        project.container_names.push(services[next].container_name());
        project.services.push(services.remove(next));
    }
}
