//! Keeps a client's signals out of the ledger.
//!
//! The ledger verifies only that a client of the container has lately signed a report. A client therefore also signs *vouchers*:
//! reports without signals. The source chooses the next site by the full reports, and embeds a voucher in its offer.
//!
//! Invariant: while a site has a voucher of a client, it embeds none of that client's full reports.

use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::Site;
use crate::attributes::{Attributes, Tag};
use crate::effect::Effect;
use crate::handoff::Open;
use crate::handoff::direct::DirectMessage;
use crate::policy::mobility::{self, FRESH};
use crate::record::offer::{Offer, OfferReason};
use crate::report::Report;
use crate::{ClientId, Signed, SiteId, Time, Verified};

/// The full reports that may follow a stale voucher. A client that vouches sends at most five before the next one.
const UNVOUCHED_MAX: u8 = 16;

/// The only site that may bid on a mobility offer whose report has no signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NextSite(SiteId);

// Asserted by the container's owner, in its offer.
// Checked by nobody: it only narrows the source's own offer.
impl Tag for NextSite {
    const TAG: u16 = 96;
    const CRITICAL: bool = false;
}

impl Site {
    pub(super) fn vouched(&mut self, now: Time, voucher: Verified<Report>) -> Vec<Effect> {
        let client = voucher.author;
        let is_newer = self.vouchers.get(&client).is_none_or(|(known, _)| voucher.body.sequence > known.body.sequence);
        if !is_newer || self.containers_of(&client).next().is_none() {
            return Vec::new();
        }
        self.vouchers.insert(client, (voucher.into_signed(), 0));
        let mut effects = self.relay_voucher(&client);
        effects.extend(self.steer_for(now, &client));
        effects
    }

    /// Forgets a voucher that no others follow. A client that signs no vouchers sends a report without signals when it hears no cell.
    pub(super) fn age_voucher(&mut self, full: &Signed<Report>) {
        let Some((voucher, unvouched)) = self.vouchers.get_mut(&full.author) else { return };
        *unvouched += u8::from(full.body.at.since(voucher.body.at) > FRESH);
        if *unvouched == UNVOUCHED_MAX {
            self.vouchers.remove(&full.author);
        }
    }

    /// Precedes each relayed report too, for an owner that is new or was restarted.
    pub(super) fn relay_voucher(&self, client: &ClientId) -> Vec<Effect> {
        let voucher = self.vouchers.get(client).map(|(voucher, _)| DirectMessage::Report(voucher.clone()));
        voucher.map(|voucher| Self::relay(self.followers(client), &voucher)).unwrap_or_default()
    }

    /// The fresh report that an offer may embed. It is the client's voucher, if there is one.
    pub(super) fn evidence(&self, now: Time, client: &ClientId) -> Option<Signed<Report>> {
        let report = self
            .vouchers
            .get(client)
            .map(|(voucher, _)| voucher)
            .or_else(|| self.reports.get(client).map(|full| &**full))?;
        (now.since(report.body.at).max(report.body.at.since(now)) <= FRESH).then(|| report.clone())
    }

    /// Replaces the report of a mobility offer by a voucher, and returns the attribute that takes the place of its signals.
    pub(super) fn withhold_signals(&mut self, now: Time, offer: &mut Offer) -> Attributes {
        let OfferReason::Mobility { report } = &offer.why else { return Attributes::default() };
        let Some((voucher, _)) = self.vouchers.get(&report.author).cloned() else { return Attributes::default() };
        let next = self.next_site(now, offer, &report.body);
        offer.why = OfferReason::Mobility { report: voucher };
        // A failure passes the next offer to the runner-up. A move clears the backoffs.
        next.into_iter().for_each(|site| self.back_off(now, offer.container, site, true));
        next.map(NextSite).iter().fold(Attributes::default(), Attributes::with)
    }

    /// The strongest of the sites that the client hears better by the margin, that seem able and have not just failed.
    fn next_site(&self, now: Time, offer: &Offer, report: &Report) -> Option<SiteId> {
        let (me, may_have) = (&self.config.me, self.may_have(&offer.container));
        let is_able = |site: &SiteId| {
            let has = self.heard(now).find(|(its, _)| *its == site);
            has.is_some_and(|(_, has)| self.fits(offer, site, has).is_ok())
        };
        let others = report.signals.iter().filter(|heard| heard.site != *me && may_have(&heard.site));
        let better = others.filter(|heard| mobility::gains(report, me, &heard.site, &self.config.limits));
        let failed = |site| self.last_failure(now, &offer.container, site);
        better.min_by_key(|heard| (failed(&heard.site), !is_able(&heard.site), Reverse(heard.dbm))).map(|it| it.site)
    }

    /// The only site that may bid on an offer that follows a client, if it names one.
    pub(super) fn expected_site(&self, open: &Open) -> Option<SiteId> {
        open.body.approached().or_else(|| self.offer_attributes(&open.id).get().map(|NextSite(site)| site))
    }
}
