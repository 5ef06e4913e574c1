//! Tells a tag that has moved on from one that has stayed behind.
//!
//! Each site has its own tags, and an image travels without its name. So after a release from one site, the others may still have
//! the previous image under the same name.
//!
//! Invariant: the images' own build times decide, and no site's clock or time of tagging does.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::lasting::IMAGE;
use godwit_api::operation::{Operation, Target};
use godwit_api::revision::{ImageWish, RevisionDraft};
use godwit_containers::containers::UpdateOps;
use godwit_containers::image::book::Arrival;
use godwit_daemon_core::problem::engine;
use godwit_ledger::state::State;
use godwit_protocol::{ContainerId, ImageId, SiteId, Time};
use time::{Date, Month};

use super::{Revisions, stored};

/// The owners of the containers that run an image, and the homes of the fleets that do.
fn sites_with(state: &State, image: ImageId) -> BTreeSet<SiteId> {
    let runs_it = |id: &ContainerId| stored(state, id, state.revision(id)).is_some_and(|its| its.image.id == image);
    let owners = state.containers().filter(|(id, _)| runs_it(id)).map(|(_, known)| known.owner);
    let fleets = state.fleets().filter(|fleet| fleet.target().release.image.id == image);
    owners.chain(fleets.map(|fleet| fleet.home().site)).collect()
}

impl Revisions {
    /// Lets a draft keep the `present` image if this site has an older one under the same name, and returns the note on that. A
    /// request for that very name is refused.
    pub async fn pass_over_stale_tag(
        &self,
        draft: &mut RevisionDraft,
        present: ImageId,
    ) -> Result<Option<String>, ApiProblem> {
        let name = draft.deploy.image.to_string();
        let is_same_name = draft.deploy.image == draft.present.image;
        // `apply` names the image by its id when it recreates a container with the image that it had.
        let is_files_name = draft.present.image.as_str().starts_with("sha256:")
            && draft.present.options.labels.get(IMAGE) == Some(&name);
        let matters = match draft.image {
            ImageWish::Refreshed | ImageWish::Named => true,
            ImageWish::Present => draft.is_dry_run,
            ImageWish::Pulled | ImageWish::OfRevision(_) => false,
        };
        if !matters || draft.allows_older || !is_same_name && !is_files_name || name.contains("sha256:") {
            return Ok(None);
        }
        let Some(own) = self.deployments.own_image(name.clone()).await.filter(|own| *own != present) else {
            return Ok(None);
        };
        let Some(age) = self.staleness(own, present).await else { return Ok(None) };
        let reason = format!("this site's image {name} is {age} than the image that runs");
        let remedy = format!(
            "get a newer one here, or run this one with `godwit update --image sha256:{own}` or `godwit apply --build`"
        );
        if draft.image == ImageWish::Named && is_same_name {
            return Err(ApiProblem::new(Kind::Conflict, reason).remedy(remedy));
        }
        draft.image = ImageWish::Present;
        Ok(Some(format!("{reason}, which therefore stays; {remedy}")))
    }

    /// How this site's `own` image compares with the `present` one, in words; none if it is to replace that.
    async fn staleness(&self, own: ImageId, present: ImageId) -> Option<&'static str> {
        let here = self.build_time(present).await;
        let present_built = match &here {
            Ok(built) => *built,
            Err(_) => self.ask_build_time(present).await,
        };
        let own_built = self.build_time(own).await.ok().flatten();
        match own_built.zip(present_built).map(|(own, present)| own.cmp(&present)) {
            Some(Ordering::Greater) => None,
            Some(Ordering::Less) => Some("older"),
            // Reproducible builds all have one time. At the site from which the present image came, the name has moved on.
            Some(Ordering::Equal) | None => {
                let arrival = self.context.runtime.image_book.images().get(&present).map(|its| its.arrival);
                (here.is_err() || arrival == Some(Arrival::Received)).then_some("not known to be newer")
            }
        }
    }

    /// Fails if this site lacks the image.
    async fn build_time(&self, image: ImageId) -> Result<Option<Time>, ApiProblem> {
        Ok(self.context.runtime.image_built(image).await.map_err(engine)?.as_deref().and_then(parse_date))
    }

    async fn ask_build_time(&self, image: ImageId) -> Option<Time> {
        let sites = sites_with(&self.context.ledger.borrow(), image);
        for site in sites.into_iter().filter(|site| *site != self.context.me) {
            let (caller, question) = (Caller::local(), Operation::ImageBuilt(image));
            if let Ok(built) = self.remote.ask::<Option<Time>>(Target::Site(site), &caller, question).await {
                return built;
            }
        }
        None
    }

    /// Answers only for an image that the ledger places here, so that no member learns which others this site has.
    pub async fn tell_build_time(&self, image: ImageId) -> Result<Option<Time>, ApiProblem> {
        let sites = sites_with(&self.context.ledger.borrow(), image);
        if !sites.contains(&self.context.me) {
            return Err(ApiProblem::new(Kind::NotFound, "no container or fleet of this site runs that image"));
        }
        self.build_time(image).await
    }
}

/// Reads RFC 3339. None before 1970, which Docker gives for "never".
fn parse_date(text: &str) -> Option<Time> {
    let number = |text: &str, from: usize, length: usize| text.get(from..from + length)?.parse::<u8>().ok();
    let day = Date::from_calendar_date(
        text.get(..4)?.parse().ok()?,
        Month::try_from(number(text, 5, 2)?).ok()?,
        number(text, 8, 2)?,
    );
    let local = day.ok()?.with_hms(number(text, 11, 2)?, number(text, 14, 2)?, number(text, 17, 2)?).ok()?;
    let rest = text.get(19..)?;
    let (fraction, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let ahead_s = match zone {
        "Z" => 0,
        _ => {
            (i64::from(number(zone, 1, 2)?) * 60 + i64::from(number(zone, 4, 2)?))
                * if zone.starts_with('-') { -60 } else { 60 }
        }
    };
    let millis: u64 = format!("{:0<3.3}", fraction.trim_start_matches('.')).parse().ok()?;
    Some(Time(u64::try_from(local.assume_utc().unix_timestamp() - ahead_s).ok()? * 1000 + millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_dates_are_read_in_any_zone() {
        for (text, expected) in [
            ("1970-01-02T00:00:00Z", Some(86_400_000)),
            ("1970-01-02T01:30:00.5+01:30", Some(86_400_500)),
            ("1970-01-01T23:00:00.123456789-01:00", Some(86_400_123)),
            ("0001-01-01T00:00:00Z", None),
            ("", None),
        ] {
            assert_eq!(parse_date(text), expected.map(Time), "{text}");
        }
    }
}
