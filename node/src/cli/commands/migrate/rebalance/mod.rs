//! `godwit rebalance`: evens out the operator's sites once, by one `migrate --to` after another.

mod plan;

use std::collections::BTreeMap;

use clap::Args;
use futures::{StreamExt, TryStreamExt, stream};
use godwit_api::view::{
    CapacityView, CheckView, ContainerState, ContainerView, Migrate, Offered, PassageVerdict, ShareView, SiteView,
    StatsView,
};
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, table};
use godwit_protocol::policy::facts::SiteClass;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Bytes, ContainerId, OfferId, SiteId};
use serde::Serialize;

use self::plan::{Amount, Host, Unit, plan};
use super::request::{EndedOffer, poll_end};
use crate::cli::losses::lost_memory;

/// The most containers that are examined at the same time.
const AT_ONCE: usize = 8;

/// Arguments of `godwit rebalance`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit rebalance --dry-run
  godwit rebalance

It evens out the share of each site's memory that containers use, and parts a fleet's replicas. It moves only
containers that keep their memory and could come back, one after another. Exit code 1 if a move fails.")]
pub struct RebalanceArgs {
    /// Print the moves, and make none
    #[arg(long)]
    pub dry_run: bool,
}

/// The planned move of one container or group, and its result.
#[derive(Debug, Serialize)]
struct PlannedMove {
    containers: Vec<String>,
    leader: ContainerId,
    memory_bytes: Bytes,
    source_name: String,
    target: SiteId,
    target_name: String,
    offer: Option<OfferId>,
    /// The reason why it has not moved.
    stayed: Option<String>,
    /// The loss of memory with which it has moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<String>,
}

/// `godwit rebalance`.
pub async fn rebalance(api: &ApiClient, args: &RebalanceArgs, out: Out) -> Result<(), CliError> {
    let (api, bar) = (&api.retrying(), out.progress("examining the containers"));
    let planned = plan_moves(api, out).await;
    bar.finish_and_clear();
    let mut moves = planned?;
    let count = moves.len();
    for (number, one) in (1..).zip(&mut moves).filter(|_| !args.dry_run) {
        let bar = out.progress(&format!("{number} of {count}: {} to {}", one.containers.join(", "), one.target_name));
        let ended = one.run(api).await;
        bar.finish_and_clear();
        one.stayed = ended?;
    }
    out.show(&moves, |moves| moves_table(moves))?;
    match moves.iter().filter(|one| one.stayed.is_some() || one.loss.is_some()).count() {
        0 => Ok(()),
        failed => Err(CliError::Verdict(format!("{failed} of {count} moves failed; `godwit offers` has remedies"))),
    }
}

async fn plan_moves(api: &ApiClient, out: Out) -> Result<Vec<PlannedMove>, ApiError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    for site in sites.iter().filter(|site| !site.foreign && site.role != Role::Observer) {
        if site.capacity.as_ref().is_none_or(|has| has.stale || !has.accepting) {
            out.remark(&format!("{} is left out: it is silent, or accepts no containers", site.name));
        }
    }
    let (hosts, sites): (Vec<Host>, Vec<SiteView>) =
        sites.into_iter().filter_map(|site| Some((host(&site)?, site))).unzip();
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    let runs = |one: &ContainerView| matches!(one.state, ContainerState::Running | ContainerState::Moving);
    let mut groups = BTreeMap::<_, Vec<ContainerView>>::new();
    for one in containers.into_iter().filter(|one| runs(one) && !one.asleep) {
        // A drained container counts at the site to which it returns.
        let first = sites.iter().position(|site| one.returns_to.as_ref() == Some(&site.name));
        if let Some(site) = first.or_else(|| sites.iter().position(|site| site.site == one.owner)) {
            groups.entry((site, one.leader())).or_default().push(one);
        }
    }
    let groups = Vec::from_iter(groups);
    let examined = Vec::from_iter(groups.iter().map(|((site, _), members)| examine(api, &sites, *site, members, out)));
    let (units, sizes): (Vec<Unit>, Vec<Bytes>) = stream::iter(examined).buffered(AT_ONCE).try_collect().await?;
    let planned = |(unit, to): (usize, usize)| {
        let ((from, leader), members) = &groups[unit];
        PlannedMove {
            containers: members.iter().map(|one| one.name.clone()).collect(),
            leader: *leader,
            memory_bytes: sizes[unit],
            source_name: sites[*from].name.clone(),
            target: sites[to].site,
            target_name: sites[to].name.clone(),
            offer: None,
            stayed: None,
            loss: None,
        }
    };
    Ok(plan(hosts, units).into_iter().map(planned).collect())
}

