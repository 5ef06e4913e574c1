//! Begins and ends the drain of this site.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_config::storage::layout::DRAINED;
use godwit_ledger::state::Auction;
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::{ContainerId, SiteId};

use super::Commands;
use crate::loop_core::LoopCore;
use crate::problem::{stopping, unsaved};

impl Commands {
    /// Begins or ends the drain, and returns the containers that still depend on this site.
    pub(super) async fn drain(&self, on: bool) -> Result<Vec<ContainerId>, ApiProblem> {
        let begin = move |core: &mut LoopCore| {
            remember(&core.context.config.data_dir, on).map_err(unsaved)?;
            // The drain takes effect even if the site may have missed blocks, but then it cannot list its containers.
            let left = if on {
                core.check_awake().map(|()| still_at(&core.context.me, core.ledger.state()))
            } else {
                Ok(Vec::new())
            };
            Ok::<_, ApiProblem>((core.enqueue_operator(OperatorCommand::Drain(on)), left))
        };
        let (published, left) = self.event_loop.core(begin).await??;
        published.await.map_err(|_| stopping())?;
        self.volumes.note_drain();
        left
    }
}

/// Stores whether the site is drained, for its next start, and who began that, for its offers.
fn remember(data_dir: &Path, on: bool) -> std::io::Result<()> {
    let mark = data_dir.join(DRAINED);
    let create = || {
        let file = File::options().create(true).append(true).open(&mark)?;
        if file.metadata()?.len() == 0 {
            // A full disk must not prevent the drain.
            drop(serde_json::to_writer(&file, &acting::current()).map(|()| file.sync_all()));
        }
        Ok(())
    };
    match if on { create() } else { std::fs::remove_file(&mark) } {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    File::open(data_dir)?.sync_all()
}

/// The containers that keep a site from being empty: those that it owns, those that still need its pages for post-copy,
/// and those that it has won or bid for.
fn still_at(site: &SiteId, ledger: &godwit_ledger::state::State) -> Vec<ContainerId> {
    let owned = ledger.containers_of(site).map(|(id, _)| *id);
    let may_win = |auction: &Auction| auction.award.is_none() && auction.bids.iter().any(|(bidder, _)| bidder == site);
    let moving = ledger.offers().filter(|(_, auction)| auction.is_party(site) || may_win(auction));
    let left: BTreeSet<ContainerId> =
        owned.chain(moving.flat_map(|(_, auction)| ledger.group_members(&auction.body.container))).collect();
    left.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, bid, container, done, register, site};
    use godwit_protocol::Message;

    use super::*;

    #[test]
    fn a_site_is_not_empty_while_anything_of_a_container_is_there_alone() {
        let mut mesh = Mesh::new();
        let offer = mesh.received(1);
        mesh.say(0, Message::Register(register(2)));
        let left = |mesh: &Mesh| still_at(&site(0), &mesh.state);
        assert_eq!(left(&mesh), [container(1), container(2)], "one has left without all of its memory");
        mesh.say(1, done(offer));
        assert_eq!(left(&mesh), [container(2)]);
    }

    #[test]
    fn a_site_is_not_empty_while_a_container_may_come_to_it() {
        let mut mesh = Mesh::new();
        let offer = mesh.offered(1);
        let coming = |mesh: &Mesh| [1, 2].map(|n| still_at(&site(n), &mesh.state).len());
        assert_eq!(coming(&mesh), [0, 0]);
        for by in [1, 2] {
            mesh.say(by, bid(offer, 100 * u16::from(by)));
        }
        assert_eq!(coming(&mesh), [1, 1], "both have bid");
        mesh.say(3, bid(offer, 300));
        assert_eq!(coming(&mesh), [1, 0], "one of them has won");
    }
}
