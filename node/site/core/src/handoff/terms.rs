//! Announces a site's [`Terms`], as versions beside those of its streams.

use godwit_checkpoint::inventory::Terms;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::hosting::Verification;
use godwit_protocol::version::{StreamVersions, Streams};

const REPAIRS: &str = "repairs";
const CRIU_PATCHES: &str = "criu-patches";
const VERIFIER: &str = "verifier";

/// Adds a site's terms to its streams. A site of 0.4.0 refuses some moves to a site that lacks them.
pub fn announce(streams: Streams, own: Terms, verification: Verification) -> Streams {
    let versions = |(name, newest)| StreamVersions { name: Text::clipped(name), oldest: 0, newest, handoff: false };
    let added =
        [(REPAIRS, own.repairs), (CRIU_PATCHES, own.criu_patches), (VERIFIER, verification as u16)].map(versions);
    Streams(List::first(streams.0.into_inner().into_iter().chain(added)))
}

/// The terms in a site's announcement or bid.
pub fn announced(attributes: &Attributes) -> Terms {
    Terms::new(newest(attributes, REPAIRS), newest(attributes, CRIU_PATCHES))
}

/// Whether the site of an announcement or bid verifies the checkpoints of a source.
pub fn verifies(attributes: &Attributes, is_of_other_operator: bool) -> bool {
    newest(attributes, VERIFIER) >= if is_of_other_operator { Verification::Others } else { Verification::All } as u16
}

fn newest(attributes: &Attributes, name: &str) -> u16 {
    let Streams(streams) = attributes.get().unwrap_or_default();
    streams.iter().find(|one| one.name.as_str() == name).map_or(0, |one| one.newest)
}
