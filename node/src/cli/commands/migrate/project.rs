//! `godwit migrate PROJECT`: moves the containers and groups of a Compose project, one handoff after another.
//!
//! Non-goal: atomicity. Each handoff has its own auction, and one that fails leaves the others as they are.

use godwit_api::view::{ContainerState, ContainerView, Migrate, OfferView};
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{short, table};
use godwit_protocol::{ContainerId, OfferId, SiteId};
use serde::Serialize;

use super::request::{EndedOffer, offer_when_settled, poll_end, site_named};
use super::{MigrateArgs, follow};
use crate::cli::losses::lost_memory;
use crate::cli::subjects;

const IS_THERE: &str = "it is there already";

/// The result for one container, or one group.
#[derive(Debug, Serialize)]
struct ProjectMove {
    containers: Vec<String>,
    site: String,
    offer: Option<OfferId>,
    /// The reason why it has not moved.
    stayed: Option<String>,
    /// The loss of memory with which it has moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    loss: Option<String>,
    /// Whether `stayed` is an error that hides the outcome.
    #[serde(skip)]
    is_unknown: bool,
    /// Whether it stayed because it is at the wanted site.
    #[serde(skip)]
    is_there: bool,
}

/// Without a preferred site, the later handoffs prefer the winner of the first, if the command waits for it.
pub(super) async fn migrate(
    api: &ApiClient,
    project: &[ContainerView],
    args: &MigrateArgs,
    out: Out,
) -> Result<(), CliError> {
    let mut prefer = match args.site() {
        Some(name) => Some(site_named(api, name).await?),
        None => None,
    };
    let mut moves = Vec::new();
    let (api, mut is_site_away) = (&api.retrying(), false);
    for unit in subjects::groups(project) {
        let (containers, site) = (unit.iter().map(|one| one.name.clone()).collect(), unit[0].owner_name.clone());
        let is_there = Some(unit[0].owner) == prefer && unit[0].offer.is_none();
        let stayed = if is_there { Some(IS_THERE.to_owned()) } else { reason_to_skip(&unit) };
        let mut result = ProjectMove { containers, site, offer: None, stayed, loss: None, is_unknown: false, is_there };
        if result.stayed.is_none() {
            if is_site_away {
                result.stayed = Some("it was not offered, because the site does not answer".to_owned());
            } else if let Err(error) = result.run(api, unit[0].leader(), project, &mut prefer, args, out).await {
                is_site_away = !matches!(error, ApiError::Refused(_));
                (result.stayed, result.is_unknown) = (Some(chain(&error)), is_site_away || result.offer.is_some());
            }
        }
        moves.push(result);
    }
    out.show(&moves, |moves| moves_table(moves, !args.no_wait))?;
    let has_failed = |one: &&ProjectMove| one.loss.is_some() || one.stayed.is_some() && !one.is_there;
    match moves.iter().filter(has_failed).count() {
        0 => Ok(()),
        failures => {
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
        before: &[ContainerView],
        prefer: &mut Option<SiteId>,
        args: &MigrateArgs,
        out: Out,
    ) -> Result<(), ApiError> {
        let mut notices = api.notices().await?;
        let site = prefer.map(|site| site.to_string());
        let request = match args.to {
            Some(_) => Migrate { prefer: None, to: site },
            None => Migrate { prefer: site, to: None },
        };
        self.offer = offer_when_settled(api, &leader.to_string(), &request, args, out).await?;
        let Some(offer) = self.offer else {
            let now: ContainerView = api.get(&["v1", "containers", &leader.to_string()], &[]).await?;
            (self.site, self.stayed, self.is_there) = (now.owner_name, Some(IS_THERE.to_owned()), true);
            return Ok(());
        };
        if args.no_wait {
            return Ok(());
        }
        let bar = out.progress(&self.containers.join(", "));
        let ended = match follow(api, &mut notices, offer, &bar, out).await {
            Ok(stayed) => Ok(stayed),
            // The handoff goes on without the stream of events.
            Err(_) => poll_end(api, offer).await,
        };
        bar.finish_and_clear();
        self.stayed = ended?;
        if self.stayed.is_none() {
            let done: OfferView = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
            self.loss = lost_memory(api, &done, before).await?;
            (*prefer, self.site) = (prefer.or(done.winner), done.winner_name.unwrap_or_default());
            out.remark(&format!("{}: now at {}", self.containers.join(", "), self.site));
        } else if let Some(refusal) = EndedOffer::read(api, offer, request.to.as_deref()).await?.refusal() {
            self.stayed = Some(refusal);
        }
        Ok(())
    }
}

fn reason_to_skip(unit: &[&ContainerView]) -> Option<String> {
    if unit.iter().all(|one| one.state == ContainerState::Stopped && !one.moves_as_files) {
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
            (None, _) => one.loss.clone().unwrap_or_else(|| "moved".to_owned()),
        };
        vec![one.containers.join(", "), one.site.clone(), result]
    };
    table(&["CONTAINERS", "SITE", "RESULT"], &moves.iter().map(row).collect::<Vec<_>>())
}
