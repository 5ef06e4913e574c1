//! Explains an auction: each site's result, and the part of the score that decided.

use godwit_api::view::{ExplainedSite, Explanation, OfferState, TermView, Verdict};
use godwit_protocol::policy::Policy;
use godwit_protocol::policy::facts::Omission;
use godwit_protocol::policy::score::{Part, Term, total};
use godwit_protocol::policy::spread::REPLICA_POINTS;
use godwit_protocol::record::offer::SECOND_WINDOW;
use godwit_protocol::{OfferId, SiteId};

use super::describe::say;
use super::{Entry, History};

/// The most sites that an explanation lists among those that the offer omits without a reason.
const UNNAMED_MAX: usize = 16;

impl History {
    /// Explains a remembered offer. `members` are the sites that may bid, and `current` is the policy in force.
    pub fn explain(&self, offer: &OfferId, members: &[SiteId], current: Policy) -> Option<Explanation> {
        let entry = self.offers.get(offer)?;
        let plain = |site: &SiteId, verdict, reason: String| ExplainedSite {
            site: *site,
            name: self.site(site),
            verdict,
            reason,
            rank: None,
            terms: Vec::new(),
        };
        let ranked = entry.award.iter().flat_map(|award| (1..).zip(award.ranking.iter()));
        let mut sites: Vec<_> = ranked.map(|(rank, ranked)| self.bidder(entry, rank, &ranked.site)).collect();
        let mut add = |site: ExplainedSite| {
            if site.site != entry.source && sites.iter().all(|listed| listed.site != site.site) {
                sites.push(site);
            }
        };
        for (site, _) in &entry.bids {
            add(match entry.state {
                OfferState::Bidding => plain(site, Verdict::Bid, "the auction is still open".to_owned()),
                _ => plain(site, Verdict::Outscored, "its bid is not in the award".to_owned()),
            });
        }
        entry.declines.iter().for_each(|(site, reason)| add(plain(site, Verdict::Declined, say(reason))));
        for (site, exclusion) in &entry.excluded {
            add(plain(site, Verdict::NotAsked, format!("excluded: {exclusion}")));
        }
        let asked = if entry.body.named.is_empty() { members } else { &entry.body.named[..] };
        let silence =
            if entry.state == OfferState::Bidding { "it has not answered yet" } else { "it did not answer in time" };
        asked.iter().for_each(|site| add(plain(site, Verdict::NoAnswer, silence.to_owned())));
        for (site, omission) in members.iter().filter_map(|site| Some((site, entry.tags.omissions.of(site)?))) {
            let verdict = if omission == Omission::Asleep { Verdict::Asleep } else { Verdict::NotAsked };
            add(plain(site, verdict, omitted(omission).to_owned()));
        }
        let is_left = |site: &&SiteId| **site != entry.source && sites.iter().all(|listed| listed.site != **site);
        let left: Vec<&SiteId> = members.iter().filter(is_left).collect();
        let unnamed = |site: &&SiteId| plain(site, Verdict::NotAsked, "the source named other sites".to_owned());
        sites.extend(left.iter().take(UNNAMED_MAX).map(unnamed));
        let unscored = if entry.award.is_some() { Policy::Classic } else { current };
        Some(Explanation {
            offer: *offer,
            policy: entry.scores.as_ref().map_or(unscored, |(policy, _)| *policy),
            summary: self.outcome(entry),
            sites,
            omitted: u32::try_from(left.len().saturating_sub(UNNAMED_MAX)).unwrap_or(u32::MAX),
        })
    }

    /// The state of an offer with a short window that has no bid, while a site that it names and that may win has not answered.
    pub fn unanswered(&self, offer: &OfferId, only_target: Option<SiteId>) -> Option<OfferState> {
        let entry =
            self.offers.get(offer).filter(|entry| entry.bids.is_empty() && entry.body.window < SECOND_WINDOW)?;
        let mut awaited = entry.body.named.iter().filter(|site| only_target.is_none_or(|only| only == **site));
        let is_silent = awaited.any(|site| entry.declines.iter().all(|(other, _)| other != site));
        (is_silent && (entry.ended.is_none() || entry.ended_without_bids)).then_some(entry.state)
    }

    fn bidder(&self, entry: &Entry, rank: u32, site: &SiteId) -> ExplainedSite {
        let (terms, best) = (entry.terms(site), entry.target().map(|winner| entry.terms(&winner)).unwrap_or_default());
        let failure = entry.failures.iter().find(|(failed, _)| failed == site);
        let (verdict, reason) = match failure {
            Some((_, reason)) => (Verdict::Failed, say(reason)),
            None if rank == entry.attempt && rank == 1 => (Verdict::Won, "it has the highest score".to_owned()),
            None if rank == entry.attempt => (Verdict::Won, "the bidders before it have failed".to_owned()),
            None => (Verdict::Outscored, entry.shortfall(site).unwrap_or_else(|| entry.tie(site))),
        };
        let view = |term: &Term| TermView {
            part: term.part.name().to_owned(),
            text: term.part.describe(term.value),
            points: term.points,
            behind: best.iter().find(|other| other.part == term.part).map_or(0, |other| other.points - term.points),
        };
        let terms = entry.replica_term(site).into_iter().chain(terms.iter().map(view)).collect();
        ExplainedSite { site: *site, name: self.site(site), verdict, reason, rank: Some(rank), terms }
    }

