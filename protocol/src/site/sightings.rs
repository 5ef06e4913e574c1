//! The recent whereabouts of a site's clients, for display.

use super::Site;
use crate::id::{ClientId, SiteId};
use crate::units::{Millis, Time};
use crate::vehicle::Position;

/// A client's attachment and position are shown for this long after its last message.
pub(super) const SHOWN: Millis = Millis(60_000);

/// The recent whereabouts of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// The site that the client is attached to.
    pub serving: Option<SiteId>,
    /// The client's last reported position.
    pub position: Option<Position>,
}

impl Site {
    /// The clients that this site has heard in the last minute.
    pub fn sightings(&self, now: Time) -> impl Iterator<Item = (ClientId, Sighting)> {
        self.tracks.iter().filter_map(move |(client, track)| Some((*client, track.sighting(now)?)))
    }
}
