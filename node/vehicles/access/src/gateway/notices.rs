//! Decides which notices a client gets about its containers, and when.

use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::List;
use godwit_protocol::handoff::files::FileMove;

use super::Site;
use crate::message::{ContainerNotices, Notice};

/// The pongs with which the end of all notices is repeated, since datagrams may be lost.
const REPETITIONS: u8 = 4;

/// The notices about those of these containers that sleep or are about to move.
pub(super) fn of(state: &State, site: &dyn Site, containers: &[ContainerId]) -> Vec<Notice> {
    let notice = |id: &ContainerId| {
        let offer = state.container(&state.leader(id))?.open;
        let auction = offer.and_then(|offer| state.offer(&offer));
        let moving_to = auction.and_then(|its| its.winner().or(its.body.approached()));
        // Neither owner reports on a container while it changes hands.
        let files: Option<FileMove> = offer.and_then(|offer| state.offer_attributes(&offer)?.offer.get());
        let is_asleep = files.is_some_and(|files| files.is_asleep) || site.is_asleep(state.container(id)?);
        (is_asleep || moving_to.is_some()).then_some(Notice { container: *id, is_asleep, moving_to })
    };
    containers.iter().filter_map(notice).collect()
}

/// The notices that a client was last sent.
#[derive(Default)]
pub(super) struct Noticed {
    last: Vec<Notice>,
    echo: u64,
    repetitions: u8,
}

impl Noticed {
    /// The message to send now: with a pong if there are notices, and at once if they have changed.
    pub fn update(&mut self, notices: Vec<Notice>, ping: Option<u64>) -> Option<ContainerNotices> {
        self.echo = ping.unwrap_or(self.echo);
        if notices != self.last {
            (self.last, self.repetitions) = (notices, REPETITIONS);
        } else if ping.is_none() || notices.is_empty() && self.repetitions == 0 {
            return None;
        }
        self.repetitions = self.repetitions.saturating_sub(1);
        Some(ContainerNotices { echo: self.echo, notices: List::first(self.last.iter().copied()) })
    }
}
