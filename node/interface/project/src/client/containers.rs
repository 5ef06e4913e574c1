//! Deploys and revises containers, and shows the progress until the site answers.

use futures::StreamExt;
use godwit_api::lasting::{protection_ends, schedule_ends};
use godwit_api::request::Notice;
use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{ContainerView, Deploy, Revised, SiteView};
use godwit_protocol::MilliCpu;
use serde::Serialize;

use super::ApiClient;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::{Out, measure_bytes};

/// Deploys a container, and shows the progress of its image.
pub async fn deploy(api: &ApiClient, deploy: &Deploy, out: Out) -> Result<ContainerView, CliError> {
    let (image, answer) = (deploy.image.as_str(), api.post(&["v1", "containers"], deploy));
    Ok(with_progress(api, image, &format!("deploy {image}"), answer, out).await?)
}

/// Says that a container's protection and its schedule of backups end with its removal, until its volumes are used again.
pub fn note_removal(ContainerView { name, protection, backup, .. }: &ContainerView) {
    const REASON: &str = "the container is removed. It returns with the next container on its kept volumes, if any";
    if protection.is_some() {
        eprintln!("note: {}", protection_ends(name, REASON));
    }
    if let Some(schedule) = backup.as_ref().and_then(|status| status.schedule.as_ref()) {
        eprintln!("note: {}", schedule_ends(name, schedule, REASON));
    }
}

/// Awaits a request, and meanwhile shows the site's progress on a subject.
pub async fn with_progress<T>(
    api: &ApiClient,
    about: &str,
    title: &str,
    request: impl Future<Output = Result<T, ApiError>>,
    out: Out,
) -> Result<T, ApiError> {
    // Listening first: the work may begin at once.
    let (mut notices, bar) = (api.notices().await?, out.progress(title));
    let show_progress = async {
        while let Some(Ok(notice)) = notices.next().await {
            if let Notice::Progress { subject, task, done, total } = notice
                && subject == about
            {
                if total == 0 {
                    bar.set_style(indicatif::ProgressStyle::default_spinner());
                }
                measure_bytes(&bar, &task, done, total);
            }
        }
        std::future::pending().await
    };
    let answer = tokio::select! {
        answer = request => answer,
        never = show_progress => never,
    };
    bar.finish_and_clear();
    answer
}

/// The note on those of the containers that have a change which the ledger does not have yet.
pub fn pending_note(containers: &[ContainerView]) -> Option<String> {
    let pending = containers.iter().filter(|one| one.pending_since_ms.is_some());
    let names: Vec<&str> = pending.map(|one| one.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "note: the change to {} is pending: it is in force at its site, and the ledger gets it when a quorum is back",
            names.join(", ")
        )
    })
}

/// The number of GPUs of a site, or of this one.
pub async fn all_gpus(api: &ApiClient, site: Option<&str>) -> Result<u16, CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let is_it = |one: &&SiteView| site.map_or(one.local, |name| one.name == name || is_id_prefix(name, &one.site));
    let found = sites.iter().find(is_it);
    if found.is_some_and(|one| one.capacity.is_none()) {
        return Err(CliError::Input {
            what: "all GPUs".to_owned(),
            reason: "the site has not reported its GPUs".to_owned(),
            remedy: "try again when `godwit sites` shows its load, or give a number of GPUs".to_owned(),
        });
    }
    let count = found.and_then(|one| u16::try_from(one.capacity.as_ref()?.gpu.total).ok());
    count.filter(|count| *count > 0).ok_or_else(|| CliError::Input {
        what: "all GPUs".to_owned(),
        reason: "the site has none".to_owned(),
        remedy: "`godwit sites` shows which have; name one with `--site`. `godwit doctor` says what a host lacks"
            .to_owned(),
    })
}

/// Warns at deployment, and not only at the first failed migration.
pub async fn warn_if_too_large(api: &ApiClient, container: &ContainerView, out: Out) {
    let mut sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await.unwrap_or_default();
    if !container.local {
        sites.iter_mut().for_each(|site| site.local = site.site == container.owner);
    }
    let reserved = container.reservation.cpu_m.unwrap_or(container.cpu_m);
    if is_too_large(reserved, &sites) && container.confinement.as_ref().is_none_or(|its| !its.must_stay) {
        out.remark(
            "warning: this container may not be able to migrate. It reserves all CPUs of every other site: deploy it \
             with fewer `--cpus`, or with a `--cpu-reservation`",
        );
    }
}

/// Whether every other site with known capacity would decline this CPU reservation.
pub fn is_too_large(cpu: MilliCpu, sites: &[SiteView]) -> bool {
    let mut others = sites.iter().filter(|site| !site.local).filter_map(|site| site.capacity.as_ref()).peekable();
    // All of a site is too much: every site has some load of its own.
    others.peek().is_some() && others.all(|has| u64::from(cpu.0) >= has.cpu_m.total)
}

/// Posts to a container's route `revisions` or `rollback`, and shows the progress until the answer comes.
pub async fn revise(
    api: &ApiClient,
    name: &str,
    route: &str,
    request: &(impl Serialize + Sync),
    out: Out,
) -> Result<Revised, CliError> {
    let container: ContainerView = api.get(&["v1", "containers", name], &[]).await?;
    let (id, title) = (container.container.to_string(), format!("update {}", container.name));
    Ok(with_progress(api, &id, &title, api.post(&["v1", "containers", &id, route], request), out).await?)
}
