//! Announces a site's [`Terms`], as versions beside those of its streams.

use godwit_checkpoint::inventory::Terms;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::version::{StreamVersions, Streams};

const REPAIRS: &str = "repairs";
const CRIU_PATCHES: &str = "criu-patches";

/// Adds a site's terms to its streams. No handoff needs them, so releases that lack them still bid.
pub fn announce(streams: Streams, own: Terms) -> Streams {
    let versions = |(name, newest)| StreamVersions { name: Text::clipped(name), oldest: 0, newest, handoff: false };
    let added = [(REPAIRS, own.repairs), (CRIU_PATCHES, own.criu_patches)].map(versions);
    Streams(List::first(streams.0.into_inner().into_iter().chain(added)))
}

/// The terms in a site's announcement or bid.
pub fn announced(attributes: &Attributes) -> Terms {
    let Streams(streams) = attributes.get().unwrap_or_default();
    let newest = |name| streams.iter().find(|one| one.name.as_str() == name).map_or(0, |one| one.newest);
    Terms::new(newest(REPAIRS), newest(CRIU_PATCHES))
}
