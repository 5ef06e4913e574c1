//! Turns a service into its deployment, with the labels by which a later `apply` recognises it.
//!
//! Invariant: an upgrade of Godwit or of the rules alone recreates no container.

use godwit_api::lasting::{DIGEST, IMAGE, LastingSettings, NO_BACKUP, NO_PROTECTION, Source};
use godwit_api::view::{ConstraintsView, Deploy, ReservationView, SpecView};
use godwit_options::{NEVER_PULL, dependencies};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::{Bytes, MilliCpu};

use super::plan::Deployed;
use crate::client::{ApiClient, containers, profiles};
use crate::compose::{Condition, PullPolicy, Service};
use crate::deployment::process;
use crate::terminal::error::CliError;

/// The label of the containers whose digest has the present form. A stored container without it has the earlier form.
const FORMAT: &str = "godwit.compose.format";

/// The limits that the earlier form of the digest has for a service that names none.
const EARLIER_LIMITS: (MilliCpu, Bytes) = (MilliCpu(500), Bytes(512 << 20));

/// Completes a service's deployment. Returns whether its present container has these settings.
pub(super) async fn complete(
    api: &ApiClient,
    service: &Service,
    wanted: &mut Deploy,
    old: Option<&SpecView>,
) -> Result<bool, CliError> {
    let (cpu, memory) = limits_of(api, service, wanted).await?;
    let mut earlier = Deploy {
        cpu_m: cpu.unwrap_or(EARLIER_LIMITS.0),
        memory_bytes: memory.unwrap_or(EARLIER_LIMITS.1),
        reservation: ReservationView::default(),
        ..wanted.clone()
    };
    earlier.options.stop_timeout_s = None;
    earlier.options.network.networks.clear();
    earlier.options.network.dns.clear();
    if let Some(ports) = &service.fixed_ports {
        (earlier.ports, earlier.options.network.any_ports) = (ports.clone(), Vec::new());
    }
    let aliases = List::new(service.written_aliases.iter().map(|alias| Text::clipped(alias)).collect());
    let earlier_digest = digest(Deploy { aliases: aliases.unwrap_or(wanted.aliases.clone()), ..earlier });
    (wanted.cpu_m, wanted.memory_bytes) = (cpu.unwrap_or_default(), memory.unwrap_or_default());

    let present_digest = digest(wanted.clone());
    let old_label = |label: &str| old?.options.labels.get(label);
    let is_earlier = old_label(FORMAT).is_none() && old_label(DIGEST) == Some(&earlier_digest);
    // The policy is not in the digest, since earlier releases ignored it. A ban that the file has lifted must still go.
    let has_stale_ban = old_label(NEVER_PULL).is_some() && service.pull_policy != PullPolicy::Never;
    let is_same = old_label(DIGEST) == Some(&present_digest) && !has_stale_ban;
    if is_earlier && !is_same {
        eprintln!(
            "note: {} keeps its limits, host ports, names, name servers and stop timeout from before \
             `godwit upgrade` until it is recreated, as by `--force-recreate`",
            service.container_name()
        );
    }
    wanted.options.labels.insert(FORMAT.to_owned(), "2".to_owned());
    wanted.options.labels.insert(DIGEST.to_owned(), present_digest);
    wanted.options.labels.insert(IMAGE.to_owned(), wanted.image.to_string());
    // This label is not in the digest, so its change neither recreates a container nor gives a job a run.
    let awaited = service.depends_on.iter().map(|(name, condition)| (name.clone(), *condition == Condition::Healthy));
    dependencies::write(&mut wanted.options, &awaited.collect());
    wanted
        .options
        .labels
        .extend((service.pull_policy == PullPolicy::Never).then(|| (NEVER_PULL.to_owned(), String::new())));
    if service.wants_all_gpus {
        wanted.gpu = containers::all_gpus(api, wanted.site.as_deref()).await?;
    }
    Ok(is_same || is_earlier)
}

/// The deployment that brings a removed container back. Its aliases, and the files that could not be saved, are the successor's,
/// so it gets no digest. None if the successor lacks one of those files.
pub(super) fn former(old: Deployed, successor: &Deploy) -> Option<Deploy> {
    let lasting = LastingSettings {
        port_home: old.port_home().filter(|it| **it != old.view.owner_name).cloned(),
        ..old.lasting()
    };
    let Deployed { view, spec } = old;
    let mut options = spec.options;
    options.labels.remove(DIGEST);
    options.network.former_address = successor.options.network.former_address;
    for file in options.files.iter_mut().filter(|file| file.content.is_empty()) {
        file.content.clone_from(&successor.options.files.iter().find(|new| new.path == file.path)?.content);
    }
    for directory in options.host.directories.iter_mut().filter(|directory| directory.content.is_empty()) {
        directory.content.clone_from(successor.options.carried().find(|(path, _)| **path == directory.path)?.1);
    }
    let has_same_limits = (view.cpu_m, view.memory_bytes) == (successor.cpu_m, successor.memory_bytes);
    let mut former = Deploy {
        image: Text::clipped(&format!("sha256:{}", view.image_id)),
        cpu_m: view.cpu_m,
        memory_bytes: view.memory_bytes,
        gpu: view.gpu,
        reservation: if has_same_limits { successor.reservation } else { ReservationView::default() },
        kind: view.kind,
        mode: Some(view.mode),
        shared_network: spec.shared_network == Some(true),
        hostname: successor.hostname.is_some().then_some(spec.hostname),
        ports: List::first(spec.ports),
        volumes: List::first(spec.volumes.iter().map(|path| Text::clipped(path))),
        command: List::default(),
        multiline_command: Vec::new(),
        options,
        ..successor.clone()
    };
    lasting.carry(&mut former, Source::Past);
    process::set_process(&mut former, spec.command, spec.env).ok().map(|()| former)
}

/// The first site is no setting of the container, and its constraints change in place.
fn digest(deploy: Deploy) -> String {
    let mut settings = Deploy { site: None, constraints: ConstraintsView::default(), ..deploy };
    // Earlier releases had neither label.
    settings.options.labels.retain(|label, _| label != NO_PROTECTION && label != NO_BACKUP);
    blake3::hash(&serde_json::to_vec(&settings).unwrap_or_default()).to_string()
}

/// The limits that a service's file gives, or else its profile.
async fn limits_of(
    api: &ApiClient,
    service: &Service,
    wanted: &Deploy,
) -> Result<(Option<MilliCpu>, Option<Bytes>), CliError> {
    let Some(name) = &wanted.profile else { return Ok((service.cpus, service.memory)) };
    let tenant = wanted.tenant.as_ref().map(ToString::to_string);
    let profile = profiles::named(api, name.as_str(), tenant.as_deref()).await?;
    Ok((service.cpus.or(Some(profile.cpu_m)), service.memory.or(Some(profile.memory_bytes))))
}
