//! Tells a validator that a recovery has banned why the other sites shut it out.
//!
//! The members admit a banned key only as they do an invitation's. Its site asks those that accept a connection and say nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::{ValidatorChain, Validators};
use godwit_ledger::recover::{Accepted, Break, recovery_of};
use godwit_ledger::state::State;
use godwit_protocol::SiteId;
use godwit_protocol::bounded::List;
use tracing::error;

use super::{Governance, wire};

const POLL: Duration = Duration::from_secs(2);

/// The most members that are asked in one round.
const ASKED_MAX: usize = 4;

/// The most links of an answer that has the whole chain.
const WHOLE_CHAIN_MAX: usize = 256;

impl Governance {
    /// The changes of the validators, for a banned site. Of a long chain it gets only the recoveries.
    pub(super) async fn lineage(&self) -> Option<ValidatorChain> {
        let mut links = self.validator.0.core(|core| core.ledger.lineage().ok()).await.ok()??.links.into_inner();
        if links.len() > WHOLE_CHAIN_MAX {
            links.retain(|link| recovery_of(&link.record.body.message).is_some());
        }
        Some(ValidatorChain { links: List::first(links) })
    }

    /// Keeps [`Standing::ban`](godwit_daemon_core::loop_core::Standing::ban) current.
    pub(super) fn watch_for_ban(self: Arc<Self>) {
        let keeper =
            self.context.keepers.define("ban", "ask whether a recovery has banned this site").also_during_rebuild();
        let keeper = keeper.woken_by(changes(&self.context.ledger)).paced(POLL);
        keeper.spawn((self, BTreeSet::new(), None), |(this, before, ban)| Box::pin(this.check_ban(before, ban)));
    }

    /// `before` has the members that were mute at the last run, and `ban` a known ban with its teller.
    async fn check_ban(&self, before: &mut BTreeSet<SiteId>, ban: &mut Option<(SiteId, CertifiedRecord)>) -> Outcome {
        let is_validator = self.context.ledger.borrow().validators().contains(&self.me());
        let mute: BTreeSet<SiteId> = self.context.net.unidentified().into_iter().filter(|_| is_validator).collect();
        for site in mute.intersection(before).take(if ban.is_none() { ASKED_MAX } else { 0 }) {
            *ban = ban.take().or(self.ask_for_ban(*site).await.map(|link| (*site, link)));
        }
        *before = mute;
        if let Some((teller, link)) = ban.clone()
            && self.validator.0.core(move |core| note_ban(core, teller, &link)).await == Ok(false)
        {
            *ban = None;
        }
        Ok(Next::poll_if(is_validator || ban.is_some(), POLL))
    }

    async fn ask_for_ban(&self, site: SiteId) -> Option<CertifiedRecord> {
        let mut stream = self.context.net.open_as_outsider(site).await.ok()?;
        let chain: Option<ValidatorChain> = wire::ask(&mut stream, wire::ADMISSION_MAX, &()).await.ok()?;
        ban_in(&chain?, &self.state(), &self.me())
    }
}

/// The recovery that bans a site, if it is one of its mesh that the new validators have signed.
fn ban_in(chain: &ValidatorChain, state: &State, site: &SiteId) -> Option<CertifiedRecord> {
    let bans =
        |link: &&CertifiedRecord| recovery_of(&link.record.body.message).is_some_and(|it| it.plan.lost.contains(site));
    let link = chain.links.iter().find(bans)?;
    Validators::of(state).skip_to_recovery(link, &Accepted::new([link.header.hash()], [])).ok().map(|_| link.clone())
}

/// Publishes a ban. Returns false if its teller takes this site for a member after all.
fn note_ban(core: &mut LoopCore, teller: SiteId, link: &CertifiedRecord) -> bool {
    let recovery = recovery_of(&link.record.body.message).filter(|_| !core.contact.hears(&teller, Instant::now()));
    let ban = recovery.map(|recovery| (Break::at(&link.header), core.ledger.accepted().has(&link.header, recovery)));
    if core.alone.standing.ban != ban {
        core.alone.edit().ban = ban;
        if let Some((at, is_accepted)) = ban {
            error!(height = %at.height, block = %at.block, is_accepted, "a recovery has banned this site: see `godwit health`");
        }
    }
    ban.is_some()
}
