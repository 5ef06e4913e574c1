//! Summaries of handoffs, and the waterfall of a handoff's phases.

use godwit_api::view::{HandoffView, Move, OverviewHandoff, WaterfallBar};
use godwit_protocol::record::done::Spans;
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::{ClientId, ContainerId, Millis, OfferId, SiteId, Time};

use super::{Entry, History};

impl History {
    /// Summaries of the handoffs whose container satisfies `is_wanted`, newest first.
    pub fn moves(&self, is_wanted: impl Fn(&ContainerId) -> bool) -> Vec<Move> {
        let wanted = self.entries().filter(|(_, entry)| is_wanted(&entry.body.container));
        wanted.map(|(offer, entry)| self.summary(offer, entry)).collect()
    }

    /// Summaries of the last handoffs of these containers that a client's reports have caused, newest first.
    pub fn moves_after(&self, client: &ClientId, containers: &[ContainerId], most: usize) -> Vec<Move> {
        let is_its = |entry: &Entry| match &entry.body.why {
            OfferReason::Mobility { report } | OfferReason::Approaching { report, .. } => report.author == *client,
            _ => false,
        };
        let wanted = self.entries().filter(|(_, entry)| containers.contains(&entry.body.container) && is_its(entry));
        wanted.take(most).map(|(offer, entry)| self.summary(offer, entry)).collect()
    }

    /// The handoffs that are open, or ended at or after `since`.
    pub fn current(&self, since: Time) -> impl Iterator<Item = OverviewHandoff> {
        let is_current = move |entry: &Entry| !entry.is_over() || entry.last(&["done", "ended"]) >= Some(since);
        self.entries().filter(move |(_, entry)| is_current(entry)).map(|(offer, entry)| OverviewHandoff {
            offer,
            container: entry.body.container,
            container_name: self.container(&entry.body.container),
            source: entry.source,
            target: entry.target(),
            state: entry.state,
            why: entry.why().to_owned(),
            opened_ms: entry.opened,
        })
    }

    pub fn move_of(&self, offer: &OfferId) -> Option<Move> {
        Some(self.summary(*offer, self.offers.get(offer)?))
    }

    /// The detailed view of one handoff: summary, auction, timeline and waterfall.
    pub fn handoff(&self, offer: &OfferId) -> Option<HandoffView> {
        let entry = self.offers.get(offer)?;
        Some(HandoffView {
            summary: self.summary(*offer, entry),
            offer: self.view(offer, entry),
            timeline: self.timeline(offer)?,
            verdict: entry.target().map(|_| self.outcome(entry)),
            waterfall: entry.waterfall(),
        })
    }

    fn entries(&self) -> impl Iterator<Item = (OfferId, &Entry)> {
        self.order.iter().rev().filter_map(|offer| Some((*offer, self.offers.get(offer)?)))
    }

    fn summary(&self, offer: OfferId, entry: &Entry) -> Move {
        let target = entry.target();
        let bid = entry.bids.iter().find(|(bidder, _)| Some(*bidder) == target);
        Move {
            offer,
            container: entry.body.container,
            container_name: self.container(&entry.body.container),
            why: entry.why().to_owned(),
            state: entry.state,
            source: entry.source,
            source_name: self.site(&entry.source),
            target,
            target_name: target.map(|site| self.site(&site)),
            opened_ms: entry.opened,
            predicted_downtime_ms: bid.map(|(_, bid)| bid.downtime_ms),
            downtime_ms: entry.done.map(|done| done.spans.standstill()),
            total_ms: entry.done.map(|done| done.spans.total_ms),
            bytes: entry.done.map(|done| done.bytes),
            ended: entry.ended.clone(),
            actor: entry.actor.as_ref().map(|actor| self.actor(actor)),
        }
    }
}

impl Entry {
    pub(super) fn target(&self) -> Option<SiteId> {
        self.award.as_ref()?.winner(self.attempt)
    }

    /// The time of the last step with one of these names.
    fn last(&self, names: &[&str]) -> Option<Time> {
        self.steps.iter().rev().find(|step| names.contains(&step.name)).map(|step| step.at)
    }

    /// The handoff's phases. Block times give those up to the last award, and the target's measurements in `Done` the rest.
    fn waterfall(&self) -> Vec<WaterfallBar> {
        let mut bars = Waterfall::default();
        let offset = |names: &[&str]| self.last(names).map(|at| at.since(self.opened));
        let ended = offset(&["ended"]);
        bars.until("bidding", offset(&["award"]).or(ended));
        bars.until("failed attempts", offset(&["next"]));
        match self.done {
            Some(done) => bars.measured(&done.spans),
            None => {
                bars.until("prepare", offset(&["ready"]));
                bars.until("failed attempts", ended);
            }
        }
        bars.bars
    }
}

/// A builder for the bars of a handoff's phases, each starting where the previous one ends.
#[derive(Default)]
struct Waterfall {
    bars: Vec<WaterfallBar>,
    end: Millis,
}

impl Waterfall {
    fn push(&mut self, name: &str, duration_ms: Millis, downtime: bool) {
        if duration_ms.0 > 0 {
            self.bars.push(WaterfallBar { name: name.to_owned(), start_ms: self.end, duration_ms, downtime });
            self.end = self.end.plus(duration_ms);
        }
    }

    fn until(&mut self, name: &str, end: Option<Millis>) {
        self.push(name, end.unwrap_or_default().minus(self.end), false);
    }

    fn measured(&mut self, spans: &Spans) {
        self.push("prepare", spans.prepare_ms, false);
        // The wait lasts from `Ready` to the freeze: one commit, or a vehicle's drive to the target.
        self.push("wait", spans.total_ms.minus(spans.prepare_ms).minus(spans.standstill()).minus(spans.fill_ms), false);
        for (name, duration) in spans.still() {
            self.push(name, duration, true);
        }
        self.push("post-copy", spans.fill_ms, false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bars_of_a_waterfall_follow_each_other_and_add_up_to_the_total() {
        let spans = Spans {
            prepare_ms: Millis(500),
            freeze_ms: Millis(30),
            commit_ms: Millis(10),
            fill_ms: Millis(200),
            total_ms: Millis(760),
            ..Spans::default()
        };
        let mut waterfall = Waterfall::default();
        waterfall.until("bidding", Some(Millis(40)));
        waterfall.until("failed attempts", None);
        waterfall.measured(&spans);
        let bars: Vec<_> = waterfall.bars.iter().map(|bar| (bar.name.as_str(), bar.start_ms.0, bar.downtime)).collect();
        let expected = [
            ("bidding", 0, false),
            ("prepare", 40, false),
            ("wait", 540, false),
            ("freeze", 560, true),
            ("commit", 590, true),
            ("post-copy", 600, false),
        ];
        assert_eq!((bars.as_slice(), waterfall.end), (&expected[..], Millis(800)));
    }
}
