//! Reads Compose files (compose-spec.io) into deployments.
//!
//! The YAML is read as a tree, because variables must be substituted before a value has a type, and because every key has to be
//! accounted for.
//!
//! Invariant: a key is used, or named in a note because it is harmless to ignore, or reported as a loss, or named in the error.

mod arrange;
mod budget;
mod build;
mod devices;
mod fleet;
mod groups;
mod host;
mod keys;
mod mounts;
mod networks;
mod placement;
mod ports;
mod pull_policy;
mod replicas;
mod resolve;
mod resources;
mod service;
#[cfg(test)]
mod tests;
mod unsupported;
mod variables;
mod volumes_from;

use std::net::Ipv4Addr;
use std::path::PathBuf;

pub use build::ImageBuild;
use clap::Args;
use godwit_api::view::{KeyLoss, ProjectFile};
use keys::{Findings, Keys};
use mounts::Declared;
pub(crate) use placement::{SiteFact, SiteTest};
pub use pull_policy::PullPolicy;
pub use replicas::REPLICA_OF;
pub use resolve::to_yaml;
use resolve::{FILE_NAMES, ResolvedProject};
use serde_json::Value;
pub use service::{Condition, Service};
pub use variables::used_variables;

use crate::deployment::run_options::local_path;
use crate::terminal::error::CliError;

/// Says whether a service, at a named site or else at the command's, can have an address as its LAN address.
pub(crate) type LanTest = dyn Fn(Option<&str>, Ipv4Addr) -> bool + Send + Sync;

/// The arguments that name a project.
#[derive(Args, Debug, Default)]
pub struct ProjectArgs {
    /// The Compose file, or - for standard input; a further one overrides it [default: compose.yaml and its override file]
    #[arg(long = "file", short, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The project's name [default: the file's `name`, or its directory's]
    #[arg(long, short, value_name = "NAME")]
    project_name: Option<String>,
    /// The variables for ${NAME}; repeatable [default: .env beside the file]
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// The directory of the project's relative paths [default: the first file's]
    #[arg(long, value_name = "DIR")]
    project_directory: Option<PathBuf>,
    /// The file for an external secret or config; repeatable
    #[arg(long, value_name = "NAME=FILE", value_parser = external_file)]
    external: Vec<(String, PathBuf)>,
    /// The project's tenant [default: the user's tenant]
    #[arg(long)]
    pub tenant: Option<String>,
    /// The texts that stand in for all files and for the environment.
    #[arg(skip)]
    submitted: Option<Box<ProjectFile>>,
}

fn external_file(text: &str) -> Result<(String, PathBuf), &'static str> {
    let parts = text.split_once('=').filter(|(name, path)| !name.is_empty() && !path.is_empty());
    parts.map(|(name, path)| (name.to_owned(), local_path(path, "".as_ref()))).ok_or("expected NAME=FILE")
}

/// A project.
#[derive(Clone, Debug, Default)]
pub struct Project {
    /// Its name.
    pub name: String,
    /// The services to run, each after those that it depends on.
    pub services: Vec<Service>,
    /// The containers of all services, also of those in other profiles, in that order.
    pub container_names: Vec<String>,
    /// The name of the first container of each active service, also of one without replicas.
    pub first_replicas: Vec<String>,
    /// Its own named volumes.
    pub volumes: Vec<String>,
    /// The named volumes that it only uses.
    pub external_volumes: Vec<String>,
    /// The volumes for the paths that its services bind, also those that do not run.
    pub path_volumes: Vec<String>,
    /// The keys that have no effect, and the variables that are not set.
    pub notes: Vec<String>,
    /// The keys without which isolation is weaker or something else runs.
    pub losses: Vec<KeyLoss>,
    /// The keys in `x-godwit.accept_losses`.
    pub accepted_losses: Vec<String>,
    /// `COMPOSE_REMOVE_ORPHANS`.
    pub removes_orphans: bool,
    /// `COMPOSE_IGNORE_ORPHANS`.
    pub ignores_orphans: bool,
}

impl Project {
    /// Whether another service waits for this one's completion.
    pub fn is_job(&self, service: &Service) -> bool {
        let job = (service.container_name(), Condition::Completed);
        self.services.iter().any(|other| other.depends_on.contains(&job))
    }

