//! Lists, removes and prunes this site's images for a user.
//!
//! Invariant: a tenant learns no name of another's image or container, and removes only its own uploads.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::ImageAction;
use godwit_api::view::{ImageNeed, ImageNeedKind, ImageOrigin, SiteImages, StoredImage};
use godwit_containers::config::EngineKind;
use godwit_containers::containers::DiskOps;
use godwit_containers::image::full_name;

use super::names::{PRIVATE, tenant_prefix};
use crate::context::SiteContext;
use crate::disk::{Need, SurveyedImage};
use crate::problem::engine;

/// The fewest digits that name an image by its id.
const ID_DIGITS_MIN: usize = 4;

/// The most needs that are listed for one image, so that an answer fits a frame.
const NEEDS_MAX: usize = 32;

const KUBELET: &str = "these are the images in Godwit's store; the kubelet collects those in containerd";

/// A user's access to this site's images.
pub struct StoredImages<'a> {
    pub context: &'a SiteContext,
    pub tenant: Option<&'a str>,
    /// Whether the user is of this site. Others do not remove the images of the host's owner.
    pub is_local: bool,
}

impl StoredImages<'_> {
    /// Carries out an action, and returns the images that it has listed or removed.
    pub async fn act(&self, action: ImageAction) -> Result<SiteImages, ApiProblem> {
        let SiteContext { disk, config, me, .. } = self.context;
        let survey = disk.survey().await?;
        let seen: Vec<_> = survey.images.iter().filter_map(|image| Some((image, self.view(image)?))).collect();
        let mut notes = Vec::from_iter(matches!(config.engine, EngineKind::Kubernetes(_)).then(|| KUBELET.to_owned()));
        let (images, is_changed) = match action {
            ImageAction::List => (seen.into_iter().map(|(_, view)| view).collect(), false),
            ImageAction::Remove { image, dry_run } => (vec![self.remove(seen, &image, dry_run).await?], !dry_run),
            ImageAction::Prune { uploads, dry_run } => {
                let mut removed = Vec::new();
                for (image, view) in seen {
                    if !is_pruned(image, self.tenant, uploads) {
                        continue;
                    }
                    match if dry_run { Ok(()) } else { disk.remove_surveyed(image, "command").await } {
                        Ok(()) => removed.push(view),
                        Err(problem) => notes.push(format!("{} stays: {}", image.id.short(), problem.error)),
                    }
                }
                (removed, !dry_run)
            }
        };
        let is_staff = self.tenant.is_none();
        if is_changed && (is_staff || !images.is_empty()) {
            disk.clear_image_cache(is_staff).await;
            disk.save().await;
        }
        Ok(SiteImages {
            site: *me,
            site_name: self.context.name_of(me),
            used_bytes: if is_staff { disk.image_bytes() } else { images.iter().map(|image| image.size_bytes).sum() },
            limit_bytes: config.image_limit.filter(|_| is_staff),
            free_bytes: disk.free_for_images().await.filter(|_| is_staff),
            note: (!notes.is_empty()).then(|| notes.join("; ")),
            images,
        })
    }

    /// An image as the user sees it; none if it is hidden.
    fn view(&self, image: &SurveyedImage) -> Option<StoredImage> {
        let (prefix, is_staff) = (tenant_prefix(self.tenant), self.tenant.is_none());
        let is_own = |need: &Need| {
            is_staff
                || need.home.as_ref().is_some_and(|home| {
                    home.tenant.as_ref().map(|name| name.as_str()) == self.tenant && self.context.has_operator_of(home)
                })
        };
        let mut names: Vec<_> = image.names.iter().filter(|name| name.starts_with(&prefix)).cloned().collect();
        names.sort();
        // A service names any image that it likes, and so would reveal which of them the site has.
        let mut own = image.needs.iter().filter(|need| is_own(need) && need.kind != ImageNeedKind::Service).peekable();
        let is_uploader = is_staff || !names.is_empty() || is_upload_of(image, self.tenant);
        if !is_uploader && own.peek().is_none() {
            return None;
        }
        let reference = own.find_map(|need| need.reference.as_ref()).or(image.reference().filter(|_| is_staff));
        let shown = image.needs.iter().filter(|need| is_uploader || is_own(need));
        let mut needed_by: Vec<_> =
            shown.map(|need| ImageNeed { kind: need.kind, name: need.name.clone().filter(|_| is_own(need)) }).collect();
        needed_by.sort();
        needed_by.dedup();
        needed_by.truncate(NEEDS_MAX);
        Some(StoredImage {
            image: image.id,
            origin: if is_uploader && !is_staff { ImageOrigin::Uploaded } else { image.origin() },
            names,
            reference: reference.cloned(),
            size_bytes: image.bytes,
            last_used_ms: image.brought.as_ref().map(|brought| brought.last_used.0).filter(|ms| *ms > 0),
            needed_by,
        })
    }

    async fn remove(
        &self,
        mut seen: Vec<(&SurveyedImage, StoredImage)>,
        wanted: &str,
        dry_run: bool,
    ) -> Result<StoredImage, ApiProblem> {
        let views: Vec<_> = seen.iter().map(|(_, view)| view).collect();
        let (index, names) = find(&views, wanted, self.tenant)?;
        let (image, view) = seen.swap_remove(index);
        if view.origin == ImageOrigin::Host && !self.is_local {
            return Err(ApiProblem::new(Kind::Conflict, "the image belongs to the owner of the site's host")
                .remedy("run `godwit image rm` at that site"));
        }
        let keeps_a_name = !names.is_empty() && names.len() < image.names.len();
        // A service finds its image by name, and all others by id.
        if let Some(need) = view.needed_by.iter().find(|need| !keeps_a_name || need.kind == ImageNeedKind::Service) {
            return Err(ApiProblem::new(Kind::Conflict, format!("the {need} uses the image")).remedy(remedy(need.kind)));
        }
        if !dry_run && keeps_a_name {
            for name in &names {
                self.context.runtime.remove_image(image.id, Some(name.clone())).await.map_err(engine)?;
            }
        } else if !dry_run {
            self.context.disk.remove_surveyed(image, "command").await?;
        }
        Ok(if keeps_a_name { StoredImage { names, size_bytes: 0, ..view } } else { view })
    }
}

