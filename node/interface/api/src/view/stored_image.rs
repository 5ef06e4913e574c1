//! The images that sites store, what needs them, and the requests that remove them.

use godwit_protocol::{ImageId, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The images that sites store, or have removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredImageList {
    /// The sites that answered, by name.
    pub sites: Vec<SiteImages>,
    /// With `all_sites`, the sites that refused or did not answer.
    pub failed: Vec<ImageSiteFailure>,
}

/// The images of one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SiteImages {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub site_name: String,
    /// The size of its pulled and received images and of its layer cache. For a tenant, the size of the listed images.
    pub used_bytes: u64,
    /// Its bound on that size, if it has one. A tenant gets none.
    pub limit_bytes: Option<u64>,
    /// The free space of its engine's disk. A tenant gets none.
    pub free_bytes: Option<u64>,
    /// A remark on the images that the list leaves out, or that could not be removed.
    pub note: Option<String>,
    /// The images, most recently used first.
    pub images: Vec<StoredImage>,
}

/// A site that has refused a command on its images, or did not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageSiteFailure {
    /// The site's name.
    pub site_name: String,
    /// The reason.
    pub error: String,
}

/// An image at a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoredImage {
    /// The image's id: the digest of its configuration.
    #[schema(value_type = String)]
    pub image: ImageId,
    /// Its names at the site. An image from another site has none.
    pub names: Vec<String>,
    /// The reference by which its last container named it.
    pub reference: Option<String>,
    /// Its disk space, with the layers that it shares; 0 if only one of its names is removed.
    pub size_bytes: u64,
    /// The way by which it came.
    pub origin: ImageOrigin,
    /// The time of its arrival, or at which a container last had it, in ms since 1970.
    pub last_used_ms: Option<u64>,
    /// The reasons for which the site keeps it.
    pub needed_by: Vec<ImageNeed>,
}

/// The way by which an image came to a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ImageOrigin {
    /// Godwit pulled it from a registry.
    Pulled,
    /// Another site sent it.
    Received,
    /// A user loaded it. It may exist nowhere else, and is never collected.
    Uploaded,
    /// The host's owner brought or named it. It is never collected or pruned.
    Host,
}

/// A reason to keep an image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct ImageNeed {
    /// The kind of the need.
    pub kind: ImageNeedKind,
    /// The name of the container or the service, if the caller may know it.
    pub name: Option<String>,
}

/// The kinds of reasons to keep an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ImageNeedKind {
    /// A container at the site, running or not.
    Container,
    /// A container that is moving to or from the site.
    Handoff,
    /// A container that the site may have to take over.
    Standby,
    /// A container of which the site has a warm copy.
    WarmCopy,
    /// A container that has left its home, where `godwit abandon --restart` would start it.
    Home,
    /// A revision to which a container can be rolled back.
    Revision,
    /// A service that the site may start.
    Service,
    /// A deployment, an update or a transfer in progress.
    Operation,
    /// A revision of a fleet, which other sites may fetch from this one.
    Fleet,
}

impl std::fmt::Display for ImageNeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = match self.kind {
            ImageNeedKind::Container => "container",
            ImageNeedKind::Handoff => "handoff of",
            ImageNeedKind::Standby => "standby of",
            ImageNeedKind::WarmCopy => "warm copy of",
            ImageNeedKind::Home => "home of",
            ImageNeedKind::Revision => "earlier revision of",
            ImageNeedKind::Service => "service",
            ImageNeedKind::Fleet => "fleet",
            ImageNeedKind::Operation => return f.write_str("operation in progress"),
        };
        write!(f, "{kind} {}", self.name.as_deref().unwrap_or("(not yours)"))
    }
}

/// A request to remove an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveImage {
    /// The image's name or reference, or at least four digits of its id.
    pub image: String,
    /// The site's name or id prefix; this site if absent.
    pub site: Option<String>,
    /// Whether all of the operator's sites are meant.
    #[serde(default)]
    pub all_sites: bool,
    /// Whether to answer without removing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request to remove the images that Godwit brought and that nothing needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PruneImages {
    /// The site's name or id prefix; this site if absent.
    pub site: Option<String>,
    /// Whether all of the operator's sites are meant.
    pub all_sites: bool,
    /// Whether to answer without removing anything.
    pub dry_run: bool,
    /// Whether to remove the caller's uploads too, which may exist nowhere else.
    pub uploads: bool,
}
