//! The draft of a container's next revision, and the edits that turn one deployment into the next.

use godwit_protocol::ContainerId;
use godwit_protocol::bounded::List;
use serde_json::{Map, Value};

use super::error::{ApiProblem, Kind};
use super::lasting::DIGEST;
use super::operation::revision::TrialOptions;
use super::view::{Deploy, Port, Revise, Transport};

/// The fields of a deployment that are no part of a revision.
const UNREVISED: [&str; 7] =
    ["name", "tenant", "site", "clients", "constraints", "on_site_loss", "checkpoint_every_ms"];

/// A container's next revision, at the site whose user asks for it.
#[derive(Debug)]
pub struct RevisionDraft {
    pub container: ContainerId,
    /// The number and the deployment of the present revision.
    pub base: u32,
    pub present: Deploy,
    pub deploy: Deploy,
    pub image: ImageWish,
    /// Whether an older image of the unchanged name may replace the present one.
    pub allows_older: bool,
    pub trial: TrialOptions,
    pub is_dry_run: bool,
}

/// The user's wish for a revision's image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageWish {
    Present,
    /// This site's image of the unchanged name, or else the present one.
    Refreshed,
    /// This site's image of the name, or else the owner's.
    Named,
    /// The registry's.
    Pulled,
    /// That of the revision to which a rollback returns.
    OfRevision(u32),
}

fn invalid(error: impl Into<String>) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, error.into())
}

/// The name in `NAME=VALUE`.
pub fn variable_name(variable: &str) -> &str {
    variable.split_once('=').map_or(variable, |(name, _)| name)
}

impl RevisionDraft {
    /// A draft that equals the present revision.
    pub fn of(container: ContainerId, base: u32, present: Deploy) -> Self {
        let (deploy, trial) = (present.clone(), TrialOptions::default());
        Self {
            container,
            base,
            present,
            deploy,
            image: ImageWish::Present,
            allows_older: false,
            trial,
            is_dry_run: false,
        }
    }

    /// Makes the changes that a request asks for.
    pub fn edit(&mut self, mut request: Revise) -> Result<(), ApiProblem> {
        let (whole, patch) = (request.deploy.take(), request.patch.take().unwrap_or_default());
        let (is_whole, names_image) = (whole.is_some(), patch.contains_key("image"));
        let mut deploy = whole.map_or_else(|| self.present.clone(), |whole| *whole);
        edit_ports(&mut deploy, &request)?;
        let mut deploy = self.aligned(patched(deploy, patch)?);
        edit_env(&mut deploy.multiline_env, &request)?;
        for file in request.set_files {
            match deploy.options.files.iter_mut().find(|its| its.path == file.path) {
                Some(its) => *its = file,
                None => deploy.options.files.push(file),
            }
        }
        // `apply` compares the schedule of backups itself, and leaves the home of the ports as it is.
        let mut rescheduled = self.present.clone();
        rescheduled.options.host.backup.clone_from(&deploy.options.host.backup);
        let home = deploy.options.labels.get_key_value(godwit_options::PORT_HOME);
        rescheduled.options.labels.extend(home.map(|(label, site)| (label.clone(), site.clone())));
        if !is_whole && deploy != rescheduled {
            deploy.options.labels.remove(DIGEST);
        }
        if names_image && deploy.image != self.present.image {
            deploy.options.labels.remove(godwit_options::NEVER_PULL);
        }
        self.image = match (request.skip_image && request.dry_run, request.pull) {
            (true, _) => ImageWish::Present,
            (_, true) => ImageWish::Pulled,
            _ if names_image || deploy.image != self.present.image => ImageWish::Named,
            _ if is_whole => ImageWish::Refreshed,
            _ => ImageWish::Present,
        };
        self.trial = TrialOptions {
            start: request.start,
            job: request.job,
            start_first: request.start_first,
            roll_back: request.roll_back,
            timeout: request.timeout_ms,
        };
        (self.deploy, self.is_dry_run, self.allows_older) = (deploy, request.dry_run, request.allow_older);
        Ok(())
    }

    /// A deployment in the form in which a site gives one back, with the present values of the fields that no revision has.
    fn aligned(&self, mut deploy: Deploy) -> Deploy {
        let Deploy { name, tenant, site, clients, constraints, on_site_loss, checkpoint_every_ms, mode, .. } =
            self.present.clone();
        deploy.multiline_env.splice(..0, std::mem::take(&mut deploy.env).iter().map(ToString::to_string));
        deploy.multiline_command.splice(..0, std::mem::take(&mut deploy.command).iter().map(ToString::to_string));
        deploy.options.network.former_address = None;
        keep_chosen_ports(&mut deploy, &self.present.ports);
        let mode = deploy.mode.or(mode.filter(|mode| mode.uses_postcopy())).or(deploy.asked_mode()).or(mode);
        Deploy { name, tenant, site, clients, constraints, on_site_loss, checkpoint_every_ms, mode, ..deploy }
    }
}

fn patched(mut deploy: Deploy, patch: Map<String, Value>) -> Result<Deploy, ApiProblem> {
    if let Some(field) = UNREVISED.into_iter().find(|field| patch.contains_key(*field)) {
        return Err(invalid(format!("`{field}` is no part of a revision"))
            .remedy("clients, constraints and protection change by the container's route `update`"));
    }
    deploy.multiline_env.retain(|_| !patch.contains_key("env"));
    deploy.multiline_command.retain(|_| !patch.contains_key("command"));
    let mut json = serde_json::to_value(deploy).map_err(|error| ApiProblem::failed(&error))?;
    json_patch::merge(&mut json, &Value::Object(patch));
    let mut deploy: Deploy = serde_json::from_value(json).map_err(|error| invalid(format!("`patch`: {error}")))?;
    deploy.options.network.port_addresses.retain(|key, _| deploy.ports.iter().any(|port| port.key() == *key));
    deploy.options.host.backup.iter_mut().for_each(godwit_options::BackupSchedule::complete);
    Ok(deploy)
}