/// Whether all names that an upload has, or else had, are this tenant's. Without a tenant, whether none is a tenant's.
fn is_upload_of(image: &SurveyedImage, tenant: Option<&str>) -> bool {
    let former = image.brought.iter().flat_map(|brought| &brought.names).filter(|_| image.names.is_empty());
    let mut names = image.names.iter().chain(former).peekable();
    image.origin() == ImageOrigin::Uploaded
        && match tenant {
            Some(_) => names.peek().is_some() && names.all(|name| name.starts_with(&tenant_prefix(tenant))),
            None => names.all(|name| !name.starts_with(PRIVATE)),
        }
}

/// Whether a prune removes an image. An upload whose names have all passed to newer ones needs no `uploads`.
fn is_pruned(image: &SurveyedImage, tenant: Option<&str>, uploads: bool) -> bool {
    let is_replaced = image.names.is_empty() && image.brought.as_ref().is_some_and(|brought| !brought.names.is_empty());
    image.needs.is_empty()
        && match image.origin() {
            ImageOrigin::Pulled | ImageOrigin::Received => tenant.is_none(),
            ImageOrigin::Uploaded => (uploads || is_replaced) && is_upload_of(image, tenant),
            ImageOrigin::Host => false,
        }
}

/// The index of the image that a user means, with the names to remove.
fn find(images: &[&StoredImage], wanted: &str, tenant: Option<&str>) -> Result<(usize, Vec<String>), ApiProblem> {
    let spellings = [full_name(wanted), tenant_prefix(tenant) + &full_name(wanted)];
    let is_meant = |name: &String| spellings.contains(&full_name(name));
    for (index, image) in images.iter().enumerate() {
        if let Some(name) = image.names.iter().find(|name| is_meant(name)) {
            return Ok((index, vec![name.clone()]));
        }
    }
    let digits = wanted.trim_start_matches("sha256:");
    let mut found = images.iter().enumerate().filter(|(_, image)| {
        (digits.len() >= ID_DIGITS_MIN && image.image.to_string().starts_with(digits))
            || (image.names.is_empty() && image.reference.as_ref().is_some_and(is_meant))
    });
    match (found.next(), found.next()) {
        (Some((index, image)), None) => Ok((index, image.names.clone())),
        (Some(_), Some(_)) => Err(ApiProblem::new(Kind::Conflict, format!("`{wanted}` fits several images"))
            .remedy("give an id from `godwit image list`")),
        (None, _) => Err(ApiProblem::new(Kind::NotFound, format!("the site has no image `{wanted}`"))
            .remedy("`godwit image list --all-sites` lists the images")),
    }
}