    /// The auction's outcome in one sentence.
    pub(super) fn outcome(&self, entry: &Entry) -> String {
        let Some(winner) = entry.target() else {
            return entry
                .ended
                .as_ref()
                .map_or("The auction is still open.".to_owned(), |why| format!("No site won: {why}."));
        };
        let (name, bids) = (self.site(&winner), entry.bids.len());
        let second = entry.award.as_ref().and_then(|award| award.winner(entry.attempt + 1));
        let lead = second
            .and_then(|second| Some(format!("; {} came second ({})", self.site(&second), entry.shortfall(&second)?)));
        let won = match (entry.attempt, bids) {
            (1, 1) => format!("{name} made the only bid"),
            (1, _) => format!("{name} had the highest score of {bids} bids"),
            _ => format!("{name} had the highest score of the bidders that had not failed"),
        };
        let ended = entry.ended.as_ref().map(|why| format!(" The handoff ended: {why}.")).unwrap_or_default();
        format!("{won}{}.{ended}", lead.unwrap_or_default())
    }
}

impl Entry {
    fn terms(&self, site: &SiteId) -> &[Term] {
        let cards = self.scores.iter().flat_map(|(_, cards)| cards);
        cards.into_iter().find(|card| card.site == *site).map_or(&[], |card| &card.terms)
    }

    /// The part of a score for the fleet's other replicas, which the award has beside the scorecard; none if no bidder has any.
    fn replica_term(&self, site: &SiteId) -> Option<TermView> {
        let points_of = |site: &SiteId| self.score(site).map_or(0, |score| score - total(self.terms(site)));
        self.scores.as_ref()?.1.iter().find(|card| points_of(&card.site) != 0)?;
        let (points, best) = (points_of(site), self.target().map_or(0, |winner| points_of(&winner)));
        let text = (-points / REPLICA_POINTS).to_string();
        Some(TermView { part: "replicas".to_owned(), text, points, behind: best - points })
    }

    /// The part of the score in which a bidder trails the winner most, in words.
    fn shortfall(&self, site: &SiteId) -> Option<String> {
        let decisive = decisive(self.terms(&self.target()?), self.terms(site));
        let lead = decisive.map_or(0, |(winner, loser)| winner.points - loser.points);
        if self.replica_term(site).is_some_and(|term| term.behind > lead) {
            return Some("it has more of the fleet's replicas".to_owned());
        }
        decisive.map(shortfall)
    }

    /// Explains why a bidder lost although it trails the winner in no part of the score.
    fn tie(&self, site: &SiteId) -> String {
        let is_equal = self.score(site) == self.target().and_then(|winner| self.score(&winner));
        let reason =
            if is_equal { "the scores are equal, and a hash of the block decides" } else { "its score is lower" };
        reason.to_owned()
    }
}

/// The winner's and the loser's terms for the part of the score in which the winner leads most.
fn decisive(winner: &[Term], loser: &[Term]) -> Option<(Term, Term)> {
    let pairs = winner.iter().filter_map(|own| Some((*own, *loser.iter().find(|other| other.part == own.part)?)));
    pairs.filter(|(own, other)| own.points > other.points).max_by_key(|(own, other)| own.points - other.points)
}

fn shortfall((winner, loser): (Term, Term)) -> String {
    match loser.part {
        Part::Predicted => "the client is expected at another site".to_owned(),
        Part::Preferred => "the operator prefers another site".to_owned(),
        Part::Cloud => "it is a cloud site, and an edge site fits".to_owned(),
        Part::Asleep => "it sleeps, and a site that is awake fits".to_owned(),
        Part::Network => "it is on another network than the source".to_owned(),
        part => format!(
            "{}: {} against the winner's {}",
            part.name(),
            part.describe(loser.value),
            part.describe(winner.value)
        ),
    }
}

const fn omitted(omission: Omission) -> &'static str {
    match omission {
        Omission::Asleep => "it sleeps, and was not needed",
        Omission::NotAccepting => "it is drained, or has no container engine",
        Omission::Platform => "its architecture, kernel, CRIU or version does not fit",
        Omission::Full => "it has too little room for the container",
        Omission::Policy => "the policy rules it out",
        Omission::Outranked => "the gossip of other sites promised better scores",
        Omission::Silent => "the source has no recent gossip from it",
    }
}