fn edit_env(env: &mut Vec<String>, request: &Revise) -> Result<(), ApiProblem> {
    if let Some(name) = request.unset_env.iter().find(|name| env.iter().all(|its| variable_name(its) != *name)) {
        return Err(invalid(format!("the container was given no variable `{}`", variable_name(name)))
            .remedy("give a name that `godwit inspect` lists; a variable of the image can only be replaced"));
    }
    env.retain(|its| request.unset_env.iter().all(|name| variable_name(its) != name));
    for variable in &request.set_env {
        match env.iter_mut().rfind(|its| variable_name(its) == variable_name(variable)) {
            Some(its) => its.clone_from(variable),
            None => env.push(variable.clone()),
        }
    }
    Ok(())
}

fn edit_ports(deploy: &mut Deploy, request: &Revise) -> Result<(), ApiProblem> {
    let mut ports = deploy.ports.to_vec();
    if let Some(key) = request.remove_ports.iter().find(|key| ports.iter().all(|port| port.key() != **key)) {
        return Err(
            invalid(format!("the container publishes no host port {key}")).remedy("`godwit inspect` lists its ports")
        );
    }
    for key in request.remove_ports.iter().cloned().chain(request.add_ports.iter().map(Port::key)) {
        ports.retain(|port| port.key() != key);
        deploy.options.network.port_addresses.remove(&key);
    }
    ports.extend(&request.add_ports);
    deploy.ports = List::new(ports).map_err(|long| invalid(format!("the list of ports: {long}")))?;
    Ok(())
}

/// Gives each port that leaves its host port open the one that it has now.
fn keep_chosen_ports(deploy: &mut Deploy, present: &[Port]) {
    let network = &mut deploy.options.network;
    for wanted in std::mem::take(&mut network.any_ports) {
        let fits = |port: &&Port| {
            (port.container, port.protocol == Transport::Udp) == (wanted.container, wanted.udp)
                && wanted.among.is_none_or(|[first, last]| (first..=last).contains(&port.host))
                && deploy.ports.iter().all(|its| its.key() != port.key())
        };
        let added = |port: &Port| Some((port.key(), List::new([&deploy.ports[..], &[*port]].concat()).ok()?));
        match present.iter().find(fits).and_then(added) {
            Some((key, ports)) => {
                network.port_addresses.extend(wanted.address.map(|address| (key, [address].into())));
                deploy.ports = ports;
            }
            None => network.any_ports.push(wanted),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn edited(request: Value) -> Result<RevisionDraft, ApiProblem> {
        let present: Deploy = serde_json::from_value(json!({
            "image": "app:1", "name": "web", "cpu_m": 0, "memory_bytes": 0, "max_delay_ms": 100,
            "multiline_env": ["A=1", "B=2"], "multiline_command": ["serve"], "ports": [{ "host": 20_001, "container": 80 }],
            "options": { "user": "web", "labels": { DIGEST: "0" } },
        }))
        .unwrap();
        let mut draft = RevisionDraft::of(ContainerId([1; 16]), 1, present);
        draft.edit(serde_json::from_value(request).unwrap()).map(|()| draft)
    }

    #[test]
    fn a_patch_changes_only_the_fields_that_it_names() {
        let same = edited(json!({ "set_env": ["A=1"] })).unwrap();
        assert_eq!((same.deploy, same.image), (same.present, ImageWish::Present));
        let patch = json!({ "image": "app:1", "command": ["run"], "options": { "workdir": "/srv" } });
        let request =
            json!({ "patch": patch, "set_env": ["C=3", "A=x=y"], "unset_env": ["B"], "remove_ports": ["20001/tcp"] });
        let RevisionDraft { deploy, image, .. } = edited(request).unwrap();
        assert_eq!([deploy.multiline_env, deploy.multiline_command].concat(), ["A=x=y", "C=3", "run"]);
        assert_eq!((image, deploy.options.user.as_deref()), (ImageWish::Named, Some("web")));
        assert!(deploy.ports.is_empty() && deploy.options.labels.is_empty());
    }

    #[test]
    fn a_whole_deployment_keeps_the_name_and_the_chosen_host_ports() {
        let draft = edited(json!({ "deploy": {
            "image": "app:1", "name": "other", "tenant": "acme", "cpu_m": 0, "memory_bytes": 0, "max_delay_ms": 100,
            "env": ["A=1", "B=2"], "command": ["serve"],
            "options": { "user": "web", "labels": { DIGEST: "0" }, "network": { "any_ports": [{ "container": 80 }] } },
        }}))
        .unwrap();
        assert_eq!((draft.deploy, draft.image), (draft.present, ImageWish::Refreshed));
    }

    #[test]
    fn a_mistaken_edit_is_refused_by_name() {
        for (request, expected) in [
            (json!({ "unset_env": ["Z"] }), "no variable `Z`"),
            (json!({ "remove_ports": ["80/tcp"] }), "no host port 80/tcp"),
            (json!({ "patch": { "memory": 1 } }), "unknown field `memory`"),
            (json!({ "patch": { "tenant": "acme" } }), "`tenant` is no part"),
        ] {
            let refusal = edited(request).unwrap_err().error;
            assert!(refusal.contains(expected), "{refusal}");
        }
    }
}
