//! A bid's score as a list of terms, and the terms that precede every policy's own.
//!
//! In order of precedence: a client's predicted site, the operator's preference, an edge site, a moving client's signal, a
//! site that is awake, a node of the source's cluster, and then the policy's merit. Each outweighs all that follow it.
//!
//! Invariant: a score is below 2^53, so that JSON readers keep it exact.

use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};

use serde::{Deserialize, Serialize};

use super::facts::{Quote, SiteClass};
use crate::attributes::Attributes;
use crate::cluster::ClusterNode;
use crate::id::SiteId;
use crate::record::bid::Bid;
use crate::record::offer::{Offer, OfferReason};
use crate::units::PerMille;

/// The most points of one of a policy's terms, in either direction.
pub const MAX_POINTS: i64 = 1 << 27;
/// The most terms of a policy.
const MAX_TERMS: usize = 16;

const SAME_CLUSTER: i64 = (1 << 32) + 1;
const ASLEEP: i64 = 1 << 33;
/// For each dB.
const SIGNAL: i64 = 1 << 34;
const CLOUD: i64 = 1 << 43;
const PREFERRED: i64 = 1 << 44;
const PREDICTED: i64 = 1 << 45;

/// The signal of a site that the client does not hear, weaker than any radio reports.
pub(super) const UNHEARD_DBM: i16 = -200;
/// Stronger than any radio reports.
const STRONGEST_DBM: i16 = 55;

/// An offer with the attributes that a score may depend on.
#[derive(Clone, Copy, Debug)]
pub struct OfferContext<'a> {
    /// Its author.
    pub source: SiteId,
    /// The offer.
    pub body: &'a Offer,
    /// The offer's attributes.
    pub attributes: &'a Attributes,
    /// The attributes that the container was registered with.
    pub container: &'a Attributes,
}

/// A bid with everything that its score may depend on.
#[derive(Clone, Copy, Debug)]
pub struct Bidder<'a> {
    /// Its author.
    pub site: SiteId,
    /// The bid.
    pub bid: Bid,
    /// The bid's common attribute.
    pub quote: Quote,
    /// All attributes of the bid.
    pub attributes: &'a Attributes,
    /// The discount by the site's [track record](super::track_record).
    pub discount: PerMille,
}

impl<'a> Bidder<'a> {
    /// A committed bid. One without a quote counts as [`Quote::MISSING`].
    #[must_use]
    pub fn new(site: SiteId, bid: Bid, attributes: &'a Attributes, discount: PerMille) -> Self {
        Self { site, bid, quote: attributes.get().unwrap_or(Quote::MISSING), attributes, discount }
    }
}

/// The subject of a term, which gives the unit of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Part {
    /// 1 for the site at which the client is expected.
    Predicted,
    /// 1 for the site that the operator prefers.
    Preferred,
    /// 1 for a cloud site.
    Cloud,
    /// The site's signal at the client, in dBm.
    Signal,
    /// 1 for a sleeping site.
    Asleep,
    /// 1 for a node of the source's Kubernetes cluster.
    Cluster,
    /// 1 for a site on the source's network.
    Network,
    /// The load with the container, in thousandths.
    Load,
    /// The round trip to the container's clients, in microseconds.
    Latency,
    /// The predicted downtime, in milliseconds.
    Downtime,
    /// The predicted duration of the handoff, in milliseconds.
    Time,
    /// The share of the container in a warm copy, in thousandths.
    Warm,
    /// The forecast availability, in millionths.
    Availability,
    /// The service that is expected to be lost to failures, overloads and moves, in milliseconds.
    Risk,
    /// The power that the container would draw, in milliwatts.
    Energy,
    /// The discount by the track record, in thousandths.
    Record,
}

