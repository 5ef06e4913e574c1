//! Sends a command on images to one site, or to all sites of the operator.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{ImageAction, ImageSites, Operation, Target};
use godwit_api::view::{ImageSiteFailure, SiteImages, StoredImageList};
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use godwit_protocol::bounded::Text;
use tokio::time::timeout;

use super::Commands;

/// The time that a site gets to list its images, and to remove them.
const LISTING: Duration = Duration::from_secs(30);
const REMOVING: Duration = Duration::from_secs(900);

impl Commands {
    pub async fn stored_images(
        self: Arc<Self>,
        sites: ImageSites,
        action: ImageAction,
        caller: Caller,
    ) -> Result<StoredImageList, ApiProblem> {
        let (mut list, me) = (StoredImageList::default(), self.context.me);
        if let ImageSites::One(name) = sites {
            let site = name.map_or(Ok(me), |name| self.context.site_named(&name))?;
            list.sites.push(self.images_at(site, &action, &caller).await?);
            return Ok(list);
        }
        let state = self.context.ledger.borrow().clone();
        let mut sites: Vec<_> = state.members().map(|member| (member.name.to_string(), member.site)).collect();
        sites.retain(|(_, site)| *site == me || state.is_eligible(site));
        sites.sort();
        let answers: Vec<_> = sites.iter().map(|(_, site)| self.images_if_own(*site, &action, &caller)).collect();
        let mut absent = None;
        for (answer, (site_name, _)) in join_all(answers).await.into_iter().zip(sites) {
            match answer {
                Ok(images) => list.sites.extend(images),
                Err(problem) if problem.kind == Kind::NotFound => absent = Some(problem),
                Err(problem) => list.failed.push(ImageSiteFailure { site_name, error: problem.error }),
            }
        }
        absent.filter(|_| list == StoredImageList::default()).map_or(Ok(list), Err)
    }

    async fn images_if_own(
        &self,
        site: SiteId,
        action: &ImageAction,
        caller: &Caller,
    ) -> Result<Option<SiteImages>, ApiProblem> {
        let is_own = self.volumes.is_operators(site, caller).await;
        // Only the site itself can name an operator that it has not declared.
        let may_be_own = is_own || self.context.ledger.borrow().operator_of(&site).is_none();
        if may_be_own && site != self.context.me && !self.context.net.is_reachable(&site) {
            return Err(ApiProblem::new(Kind::Unavailable, "the site is not connected"));
        }
        if is_own { self.images_at(site, action, caller).await.map(Some) } else { Ok(None) }
    }

    async fn images_at(&self, site: SiteId, action: &ImageAction, caller: &Caller) -> Result<SiteImages, ApiProblem> {
        let wait = scaled(if *action == ImageAction::List { LISTING } else { REMOVING });
        let operation = Operation::Images(caller.tenant.as_deref().map(Text::clipped), action.clone());
        timeout(wait, self.remote.ask(Target::Site(site), caller, operation)).await.map_err(|_| {
            ApiProblem::new(Kind::Timeout, format!("the site did not answer within {} s", wait.as_secs()))
                .remedy("run `godwit health` at that site")
        })?
    }
}
