//! Refuses a project with keys that Godwit cannot honour, or warns of those whose loss the user has accepted.
//!
//! The refusal guards a user against an oversight, and not the site against a user, who could as well delete the key.

use std::collections::{BTreeMap, BTreeSet};

use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{ComposeSupport, KeyLoss, SiteView};

use super::ApplyFlags;
use super::plan::{Plan, Step};
use crate::client::ApiClient;
use crate::compose::Project;
use crate::terminal::error::{ApiError, CliError};

impl Plan<'_> {
    /// Refuses the losses, or else prints them and adds them to the steps that they concern.
    pub(super) fn admit_losses(
        &mut self,
        mut losses: Vec<KeyLoss>,
        project: &Project,
        flags: &ApplyFlags,
    ) -> Result<(), CliError> {
        // Replicas have the same ones.
        losses.sort();
        losses.dedup();
        for KeyLoss { key, tolerated, .. } in &mut losses {
            let is_named = |end: &String| format!(".{key}").ends_with(&format!(".{end}"));
            *tolerated |= flags.accept_losses || project.accepted_losses.iter().any(is_named);
        }
        let open: Vec<_> = losses.iter().filter(|loss| !loss.tolerated).collect();
        if !open.is_empty() {
            return Err(refusal(&open));
        }
        losses.iter().for_each(|loss| eprintln!("warning: {}: {}", loss.key, loss.lost));
        for step in &mut self.steps {
            let own = format!("services.{}.", step.service.name);
            let concerns = |key: &str| !key.starts_with("services.") || format!("{key}.").starts_with(&own);
            step.losses.extend(losses.iter().filter(|loss| concerns(&loss.key)).cloned());
        }
        Ok(())
    }

    /// The networks of each service whose container is older than they are, and stays.
    pub(super) fn lost_networks(&self) -> Vec<KeyLoss> {
        let loss = |step: &Step<'_>| {
            let written = &step.service.deploy.options.network.networks;
            step.old.as_ref().filter(|old| step.is_current() && *written != old.spec.options.network.networks)?;
            let lost =
                "until `--force-recreate` it is on the default network, reaches the outside, and has at most 4 aliases";
            Some(KeyLoss::new(&format!("services.{}.networks", step.service.name), lost))
        };
        self.steps.iter().filter_map(loss).collect()
    }

    /// The `platform` of each service whose site has another.
    pub(super) async fn lost_platforms(&self, api: &ApiClient) -> Result<Vec<KeyLoss>, CliError> {
        if self.steps.iter().all(|step| step.service.platform.is_none()) {
            return Ok(Vec::new());
        }
        let sites = Sites::of(api).await?;
        let loss = |step: &Step<'_>| {
            let (platform, site) = (step.service.platform.as_ref()?, sites.find(step.site().as_deref())?);
            let architecture = sites.architecture(site)?;
            let lost = format!("{} pulls the image for its own architecture, {architecture}", site.name);
            let key = format!("services.{}.platform", step.service.name);
            (!is_native(platform, architecture)).then(|| KeyLoss::new(&key, &lost))
        };
        Ok(self.steps.iter().filter_map(loss).collect())
    }
}

/// The mesh's sites, with their architectures.
pub(super) struct Sites {
    pub views: Vec<SiteView>,
    architectures: BTreeMap<String, String>,
}

impl Sites {
    pub async fn of(api: &ApiClient) -> Result<Self, ApiError> {
        Ok(Self { views: api.get(&["v1", "sites"], &[]).await?, architectures: support(api).await?.architectures })
    }

    /// The site with a name or id prefix, or else the command's.
    pub fn find(&self, name: Option<&str>) -> Option<&SiteView> {
        let by_id = || self.views.iter().find(|one| name.is_some_and(|name| is_id_prefix(name, &one.site)));
        self.views.iter().find(|one| name.map_or(one.local, |name| one.name == name)).or_else(by_id)
    }

    pub fn architecture(&self, site: &SiteView) -> Option<&String> {
        self.architectures.get(&site.site.to_string())
    }

    /// Whether a site cannot run the images of the command's site.
    pub fn has_other_architecture(&self, site: &SiteView) -> bool {
        let own = self.find(None).and_then(|own| self.architecture(own));
        own.zip(self.architecture(site)).is_some_and(|(own, its)| own != its)
    }
}

pub(super) async fn support(api: &ApiClient) -> Result<ComposeSupport, ApiError> {
    api.get(&["v1", "compose"], &[]).await
}

/// Whether `OS/ARCHITECTURE/VARIANT`, or a part of that, fits an architecture as `uname -m` spells it.
pub(super) fn is_native(platform: &str, architecture: &str) -> bool {
    platform.to_lowercase().split('/').take(2).all(|part| match part {
        "linux" => true,
        "amd64" | "x86-64" => architecture == "x86_64",
        "arm64" => architecture == "aarch64",
        other => architecture == other,
    })
}

fn refusal(losses: &[&KeyLoss]) -> CliError {
    let keys: BTreeSet<_> = losses.iter().filter_map(|loss| loss.key.splitn(3, '.').last()).collect();
    CliError::Input {
        what: "Godwit cannot honour these keys".to_owned(),
        reason: losses.iter().flat_map(|loss| ["\n  ", &loss.key, ": ", &loss.lost]).collect(),
        remedy: format!(
            "remove them, add `x-godwit: {{ accept_losses: [{}] }}` at the file's top level, or run `godwit apply \
             --accept-losses`; no container was changed",
            Vec::from_iter(keys).join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_platform_is_native_in_each_of_dockers_spellings() {
        assert!(["linux", "arm64", "linux/aarch64", "linux/arm64/v8"].iter().all(|one| is_native(one, "aarch64")));
        assert!(!["linux/amd64", "linux/arm/v7", "windows/arm64"].iter().any(|one| is_native(one, "aarch64")));
    }
}
