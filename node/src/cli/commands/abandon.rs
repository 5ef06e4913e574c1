//! `godwit abandon`: gives up a lost site's containers, or starts them anew at their homes, with the validators' approval.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{ContainerView, SiteView};
use godwit_project::client::{ApiClient, volumes};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_protocol::record::amendment::MeshChange;

use crate::cli::amendments;
use crate::cli::proposals::Delivery;

/// How long the command waits for the takeovers from stale copies.
const TAKEOVER: Duration = Duration::from_secs(30);

/// Arguments of `godwit abandon`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit abandon faro --restart
  godwit abandon faro

Nothing proves that the containers have ended at that site, so a second copy is possible until it returns and ends its own.
A site that is only switched off starts its copies when it boots without an uplink. Their memory and files are lost.
Their named volumes stay listed as lost, until a backup is restored or `godwit volume give-up` frees their names.
A protected container whose standby has a stale copy is taken over from that copy instead.")]
pub struct AbandonArgs {
    /// The lost site: name, id or unique id prefix
    pub site: String,
    /// Start each container anew at its home, the site at which it was deployed; those with named volumes, or whose home is lost too, stay
    #[arg(long)]
    pub restart: bool,
    /// Go ahead although the site is still heard, or a standby can take a container over
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub delivery: Delivery,
}

/// `godwit abandon`.
pub async fn abandon(api: &ApiClient, args: AbandonArgs, out: Out) -> Result<(), CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let mut containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    // A site that has left the mesh may still own containers.
    let owners = containers.iter().filter(|one| sites.iter().all(|site| site.site != one.owner));
    let mut named: Vec<_> = sites.iter().map(|site| (site.site, site.name.clone())).collect();
    named.extend(owners.map(|one| (one.owner, one.owner_name.clone())).collect::<BTreeSet<_>>());
    let named: Vec<_> = named.into_iter().map(|(id, name)| Candidate { id, name }).collect();
    let site = one("site", &args.site, &named).map_err(ApiError::Refused)?;
    containers.retain(|one| one.owner == site);
    let is_stale = |one: &mut ContainerView| {
        one.protection.as_ref().is_some_and(|its| its.in_step == Some(false) && its.copy.is_some())
    };
    let stale = Vec::from_iter(containers.extract_if(.., is_stale));
    if args.restart && containers.iter().any(|one| one.confinement.is_some()) {
        out.remark("a container whose constraints exclude its home stays; `godwit update` changes them");
    }
    if args.restart {
        leave_out_volume_users(api, &mut containers, &args.site, out).await?;
    }
    let (taken, left): (Vec<_>, Vec<_>) =
        containers.iter().partition(|one| !args.restart || one.home.is_some_and(|home| home != site));
    let names = |all: &[&ContainerView]| all.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(", ");
    if !left.is_empty() {
        out.remark(&format!(
            "no other site knows how to start: {}; deploy them again after `godwit abandon {}`",
            names(&left),
            args.site
        ));
    }
    if taken.is_empty() && stale.is_empty() {
        return Err(CliError::Verdict(format!("{} has no container that this would take", args.site)));
    }
    if let Some(one) = taken.iter().find(|one| !args.force && one.protection.as_ref().is_some_and(|its| its.protected))
    {
        return Err(CliError::Verdict(format!(
            "a standby can take {} over with its state: wait for that, or add --force",
            one.name
        )));
    }
    let what = if args.restart { "starting anew" } else { "giving up" };
    for (what, all) in
        [(what, taken.clone()), ("taking over from a stale copy, without the writes since", stale.iter().collect())]
    {
        if !all.is_empty() {
            out.remark(&format!("{what}: {}", names(&all)));
        }
    }
    let offered: Vec<_> = taken.iter().copied().filter(|one| one.offer.is_some()).collect();
    if !offered.is_empty() {
        out.remark(&format!(
            "these stay if the target of their move may run them: {}; repeat the command for any that return to {}, or \
             after `godwit member remove` of a target that is lost too",
            names(&offered),
            args.site
        ));
    }
    out.remark(&format!(
        "warning: if {} is only switched off, it starts its own copies when it boots without an uplink",
        args.site
    ));
    amendments::amend(api, MeshChange::Abandon { site, restart: args.restart }, args.force, args.delivery, out).await?;
    if args.delivery.print || args.delivery.no_wait {
        return Ok(());
    }
    let (is_stale, until) =
        (|one: &ContainerView| stale.iter().any(|its| its.container == one.container), Instant::now() + TAKEOVER);
    let after = loop {
        let after: Vec<ContainerView> = api.retrying().get(&["v1", "containers"], &[]).await?;
        if Instant::now() >= until || !after.iter().any(|one| one.owner == site && is_stale(one)) {
            break after;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    };
    match &after.iter().filter(|one| one.owner == site).collect::<Vec<_>>()[..] {
        [] => Ok(()),
        left => Err(CliError::Verdict(format!("these still belong to {}: {}", args.site, names(left)))),
    }
}

/// The ledger starts no group anew that would get empty volumes. One of earlier rules does, and the user is warned.
async fn leave_out_volume_users(
    api: &ApiClient,
    containers: &mut Vec<ContainerView>,
    site: &str,
    out: Out,
) -> Result<(), CliError> {
    let (mut leaders, mut names) = (BTreeSet::new(), BTreeSet::new());
    for tenant in containers.iter().map(|one| one.tenant.as_deref()).collect::<BTreeSet<_>>() {
        for volume in volumes::list(api, tenant, out).await?.volumes {
            let is_user =
                |one: &&ContainerView| one.tenant.as_deref() == tenant && volume.container.as_ref() == Some(&one.name);
            if let Some(user) = containers.iter().find(is_user) {
                leaders.insert(user.leader());
                names.insert(user.name.clone());
            }
        }
    }
    let names = Vec::from_iter(names).join(", ");
    if names.is_empty() {
        return Ok(());
    }
    out.remark(&format!(
        "these would start with empty volumes, and stay: {names}; after `godwit abandon {site}`, restore them from a backup, or \
         give up their volumes and deploy them again"
    ));
    containers.retain(|one| !leaders.contains(&one.leader()));
    Ok(())
}
