//! Asks for a container's offer, and reads what the site that the operator has named made of it.

use std::time::Duration;

use godwit_api::error::Kind;
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{ContainerView, Migrate, OfferState, OfferView, Offered, SiteView};
use godwit_daemon_core::history::describe::say;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::ApiError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::short;
use godwit_protocol::{OfferId, SiteId};

use super::MigrateArgs;

/// The interval at which an offer is polled.
const POLL: Duration = Duration::from_millis(250);

/// The longest wait for a move that is under way. One whose source or target is lost ends only by an operator's command.
const EARLIER_MOVE_WAIT: Duration = Duration::from_secs(600);

/// Offers a container; none if it is at the named site already. A command that waits also outwaits a move that is under way.
pub(super) async fn offer_when_settled(
    api: &ApiClient,
    container: &str,
    request: &Migrate,
    args: &MigrateArgs,
    out: Out,
) -> Result<Option<OfferId>, ApiError> {
    let flag = args.force.then_some("force").or(args.restart.then_some("restart"));
    let query = Vec::from_iter(flag.map(|flag| (flag, true.to_string())));
    // The offer that was in the way may have ended before the container is read.
    let (mut tries_again, end) = (!args.no_wait, tokio::time::Instant::now() + EARLIER_MOVE_WAIT);
    let mut awaited = None;
    loop {
        let conflict = match api.post_with(&["v1", "containers", container, "migrate"], &query, request).await {
            Err(ApiError::Refused(problem)) if problem.kind == Kind::Conflict => problem,
            answer => return answer.map(|Offered { offer }| Some(offer)),
        };
        let now: ContainerView = api.get(&["v1", "containers", container], &[]).await?;
        match (now.offer, request.to.as_ref().or(request.prefer.as_ref())) {
            (None, Some(site)) if site_named(api, site).await? == now.owner => return Ok(None),
            // A move may take a second offer, and other commands may wait too.
            (Some(open), _) if !args.no_wait && awaited.replace(open) != Some(open) => {
                let bar = out.progress(&format!("{} is moving already: offer {}", now.name, short(&open)));
                let ended = tokio::time::timeout_at(end, poll_end(api, open)).await;
                bar.finish_and_clear();
                ended.map_err(|_| ApiError::Refused(conflict))??;
            }
            _ if std::mem::take(&mut tries_again) => {}
            _ => return Err(ApiError::Refused(conflict)),
        }
    }
}

/// An offer that is over, with the id and name of the site that the operator has named.
pub(super) struct EndedOffer {
    pub offer: OfferView,
    named: Option<(SiteId, String)>,
}

impl EndedOffer {
    pub async fn read(api: &ApiClient, offer: OfferId, site: Option<&str>) -> Result<Self, ApiError> {
        let offer = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
        let Some(name) = site else { return Ok(Self { offer, named: None }) };
        let sites = sites(api).await?;
        let id = one("site", name, &sites).map_err(ApiError::Refused)?;
        Ok(Self { offer, named: sites.into_iter().find(|site| site.id == id).map(|site| (id, site.name)) })
    }

    /// Why the named site does not have the container, unless the offer's own end says that.
    pub fn refusal(&self) -> Option<String> {
        let ((site, name), offer) = (self.named.as_ref()?, &self.offer);
        if let Some(decline) = offer.declines.iter().find(|decline| decline.site == *site) {
            Some(format!("{name} has declined: {}", say(&decline.reason)))
        } else if offer.bids.iter().all(|bid| bid.site != *site) {
            Some(format!("{name} has not answered"))
        } else {
            (offer.winner != Some(*site)).then(|| format!("the attempt at {name} has failed"))
        }
    }

    /// The offer without the answers of the other sites.
    pub fn of_named_site(mut self) -> OfferView {
        let named = self.named.map(|(site, _)| site);
        self.offer.bids.retain(|bid| Some(bid.site) == named);
        self.offer.declines.retain(|decline| Some(decline.site) == named);
        self.offer
    }
}

/// Polls an offer until it has ended. Returns why the container stayed, if it did.
pub(super) async fn poll_end(api: &ApiClient, offer: OfferId) -> Result<Option<String>, ApiError> {
    loop {
        let now: OfferView = api.get(&["v1", "offers", &offer.to_string()], &[]).await?;
        match now.state {
            OfferState::Done => return Ok(None),
            OfferState::Ended => return Ok(Some(now.ended.unwrap_or_default())),
            _ => tokio::time::sleep(POLL).await,
        }
    }
}

pub(super) async fn site_named(api: &ApiClient, name: &str) -> Result<SiteId, ApiError> {
    one("site", name, &sites(api).await?).map_err(ApiError::Refused)
}

async fn sites(api: &ApiClient) -> Result<Vec<Candidate<SiteId>>, ApiError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    Ok(sites.into_iter().map(|site| Candidate { id: site.site, name: site.name }).collect())
}
