//! The order by which a site has a container's owner check or make a revision.

use godwit_protocol::bounded::Text;
use godwit_protocol::record::revision::Revision;
use godwit_protocol::{ImageId, Millis, Signed};
use serde::{Deserialize, Serialize};

use crate::view::Deploy;

/// An order for a revision. Without `signed` the owner only checks it, and gets its image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevisionOrder {
    pub deploy: Deploy,
    /// The revision that `deploy` was derived from.
    pub base: u32,
    pub image: ImageChoice,
    /// The sender's image for it, if it has one, and the sender's architecture.
    pub offered: Option<(ImageId, Text<32>)>,
    pub trial: TrialOptions,
    pub signed: Option<Signed<Revision>>,
}

/// The way in which the owner finds a revision's image, if the sender offers none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ImageChoice {
    /// The image that the container has.
    Present,
    /// The image of the deployment's reference, which is pulled if it is absent.
    Named,
    /// This image, from a site that has run it, or by the reference.
    Exact(ImageId),
}

/// The fields of a [`Revise`](crate::view::Revise) that govern the trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools)] // They are independent flags.
pub struct TrialOptions {
    pub start: bool,
    pub job: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub start_first: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub roll_back: bool,
    pub timeout: Option<Millis>,
}
