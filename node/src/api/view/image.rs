//! The list of a site's images.

use godwit_protocol::ImageId;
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
