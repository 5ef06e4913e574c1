//! The label and the parameter of ephemeral sites, which get no vote and are removed after a silence. Rules 5.
//!
//! The label is the site's own claim. It gives nobody a new right, because a member may always refuse a seat, and leave.

use crate::constraints::Label;
use crate::parameters::Definition;

/// The first rules version under which the label has an effect.
pub const RULES: u16 = 5;

/// The label of an ephemeral site.
pub const LABEL: &str = "godwit.ephemeral=true";

/// The silence after which an ephemeral site is removed. The default outlasts a reboot.
pub const SILENCE: Definition = Definition::number(
    "ephemeral_silence_ms",
    1_800_000,
    1_000,
    30 * 86_400_000,
    "Time for which an ephemeral site may be away before the mesh removes it, in milliseconds",
);

/// Whether a site's labels make it ephemeral under these rules.
#[must_use]
pub fn is_marked(rules: u16, labels: &[Label]) -> bool {
    rules >= RULES && labels.iter().any(is_label)
}

pub(crate) fn is_label(label: &Label) -> bool {
    LABEL.split_once('=') == Some((label.key.as_str(), label.value.as_str()))
}