impl Part {
    /// Its name in JSON and in tables.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Predicted => "predicted",
            Self::Preferred => "preferred",
            Self::Cloud => "cloud",
            Self::Signal => "signal",
            Self::Asleep => "asleep",
            Self::Cluster => "cluster",
            Self::Network => "network",
            Self::Load => "load",
            Self::Latency => "latency",
            Self::Downtime => "downtime",
            Self::Time => "time",
            Self::Warm => "warm",
            Self::Availability => "availability",
            Self::Risk => "risk",
            Self::Energy => "energy",
            Self::Record => "record",
        }
    }

    /// A value with its unit.
    #[must_use]
    pub fn describe(self, value: i64) -> String {
        let tenths = |tenths: i64, unit: &str| format!("{}.{} {unit}", tenths / 10, (tenths % 10).abs());
        match self {
            Self::Predicted | Self::Preferred | Self::Cloud | Self::Asleep => {
                String::from(if value == 0 { "no" } else { "yes" })
            }
            Self::Cluster | Self::Network => String::from(if value == 0 { "other" } else { "same" }),
            Self::Signal if value <= i64::from(UNHEARD_DBM) => String::from("not heard"),
            Self::Signal => format!("{value} dBm"),
            Self::Load | Self::Warm | Self::Record => tenths(value, "%"),
            Self::Latency => tenths(value / 100, "ms"),
            Self::Downtime | Self::Time | Self::Risk => format!("{value} ms"),
            Self::Availability => format!("{}.{:02} %", value / 10_000, (value / 100 % 100).abs()),
            Self::Energy => tenths(value / 100, "W"),
        }
    }
}

/// One summand of a score.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// Its subject.
    pub part: Part,
    /// The quantity, in the part's unit.
    pub value: i64,
    /// Its contribution to the score. Larger is better.
    pub points: i64,
}

impl Term {
    /// A term that gives `points` for each unit of `value`.
    #[must_use]
    pub fn linear(part: Part, value: impl Into<i64>, points: i64) -> Self {
        let value = value.into();
        Self { part, value, points: value.saturating_mul(points) }
    }
}

/// The terms of one bidder's score.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scorecard {
    /// The bidder.
    pub site: SiteId,
    /// In order of precedence.
    pub terms: Vec<Term>,
}

/// The score that these terms add up to.
#[must_use]
pub fn total(terms: &[Term]) -> i64 {
    terms.iter().map(|term| term.points).sum()
}

/// A bidder's signal at the client, if the offer follows a client.
pub(super) fn signal(offer: &Offer, bidder: &SiteId) -> Option<i16> {
    let (OfferReason::Mobility { report } | OfferReason::Approaching { report, .. }) = &offer.why else { return None };
    Some(report.body.signal(bidder).map_or(UNHEARD_DBM, |dbm| dbm.0.max(UNHEARD_DBM)))
}

/// The common terms that apply to the offer, followed by a policy's terms within their bounds.
#[must_use]
pub fn with_precedence(context: &OfferContext<'_>, bidder: &Bidder<'_>, merit: Vec<Term>) -> Vec<Term> {
    let (offer, mut terms) = (context.body, vec![]);
    terms.extend(offer.approached().map(|site| Term::linear(Part::Predicted, site == bidder.site, PREDICTED)));
    terms.extend(offer.preferred().map(|site| Term::linear(Part::Preferred, site == bidder.site, PREFERRED)));
    terms.push(Term::linear(Part::Cloud, bidder.quote.class == SiteClass::Cloud, -CLOUD));
    terms.extend(signal(offer, &bidder.site).map(|dbm| Term::linear(Part::Signal, dbm.min(STRONGEST_DBM), SIGNAL)));
    terms.push(Term::linear(Part::Asleep, bidder.quote.asleep, -ASLEEP));
    if let Some(source) = context.attributes.get::<ClusterNode>().filter(|_| !offer.why.follows_client()) {
        let is_same = bidder.attributes.get::<ClusterNode>().is_some_and(|node| node.cluster == source.cluster);
        terms.push(Term::linear(Part::Cluster, is_same, SAME_CLUSTER));
    }
    let bounded = |term: Term| Term { points: term.points.clamp(-MAX_POINTS, MAX_POINTS), ..term };
    terms.extend(merit.into_iter().take(MAX_TERMS).map(bounded));
    terms
}
