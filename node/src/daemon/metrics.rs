//! The daemon's Prometheus metrics: ledger height, offers, containers, misbehaviour and downtime.

use godwit_protocol::Event;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The `kind` label.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Kind {
    kind: &'static str,
}

/// The `part` label: a phase of the downtime.
#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct Part {
    part: &'static str,
}

/// The daemon's metrics. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// Height of the last committed block.
    pub height: Gauge,
    /// Offers that have not ended.
    pub open_offers: Gauge,
    /// Containers that this site owns.
    pub containers: Gauge,
    /// Containers of which this site has a warm copy.
    pub warm_copies: Gauge,
    /// The memory that the warm copies take.
    pub warm_bytes: Gauge,
    /// Protocol violations by members.
    pub misbehaviour: Family<Kind, Counter>,
    /// Records of this site that had no effect.
    pub refused: Family<Kind, Counter>,
    /// Connections, messages and packets that the gateway for vehicles refused.
    pub access_refused: Family<Kind, Counter>,
    /// How offers ended.
    pub offers: Family<Kind, Counter>,
    /// Downtime by phase, in ms, summed over the handoffs counted as `done`.
    pub standstill_ms: Family<Part, Counter>,
}

impl Metrics {
    /// Shows the figures under `godwit_`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("godwit");
        // Shown from the start, so that its absence is not taken for zero.
        drop(self.misbehaviour.get_or_create(&Kind { kind: "equivocation" }));
        registry.register("ledger_height", "Height of the last committed block", self.height.clone());
        registry.register("offers_open", "Open offers in the mesh", self.open_offers.clone());
        registry.register("containers", "Containers that this site owns", self.containers.clone());
        registry.register("warm_copies", "Containers of which this site has a warm copy", self.warm_copies.clone());
        registry.register("warm_bytes", "Memory that this site's warm copies take, in bytes", self.warm_bytes.clone());
        registry.register(
            "misbehaviour",
            "Protocol violations by members, such as equivocation, by kind",
            self.misbehaviour.clone(),
        );
        registry.register(
            "records_refused",
            "Records of this site that the ledger refused, by record kind",
            self.refused.clone(),
        );
        registry.register(
            "access_refused",
            "Connections, messages and packets of vehicles that this site refused, by kind: unenrolled, forged, \
             replayed, flooding, malformed, spoofed or unbound",
            self.access_refused.clone(),
        );
        registry.register(
            "offers_ended",
            "Finished offers in the mesh, by outcome: done, ended or returned",
            self.offers.clone(),
        );
        registry.register(
            "standstill_ms",
            "Total downtime of the mesh's completed handoffs in milliseconds, by phase: freeze, collect, send, pull, \
             commit or switch",
            self.standstill_ms.clone(),
        );
    }

    /// Counts a protocol violation by a member.
    pub fn misbehave(&self, kind: &'static str) {
        self.misbehaviour.get_or_create(&Kind { kind }).inc();
    }

    /// A record of this site had no effect.
    pub fn refuse(&self, kind: &'static str) {
        self.refused.get_or_create(&Kind { kind }).inc();
    }

    /// Counts a refusal by the gateway for vehicles.
    pub fn refuse_client(&self, kind: &'static str) {
        self.access_refused.get_or_create(&Kind { kind }).inc();
    }

    /// Follows the ledger.
    pub fn committed(&self, event: &Event) {
        let ended = match event {
            Event::Closed { done, .. } => {
                for (part, took) in done.spans.still() {
                    self.standstill_ms.get_or_create(&Part { part }).inc_by(took.0);
                }
                "done"
            }
            Event::Ended { .. } => "ended",
            Event::Returned { .. } => "returned",
            _ => return,
        };
        self.offers.get_or_create(&Kind { kind: ended }).inc();
    }
}

#[cfg(test)]
impl Metrics {
    /// Creates one series in each labelled family, so that the generated reference sees its labels.
    pub fn create_sample_series(&self) {
        // Without `..`, so that a new metric has to be considered here.
        let Self {
            height: _,
            open_offers: _,
            containers: _,
            warm_copies: _,
            warm_bytes: _,
            misbehaviour,
            refused,
            access_refused,
            offers,
            standstill_ms,
        } = self;
        for family in [misbehaviour, refused, access_refused, offers] {
            family.get_or_create(&Kind { kind: "sample" }).inc();
        }
        standstill_ms.get_or_create(&Part { part: "sample" }).inc();
    }
}