const fn remedy(kind: ImageNeedKind) -> &'static str {
    match kind {
        ImageNeedKind::Container | ImageNeedKind::Home => "`godwit rm` the container first",
        ImageNeedKind::Handoff | ImageNeedKind::Operation => "try again when it has ended",
        ImageNeedKind::Standby => {
            "exclude the site with `godwit update NAME --sites`, or end the container's protection"
        }
        ImageNeedKind::WarmCopy => "try again when the copy has expired, after the site's `warm_ttl_ms`",
        ImageNeedKind::Revision => "it is kept until the revision leaves `godwit history`, or the container is removed",
        ImageNeedKind::Fleet => "it is kept until the revision leaves `godwit history`, or the fleet is removed",
        ImageNeedKind::Service => "remove the service's profile first: see `godwit profile list`",
    }
}

#[cfg(test)]
mod tests {
    use godwit_containers::image::book::{Arrival, BroughtImage};
    use godwit_protocol::ImageId;

    use super::*;

    const ACMES: &str = "tenants.invalid/acme/app:1";

    fn owned(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_prune_takes_only_the_callers_uploads_and_those_only_if_asked_or_replaced() {
        let pruned = |arrival, had: &[&str], has: &[&str]| {
            let brought = Some(BroughtImage { arrival, names: owned(had).into_iter().collect(), ..Default::default() });
            let image = SurveyedImage { id: ImageId([1; 32]), names: owned(has), bytes: 1, brought, needs: Vec::new() };
            let callers =
                [(None, false), (None, true), (Some("acme"), false), (Some("acme"), true), (Some("ac"), true)];
            callers.map(|(tenant, uploads)| u8::from(is_pruned(&image, tenant, uploads)))
        };
        assert_eq!(pruned(Arrival::Pulled, &["app:1"], &["app:1"]), [1, 1, 0, 0, 0]);
        assert_eq!(pruned(Arrival::Pulled, &["app:1"], &["app:1", "mine:1"]), [0; 5]);
        assert_eq!(pruned(Arrival::Uploaded, &["app:1"], &["app:1"]), [0, 1, 0, 0, 0]);
        assert_eq!(pruned(Arrival::Uploaded, &["app:1"], &[]), [1, 1, 0, 0, 0]);
        assert_eq!(pruned(Arrival::Uploaded, &[], &[]), [0, 1, 0, 0, 0]);
        assert_eq!(pruned(Arrival::Uploaded, &[ACMES], &[ACMES]), [0, 0, 0, 1, 0]);
        assert_eq!(pruned(Arrival::Uploaded, &[ACMES, "app:1"], &[ACMES, "app:1"]), [0; 5]);
    }

    #[test]
    fn an_image_is_found_by_name_then_by_id_or_reference_and_never_by_guess() {
        let image = |byte, names: &[&str]| StoredImage {
            image: ImageId([byte; 32]),
            names: owned(names),
            reference: Some("web".to_owned()),
            size_bytes: 0,
            origin: ImageOrigin::Received,
            last_used_ms: None,
            needed_by: Vec::new(),
        };
        let all = [&image(0xaa, &["redis:latest", ACMES]), &image(0xbb, &[]), &image(0xcc, &[])];
        let found = |count: usize, wanted, tenant| find(&all[..count], wanted, tenant).map_err(|problem| problem.kind);
        assert_eq!(found(3, "docker.io/library/redis", None), Ok((0, owned(&["redis:latest"]))));
        assert_eq!(found(3, "app:1", Some("acme")), Ok((0, owned(&[ACMES]))));
        assert_eq!(found(3, "sha256:aaaa", None), Ok((0, all[0].names.clone())));
        assert_eq!(found(2, "web:latest", None), Ok((1, Vec::new())));
        assert_eq!([found(3, "web", None), found(3, "bb", None)], [Err(Kind::Conflict), Err(Kind::NotFound)]);
    }
}
