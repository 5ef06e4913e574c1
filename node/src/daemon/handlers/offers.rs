//! Starts a migration or a drain at an operator's request.

use std::collections::BTreeSet;
use std::fs::File;

use godwit_ledger::state::Auction;
use godwit_protocol::site::{self, OperatorCommand};
use godwit_protocol::{ContainerId, OfferId, RecordId, SiteId};
use tokio::sync::oneshot;

use super::settled;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::clock::now;
use crate::daemon::{Fatal, Host};
use crate::storage::layout::DRAINED;

impl Host {
    pub(super) fn migrate(
        &mut self,
        container: ContainerId,
        prefer: Option<SiteId>,
        reply: Reply<OfferId>,
    ) -> Result<(), Fatal> {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            reply.send(Err(fault));
            return Ok(());
        }
        if !self.ledger.state().is_eligible(&self.me) {
            reply.send(Err(ApiProblem::new(
                Kind::Conflict,
                "this site may not offer containers: see its role in `godwit status`",
            )));
            return Ok(());
        }
        if !self.site.is_movable(&container) {
            let why = if self.site.has_criu() {
                "this site cannot checkpoint the container's GPU state"
            } else {
                "this site cannot checkpoint a stateful container: its CRIU is missing, too old, or fails on this kernel"
            };
            let remedy = "`godwit doctor` says what is missing; restart godwit once that is fixed";
            reply.send(Err(ApiProblem::new(Kind::Conflict, why).remedy(remedy)));
            return Ok(());
        }
        let effects = self.site.step(now(), site::Input::Operator(OperatorCommand::Migrate { container, prefer }));
        match self.apply_effects(effects)?.first() {
            Some(offer) => {
                let offer = *offer;
                let (fate, told) = oneshot::channel();
                self.waiting.insert(RecordId(offer.0), fate);
                tokio::spawn(async move { reply.send(settled(told.await).map(|()| offer)) });
            }
            None => {
                let fault = ApiProblem::new(Kind::Conflict, "an offer for the container is already pending");
                reply.send(Err(fault.remedy("watch it with `godwit offers`")));
            }
        }
        Ok(())
    }

    pub(super) fn drained(&mut self, on: bool, reply: Reply<Vec<ContainerId>>) -> Result<(), Fatal> {
        if let Err(error) = self.remember_drain(on) {
            reply.send(Err(ApiProblem::failed(&error)
                .remedy("free space on the data directory's disk or repair it, then try again")));
            return Ok(());
        }
        let effects = self.site.step(now(), site::Input::Operator(OperatorCommand::Drain(on)));
        self.apply_effects(effects)?;
        self.observe();
        // The wish holds, but a site that may have missed what was decided does not know what it has.
        let left = if on { self.is_aware().map(|()| still_at(&self.me, self.ledger.state())) } else { Ok(Vec::new()) };
        reply.send(left);
        Ok(())
    }

    fn remember_drain(&self, on: bool) -> std::io::Result<()> {
        let folder = &self.context.config.data_dir;
        let mark = folder.join(DRAINED);
        match if on { File::create(mark).map(drop) } else { std::fs::remove_file(mark) } {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        File::open(folder)?.sync_all()
    }
}

/// Containers that a site owns, those that have left it and still lack memory, which is there alone, and those that
/// come to it, or may: it has bid.
fn still_at(site: &SiteId, ledger: &godwit_ledger::state::State) -> Vec<ContainerId> {
    let owned = ledger.containers().filter(|(_, known)| known.owner == *site).map(|(id, _)| *id);
    let may_win = |auction: &Auction| auction.award.is_none() && auction.bids.iter().any(|(bidder, _)| bidder == site);
    let moving = ledger.offers().filter(|(_, auction)| auction.is_party(site) || may_win(auction));
    let left: BTreeSet<ContainerId> = owned.chain(moving.map(|(_, auction)| auction.body.container)).collect();
    left.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use godwit_ledger::testing::{Mesh, bid, container, done, register, site};
    use godwit_protocol::Message;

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