    fn read(
        ResolvedProject { name, files, mut tree, inactive }: ResolvedProject,
        is_on_lan: &LanTest,
        external: &[(String, PathBuf)],
        findings: &Findings,
    ) -> Self {
        volumes_from::expand(&mut tree, findings);
        let (secrets, variables) = (tree["secrets"].clone(), &files.variables);
        let definitions = tree["services"].clone();
        let unreported = findings.unreported();
        let mut top = Keys::new(String::new(), tree, findings);
        top.take("name");
        let (mut declared, mut own) =
            (Declared::read(&mut top, &name, &files.directory, variables, external), top.child("x-godwit"));
        declared.copies_paths = own.flag("copy_paths") == Some(true);
        // The services of other profiles count only for their names, and for the paths that they share.
        let first_active = inactive.len();
        let inactive = inactive.into_iter().map(|(key, service)| {
            let counting = ["container_name", "volumes", "x-godwit"].map(|key| (key, service[key].clone()));
            (key, Keys::new(String::new(), Value::from_iter(counting), &unreported))
        });
        let read = |(key, mut keys)| Service::read(key, build::read(&mut keys, &secrets, variables), keys, &declared);
        let mut all: Vec<Service> = inactive.chain(top.children("services")).map(read).collect();
        let first_replicas = all[first_active..].iter().map(Service::container_name).collect();
        networks::attach(&name, top.take("networks"), &mut all[first_active..], is_on_lan, findings);
        all.extend(replicas::further(&name, &all[first_active..], findings));
        mounts::share_paths(&name, &mut all, first_active, findings);
        let path_volumes =
            all.iter().flat_map(|service| &service.paths.volumes).map(|path| path.name.clone()).collect();
        let mut active = all.split_off(first_active);
        active.retain(|service| service.replicas > 0);
        let services = arrange::arrange(active, findings);
        forget_unused(&services, &definitions, findings);
        Self {
            container_names: all.iter().chain(&services).map(Service::container_name).collect(),
            volumes: declared.volume_names(false),
            external_volumes: declared.volume_names(true),
            removes_orphans: variables.is_on("COMPOSE_REMOVE_ORPHANS"),
            ignores_orphans: variables.is_on("COMPOSE_IGNORE_ORPHANS"),
            notes: Vec::new(),
            losses: findings.take_losses(),
            accepted_losses: own.texts("accept_losses"),
            first_replicas,
            path_volumes,
            name,
            services,
        }
    }
}

/// Drops the notes and losses of the services that do not run, and of the volumes and files that only those use.
fn forget_unused(running: &[Service], definitions: &Value, findings: &Findings) {
    let names: Vec<_> = running.iter().map(|service| service.name.as_str()).collect();
    findings.keep_used("services", &names);
    for section in ["volumes", "configs", "secrets"] {
        let mounts = names.iter().filter_map(|name| definitions[name][section].as_array()).flatten();
        findings.keep_used(section, &mounts.filter_map(|mount| mount["source"].as_str()).collect::<Vec<_>>());
    }
}

impl ProjectArgs {
    /// A project that came through the API.
    pub fn submitted(file: ProjectFile) -> Self {
        let (project_name, tenant) = (file.name.clone().filter(|name| !name.is_empty()), file.tenant.clone());
        Self { project_name, tenant, submitted: Some(Box::new(file)), ..Self::default() }
    }

    /// Reads the project, with the services of these profiles, as for a mesh without LANs.
    pub fn load(&self, profiles: &[String]) -> Result<Project, CliError> {
        self.open(profiles)?.load(&|_, _| false)
    }

    /// The project as one Compose file, whether or not a mesh can run it, and the notes.
    pub fn resolved(&self, profiles: &[String]) -> Result<(Value, Vec<String>), CliError> {
        let (mut tree, notes) = self.open(profiles)?.read(|project, _| project.tree)?;
        resolve::escape(&mut tree);
        Ok((tree, notes))
    }

    /// The project's names, even if its services cannot be run. A project that is named needs no file.
    pub fn outline(&self) -> Result<Project, CliError> {
        let findings = Findings::new(self.submitted.is_some());
        match resolve::resolve(self, &[], &findings)? {
            Some(resolved) => Ok(Project::read(resolved, &|_, _| false, &self.external, &findings)),
            None => self.named().ok_or_else(no_file),
        }
    }

    /// The project of `--project-name`, without its file.
    pub fn named(&self) -> Option<Project> {
        Some(Project { name: self.project_name.clone()?, ..Project::default() })
    }

    pub(crate) fn open(&self, profiles: &[String]) -> Result<OpenedProject, CliError> {
        let findings = Findings::new(self.submitted.is_some());
        let resolved = resolve::resolve(self, profiles, &findings)?.ok_or_else(no_file)?;
        Ok(OpenedProject { resolved, findings, external: self.external.clone() })
    }
}

/// A project whose files are merged, and whose services are still to be read.
pub(crate) struct OpenedProject {
    resolved: ResolvedProject,
    findings: Findings,
    external: Vec<(String, PathBuf)>,
}

impl OpenedProject {
    pub fn name(&self) -> &str {
        &self.resolved.name
    }

    /// Whether it declares a network whose addresses may be LAN addresses.
    pub fn has_lan_network(&self) -> bool {
        let mut declared = self.resolved.tree["networks"].as_object().into_iter().flatten();
        declared.any(|(_, network)| network["driver"].as_str().is_some_and(networks::is_lan_driver))
    }

    pub fn load(self, is_on_lan: &LanTest) -> Result<Project, CliError> {
        let external = self.external.clone();
        let (project, notes) =
            self.read(|resolved, findings| Project::read(resolved, is_on_lan, &external, findings))?;
        Ok(Project { notes, ..project })
    }

    fn read<T>(self, convert: impl FnOnce(ResolvedProject, &Findings) -> T) -> Result<(T, Vec<String>), CliError> {
        let Self { resolved, findings, .. } = self;
        let what = resolved.files.paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
        let converted = convert(resolved, &findings);
        let (notes, errors) = findings.finish();
        if errors.is_empty() {
            return Ok((converted, notes));
        }
        let reason = errors.iter().map(|error| format!("\n  {}", error.replace(char::is_control, "?"))).collect();
        Err(CliError::Input { what, reason, remedy: "correct or remove these; nothing was changed".to_owned() })
    }
}

fn no_file() -> CliError {
    CliError::Input {
        what: "no Compose file".to_owned(),
        reason: format!("this directory has none of {}", FILE_NAMES.join(", ")),
        remedy: "name one with `-f FILE`".to_owned(),
    }
}
