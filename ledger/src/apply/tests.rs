//! Tests of each kind of record: its effect when its preconditions hold, and every way to violate one.
//!
//! `refuses` checks that mempool, proposer and validator agree, and that a refused record leaves no trace.

mod amendment;
mod approaching;
mod bidding;
mod clients;
mod clock;
mod clusters;
mod constraints;
mod containers;
mod early;
mod every_record;
mod evidence;
mod fleets;
mod groups;
mod handoffs;
mod homes;
mod in_step;
mod lan;
mod membership;
mod placement;
mod profiles;
mod random;
mod receipts;
mod returns;
mod revisions;
mod rotation;
mod strangers;
mod succession;
mod takeover;
mod time;
mod users;
mod volumes;

use godwit_protocol::Message;

use crate::refusal::Refusal;
use crate::testing::Mesh;

/// Each message, by its author, is refused as it should be.
fn refuses(mesh: &mut Mesh, cases: Vec<(u8, Message, Refusal)>) {
    for (by, message, refusal) in cases {
        let described = format!("{message:?} by site {by}");
        assert_eq!(mesh.refusal(by, message), refusal, "{described}");
    }
}
