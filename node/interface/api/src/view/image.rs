//! The list of a site's images, and the request for a pull.

use godwit_protocol::bounded::Text;
use godwit_protocol::{ImageId, Millis};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The named images of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageList {
    /// The images, sorted by name. A tenant gets its own uploads.
    pub images: Vec<ListedImage>,
    /// The largest archive that this site accepts; 0 if it accepts none.
    pub upload_limit_bytes: u64,
}

/// A named image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListedImage {
    /// The image's id: the digest of its configuration.
    #[schema(value_type = String)]
    pub image: ImageId,
    /// The names by which it can be deployed.
    pub names: Vec<String>,
    /// Its size, as the engine counts it.
    pub size_bytes: Option<u64>,
}

/// The request to pull an image again.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PullImage {
    /// The image's name.
    #[schema(value_type = String)]
    pub image: Text<255>,
    /// The registry is not asked if the site's last pull of the image is younger than this.
    #[serde(default)]
    #[schema(value_type = u64)]
    pub max_age_ms: Millis,
}
