//! Asks this machine's `docker` for a project's volumes where the site does not: for a tenant, and with another engine.
//!
//! Invariant: nothing is copied this way. A user who cannot reach Docker is not held up.

use std::process::Stdio;
use std::time::Duration;

use godwit_api::view::is_anonymous_in_docker;
use godwit_options::engine::has_mesh_id;
use godwit_options::is_path_volume;
use godwit_os::deadline::program::within;
use godwit_os::deadline::scaled;
use tokio::process::Command;

use super::plan::{Plan, Step};
use super::{ApplyFlags, losses, of_service};
use crate::client::{ApiClient, volumes};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// The longest wait for a listing.
const LISTING: Duration = Duration::from_secs(30);

impl Plan<'_> {
    /// Refuses to start a service empty whose data lies in a volume of this machine's Docker.
    pub(super) async fn refuse_unseen_volumes(
        &self,
        api: &ApiClient,
        project: &str,
        flags: &ApplyFlags,
        out: Out,
    ) -> Result<(), CliError> {
        let steps = Vec::from_iter(self.steps.iter().filter(|step| step.action.deploys() || step.is_new()));
        // The Docker of a workstation has its own data under the same names.
        let is_remote = api.is_url() && !api.is_loopback();
        if steps.is_empty() || flags.leave_volumes || is_remote {
            return Ok(());
        }
        if self.tenant.is_none() && !losses::support(api).await?.other_engine {
            return Ok(());
        }
        let in_docker = docker(&["volume", "ls", "--quiet"]).await;
        if in_docker.is_empty() {
            return Ok(());
        }
        let filter = format!("label=com.docker.compose.project={project}");
        let format = r#"{{.Names}} {{.Label "com.docker.compose.service"}},{{.Mounts}}"#;
        let containers = docker(&["ps", "--all", "--no-trunc", "--filter", &filter, "--format", format]).await;
        let list = volumes::list(api, self.tenant.as_deref(), out).await?;
        let tenant = flags.tenant.as_ref().map(|name| format!(" --tenant {name}")).unwrap_or_default();
        let import = |from: &str, to: &str| {
            format!(
                "run `docker compose stop`, and as root `tar --xattrs -cC $(docker volume inspect -f {{{{.Mountpoint}}}} \
                 {from}) . | godwit volume import {to}{tenant}`"
            )
        };
        for step in steps {
            let is_mounted = |name: &str| step.old.iter().any(|old| old.spec.options.named_volumes.contains_key(name));
            let is_new = |name: &str| !is_path_volume(name) && !is_mounted(name) && list.named(name).next().is_none();
            let mut named = step.wanted.options.named_volumes.keys();
            let (volume, remedy) = match named.find(|name| is_new(name) && in_docker.contains(name)) {
                Some(name) => (name.as_str(), import(name, name)),
                None => {
                    let Some(volume) = step.unnamed_in(&containers) else { continue };
                    let import = import(volume, "NAME");
                    (volume, format!("mount a volume NAME in its place; {import}; then run `docker compose down`"))
                }
            };
            let error = CliError::Input {
                what: format!("Docker's volume {volume}"),
                reason: "it is copied neither for a tenant nor to a site whose engine is not Docker".to_owned(),
                remedy: format!("{remedy}; or start without the data: `--leave-volumes`"),
            };
            return Err(of_service(step.service, error));
        }
        Ok(())
    }
}

impl Step<'_> {
    /// A volume without a name that a new service has in Docker. Each line is `NAME SERVICE,MOUNT,...`.
    fn unnamed_in<'a>(&self, containers: &'a [String]) -> Option<&'a str> {
        let others = containers.iter().filter_map(|line| line.split_once(' ')).filter(|(name, _)| !has_mesh_id(name));
        let lines = others.filter_map(|(_, rest)| rest.split_once(','));
        let own = lines.filter(|(service, _)| self.old.is_none() && *service == self.service.name);
        own.flat_map(|(_, mounts)| mounts.split(',')).find(|mount| is_anonymous_in_docker(mount))
    }
}

/// The lines that `docker` prints; none if it is absent, or cannot reach its daemon.
async fn docker(arguments: &[&str]) -> Vec<String> {
    let output = within(scaled(LISTING), Command::new("docker").args(arguments).stdin(Stdio::null())).output().await;
    let printed = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&printed).lines().map(str::to_owned).collect()
}