/// A site's resources, if it takes part: it is an edge site of this operator that is awake and accepts containers.
fn host(site: &SiteView) -> Option<Host> {
    let CapacityView { memory_bytes, cpu_m, .. } = site.capacity.as_ref().filter(|has| has.accepting && !has.stale)?;
    let amount = |of: fn(&ShareView) -> u64| Amount { memory: of(memory_bytes) as f64, cpu: of(cpu_m) as f64 };
    let is_awake_edge = site.placement.is_none_or(|its| its.class == SiteClass::Edge && !its.asleep);
    (is_awake_edge && !site.foreign && site.role != Role::Observer)
        .then(|| Host { total: amount(|its| its.total), taken: amount(|its| its.used.saturating_add(its.reserved)) })
}

/// Asks a group's site for its use, and for the sites to which it can move live and back. Also returns its memory.
async fn examine(
    api: &ApiClient,
    sites: &[SiteView],
    site: usize,
    members: &[ContainerView],
    out: Out,
) -> Result<(Unit, Bytes), ApiError> {
    let (first, mut memory, mut cpu, mut targets) = (&members[0], Bytes(0), 0.0, Vec::new());
    let asked = async {
        for member in members {
            let stats: StatsView = api.get(&["v1", "containers", &member.container.to_string(), "stats"], &[]).await?;
            if let Some(usage) = stats.usage {
                (memory, cpu) = (memory.plus(usage.memory_bytes), cpu + f64::from(usage.cpu_m.0));
            }
        }
        if members.iter().all(is_free) {
            let check: CheckView = api.get(&["v1", "containers", &first.container.to_string(), "check"], &[]).await?;
            let live = check.sites.iter().filter(|to| check.movable && to.verdict == PassageVerdict::LiveAndBack);
            let live = live.filter(|to| to.gets_it_unasked);
            targets.extend(live.filter_map(|to| sites.iter().position(|site| site.site == to.site)));
        }
        Ok::<(), ApiError>(())
    };
    match asked.await {
        Err(error @ ApiError::Refused(_)) => out.remark(&format!("{} stays: {}", first.name, chain(&error))),
        other => other?,
    }
    let fleet = first.fleet.clone().map(|name| (first.tenant.clone(), name));
    Ok((Unit { site, uses: Amount { memory: memory.0 as f64, cpu }, fleet, targets }, memory))
}

/// Whether nothing else decides a container's site: another operator, a client, a return, a move, an update or a constraint.
fn is_free(one: &ContainerView) -> bool {
    !one.foreign
        && one.clients.is_empty()
        && one.returns_to.is_none()
        && one.offer.is_none()
        && !one.updating
        && one.reason_to_stay().is_none()
}

impl PlannedMove {
    /// Makes the move and waits for its end. Returns why the container stayed, if it did.
    async fn run(&mut self, api: &ApiClient) -> Result<Option<String>, ApiError> {
        let (leader, request) = (self.leader.to_string(), Migrate { prefer: None, to: Some(self.target.to_string()) });
        let before: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
        let Offered { offer } = match api.post(&["v1", "containers", &leader, "migrate"], &request).await {
            Err(error @ ApiError::Refused(_)) => return Ok(Some(chain(&error))),
            answer => answer?,
        };
        self.offer = Some(offer);
        let stayed = poll_end(api, offer).await?;
        let ended = EndedOffer::read(api, offer, request.to.as_deref()).await?;
        if stayed.is_none() {
            self.loss = lost_memory(api, &ended.offer, &before).await?;
        }
        Ok(stayed.map(|why| ended.refusal().unwrap_or(why)))
    }
}

fn moves_table(moves: &[PlannedMove]) -> String {
    if moves.is_empty() {
        return "no live move would make the sites more even; a container that would restart moves only by `godwit migrate`\n".to_owned();
    }
    let row = |one: &PlannedMove| {
        let result = match (&one.stayed, one.offer) {
            (Some(why), _) => format!("stays: {why}"),
            (None, Some(_)) => one.loss.clone().unwrap_or_else(|| "moved".to_owned()),
            (None, None) => "would move".to_owned(),
        };
        vec![
            one.containers.join(", "),
            bytes(one.memory_bytes),
            one.source_name.clone(),
            one.target_name.clone(),
            result,
        ]
    };
    table(&["CONTAINERS", ">MEMORY", "FROM", "TO", "RESULT"], &moves.iter().map(row).collect::<Vec<_>>())
}
