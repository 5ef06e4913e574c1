//! Tells a tag that has moved on from one that has stayed behind.
//!
//! Each site has its own tags, and an image travels without its name. So after a release from one site, the others may still have
//! the previous image under the same name.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::lasting::{IMAGE, IMAGE_KEPT};
use godwit_api::revision::{ImageWish, RevisionDraft};
use godwit_api::view::STALE_TAG;
use godwit_containers::config::EngineKind;
use godwit_containers::engine::docker::image_dates;
use godwit_containers::image::book::Arrival;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::record::revision::{FIRST_REVISION, RevisionOutcome};
use godwit_protocol::{ContainerId, ImageId, Millis, SiteId, Time};
use time::{Date, Month};

use super::Commands;

/// The age up to which a tag counts as new if nothing says how old the running image is.
const RECENT: Millis = Millis(3_600_000);

/// The image of a revision that has been in force, and the time and the site of that revision, where the ledger has them.
pub(crate) struct PastImage {
    image: ImageId,
    at: Option<Time>,
    by: Option<SiteId>,
}

impl PastImage {
    /// A rollback chooses no image, so it is left out.
    pub(super) fn of_container(state: &State, container: &ContainerId) -> Vec<Self> {
        let home = state.home(container).map(|home| home.site);
        let revisions = state.revisions(container).into_iter().enumerate();
        let chosen = revisions.filter(|(index, its)| {
            *index == 0
                || its.returns_to.is_none() && matches!(its.outcome, RevisionOutcome::Kept | RevisionOutcome::OnTrial)
        });
        chosen
            .map(|(index, its)| {
                // The oldest revision that the ledger still has may have kept the image of an earlier one.
                let by = if its.number == FIRST_REVISION { home } else { its.by.filter(|_| index > 0) };
                Self { image: its.image.id, at: its.at, by }
            })
            .collect()
    }

    pub(crate) fn of_fleet(fleet: &Fleet) -> Vec<Self> {
        let revisions = fleet.revisions.iter().enumerate().filter(|(_, its)| its.number <= fleet.rollout.target);
        revisions
            .map(|(index, its)| {
                let by = Some(its.home.site).filter(|_| index > 0 || its.number == FIRST_REVISION);
                Self { image: its.release.image.id, at: Some(its.at), by }
            })
            .collect()
    }
}

impl Commands {
    /// Lets a draft keep the `present` image if this site has an older one under the same name, and returns the note on that. A
    /// request for that very name is refused.
    pub(crate) async fn pass_over_stale_tag(
        &self,
        draft: &mut RevisionDraft,
        present: ImageId,
        history: &[PastImage],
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
        if !matters || !is_same_name && !is_files_name || name.contains("sha256:") {
            return Ok(None);
        }
        let Some(own) = self.own_image(name.clone()).await.filter(|own| *own != present) else { return Ok(None) };
        let kept_at = draft.present.options.labels.get(IMAGE_KEPT).and_then(|time| time.parse().ok()).map(Time);
        if !self.is_stale((&name, own), (present, kept_at), history).await {
            return Ok(None);
        }
        let reason = format!("{STALE_TAG} {name} is older than the image that runs");
        let remedy = format!("build or pull it again here, or go back to it with `godwit update --image sha256:{own}`");
        if draft.image == ImageWish::Named && is_same_name {
            return Err(ApiProblem::new(Kind::Conflict, reason).remedy(remedy));
        }
        draft.image = ImageWish::Present;
        Ok(Some(format!("{reason}, which therefore stays; {remedy}")))
    }

    async fn is_stale(
        &self,
        (name, own): (&str, ImageId),
        (present, kept_at): (ImageId, Option<Time>),
        history: &[PastImage],
    ) -> bool {
        let is_change = |at: &usize| history[*at].image == present && (*at == 0 || history[at - 1].image != present);
        let (earlier, choice) = history.split_at((0..history.len()).rfind(is_change).unwrap_or(0));
        let (chosen_at, chosen_by) = choice.first().map_or((None, None), |its| (its.at, its.by));
        // A container that was recreated with its image has its site as its home, which has not chosen that image.
        let (chosen_at, chosen_by) = if kept_at.is_some() { (kept_at, None) } else { (chosen_at, chosen_by) };
        let (is_received, pulled) = {
            let book = self.context.runtime.image_book.images();
            let is_received = book.get(&present).is_some_and(|its| its.arrival == Arrival::Received);
            (is_received, book.get(&own).and_then(|its| its.last_pulled))
        };
        // The name has stood for the present image at this site, and so has moved since.
        if chosen_by == Some(self.context.me) && !is_received {
            return false;
        }
        let has_run = earlier.iter().any(|its| its.image == own);
        let [built, tagged] = self.image_times(name).await;
        let Some(named) = built.max(tagged).max(pulled) else { return has_run };
        let present_built = if has_run { None } else { self.image_times(&format!("sha256:{present}")).await[0] };
        named < present_built.or(chosen_at).unwrap_or_else(|| Time(now().0.saturating_sub(RECENT.0)))
    }

    /// The times at which an image was built and last tagged. Only Docker tells them.
    async fn image_times(&self, image: &str) -> [Option<Time>; 2] {
        let EngineKind::Docker(socket) = &self.context.config.engine else { return [None; 2] };
        image_dates(socket, image).await.unwrap_or_default().map(|date| parse_date(&date?))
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
