//! `godwit migrate PROJECT`: moves the containers and groups of a Compose project, one handoff after another.
//!
//! Non-goal: atomicity. Each handoff has its own auction, and one that fails leaves the others as they are.

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_protocol::{ContainerId, OfferId, SiteId};
use serde::Serialize;

use super::{MigrateArgs, follow, offer};
use crate::api::resolve::{Candidate, one};
use crate::api::view::{ContainerState, ContainerView, OfferState, OfferView, SiteView};
use crate::client::ApiClient;
use crate::error::chain;
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;
use crate::terminal::output::table::{short, table};

/// The interval at which an offer is polled once the stream of events has ended.
const POLL: Duration = Duration::from_millis(250);

/// The result for one container, or one group.
#[derive(Debug, Serialize)]
struct ProjectMove {
    containers: Vec<String>,
    site: String,
    offer: Option<OfferId>,
    /// The reason why it has not moved.
    stayed: Option<String>,
    /// Whether `stayed` is an error that hides the outcome.
    #[serde(skip)]
    is_unknown: bool,
}

/// The containers of the project with this name.
pub(super) async fn containers(api: &ApiClient, name: &str) -> Result<Vec<ContainerView>, CliError> {
    let mut all: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    all.retain(|one| one.project.as_deref() == Some(name) && (!one.foreign || one.tenant.is_none() && one.local));
    if all.iter().any(|one| one.tenant.is_none()) {
        all.retain(|one| one.tenant.is_none());
    }
    if all.iter().any(|one| one.tenant != all[0].tenant) {
        return Err(CliError::Input {
            what: format!("the project `{name}`"),
            reason: "several tenants have one of this name".to_owned(),
            remedy: "log in as a user of its tenant, or migrate its containers by their ids".to_owned(),
        });
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}

/// Without a preferred site, the later handoffs prefer the winner of the first, if the command waits for it.
pub(super) async fn migrate(
    api: &ApiClient,
    project: &[ContainerView],
    args: &MigrateArgs,
    out: Out,
) -> Result<(), CliError> {
    let mut prefer = match &args.prefer {
        Some(name) => Some(site_named(api, name).await?),
        None => None,
    };
    let mut units = BTreeMap::<_, Vec<&ContainerView>>::new();
    project.iter().for_each(|one| units.entry(one.leader()).or_default().push(one));
    let mut units = Vec::from_iter(units.into_values());
    units.sort_by_key(|unit| unit[0].name.clone());
    let (mut moves, mut failures, waits) = (Vec::new(), 0, args.wait || out.is_terminal());
    let (api, mut is_site_away) = (&api.retrying(), false);
    for unit in units {
        let (containers, site) = (unit.iter().map(|one| one.name.clone()).collect(), unit[0].owner_name.clone());
        let stayed = reason_to_skip(&unit, prefer);
        let mut result = ProjectMove { containers, site, offer: None, stayed, is_unknown: false };
        if result.stayed.is_none() {
            if is_site_away {
                result.stayed = Some("it was not offered, because the site does not answer".to_owned());
            } else if let Err(error) = result.run(api, unit[0].leader(), &mut prefer, args, out).await {
                is_site_away = !matches!(error, ApiError::Refused(_));
                (result.stayed, result.is_unknown) = (Some(chain(&error)), is_site_away || result.offer.is_some());
            }
            failures += usize::from(result.stayed.is_some());
        }
        moves.push(result);
    }
    out.show(&moves, |moves| moves_table(moves, waits))?;
    match failures {
        0 => Ok(()),
        _ => {
            Err(CliError::Verdict(format!("{failures} handoff(s) of the project failed; `godwit offers` has remedies")))
        }
    }
}

impl ProjectMove {
    /// Offers a container or a group, and follows its handoff if the command waits. The first winner becomes the preferred site.
    async fn run(
        &mut self,
        api: &ApiClient,
        leader: ContainerId,
        prefer: &mut Option<SiteId>,
        args: &MigrateArgs,
        out: Out,
    ) -> Result<(), ApiError> {
        let mut notices = api.notices().await?;
        let offer = offer(api, &leader.to_string(), prefer.map(|site| site.to_string()), args.force).await?.offer;
        self.offer = Some(offer);
        if !args.wait && !out.is_terminal() {
            return Ok(());
        }
        let bar = out.progress(&self.containers.join(", "));
        let ended = match follow(api, &mut notices, offer, &bar).await {
            Ok(stayed) => Ok(stayed),
            // The handoff goes on without the stream of events.
            Err(_) => poll_end(api, offer).await,
        };
        bar.finish_and_clear();
        self.stayed = ended?;
        if self.stayed.is_none() {
            let done: OfferView = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
            (*prefer, self.site) = (prefer.or(done.winner), done.winner_name.unwrap_or_default());
            out.remark(&format!("{}: now at {}", self.containers.join(", "), self.site));
        }
        Ok(())
    }
}

/// Polls an offer until it has ended. Returns why the container stayed, if it did.
async fn poll_end(api: &ApiClient, offer: OfferId) -> Result<Option<String>, ApiError> {
    loop {
        let now: OfferView = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
        match now.state {
            OfferState::Done => return Ok(None),
            OfferState::Ended => return Ok(Some(now.ended.unwrap_or_default())),
            _ => tokio::time::sleep(POLL).await,
        }
    }
}

async fn site_named(api: &ApiClient, name: &str) -> Result<SiteId, ApiError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let sites: Vec<_> = sites.into_iter().map(|site| Candidate { id: site.site, name: site.name }).collect();
    one("site", name, &sites).map_err(ApiError::Refused)
}

fn reason_to_skip(unit: &[&ContainerView], prefer: Option<SiteId>) -> Option<String> {
    if Some(unit[0].owner) == prefer {
        Some("it is there already".to_owned())
    } else if unit.iter().all(|one| one.state == ContainerState::Stopped) {
        Some("it is stopped".to_owned())
    } else {
        unit[0].reason_to_stay().map(|constraints| format!("no other site is allowed ({constraints})"))
    }
}

fn moves_table(moves: &[ProjectMove], has_waited: bool) -> String {
    let row = |one: &ProjectMove| {
        let result = match (&one.stayed, one.offer) {
            (Some(why), _) if one.is_unknown => format!("unknown: {why}"),
            (Some(why), _) => format!("stays: {why}"),
            (None, Some(offer)) if !has_waited => format!("offered as {}", short(&offer)),
            (None, _) => "moved".to_owned(),
        };
        vec![one.containers.join(", "), one.site.clone(), result]
    };
    table(&["CONTAINERS", "SITE", "RESULT"], &moves.iter().map(row).collect::<Vec<_>>())
}
