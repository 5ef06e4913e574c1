//! The interface of all placement policies, and the mesh parameters that select one.

use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::eco::EcoLimits;
use super::facts::Quote;
use super::score::{self, Bidder, OfferContext, Term};
use super::weighted::Weights;
use super::{balance, classic, cloud, deadline, eco, reliable, weighted};
use crate::attributes::Attributes;
use crate::availability::Witnessed;
use crate::container::Profile;
use crate::id::ContainerId;
use crate::parameters::{Definition, Parameters};
use crate::profile::{Priority, Urgency};
use crate::record::bid::Reason;
use crate::record::offer::OfferReason;
use crate::site::{Prospect, View};
use crate::units::Millis;
use crate::version::TAGGED_RULES;

/// The parameter that selects the policy. Its names are in the order of [`Policy::ALL`].
pub const POLICY: Definition = Definition::named(
    "policy",
    &["weighted", "balance", "eco", "deadline", "reliable", "classic"],
    "Placement policy, which ranks bids and decides which containers move",
);

/// The name of a placement policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// One weighted score over latency, load, downtime, warm copies, availability, energy and track record.
    #[default]
    Weighted,
    /// The least used site of the same network, else of another network, else the cloud.
    Balance,
    /// The most used site that fits. Lightly used sites empty themselves and sleep.
    Eco,
    /// The most used site that meets the requests' deadline.
    Deadline,
    /// The site with the best expected availability.
    Reliable,
    /// A fixed score, by which the ledger also replays blocks of rules 1.
    Classic,
}

impl Policy {
    /// All policies.
    pub const ALL: [Self; 6] =
        [Self::Weighted, Self::Balance, Self::Eco, Self::Deadline, Self::Reliable, Self::Classic];

    /// Its value of the parameter `policy`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        POLICY.names[self as usize]
    }

    /// The policy with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|policy| policy.name() == name)
    }

    /// Its implementation.
    #[must_use]
    pub fn placement(self) -> &'static dyn Placement {
        match self {
            Self::Weighted => &weighted::Weighted,
            Self::Balance => &balance::Balance,
            Self::Eco => &eco::Eco,
            Self::Deadline => &deadline::Deadline,
            Self::Reliable => &reliable::Reliable,
            Self::Classic => &classic::Classic,
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The policy in force, with its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strategy {
    /// The policy.
    pub policy: Policy,
    /// The weights of [`Policy::Weighted`].
    pub weights: Weights,
    /// The limits of [`Policy::Eco`].
    pub eco: EcoLimits,
}

impl Strategy {
    /// The strategy of a mesh with these rules and parameters.
    #[must_use]
    pub fn of(rules: u16, parameters: &Parameters) -> Self {
        let chosen = parameters.get(POLICY.key).and_then(|name| Policy::named(name.as_str())).unwrap_or_default();
        let policy = if rules < TAGGED_RULES { Policy::Classic } else { chosen };
        Self { policy, weights: Weights::of(parameters), eco: EcoLimits::of(parameters) }
    }

    /// The terms of a bid's score.
    #[must_use]
    pub fn terms(&self, offer: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        let witnessed = offer.attributes.get::<Witnessed>().unwrap_or_default().of(&bidder.site);
        let bidder =
            &Bidder { quote: Quote { outlook: bidder.quote.outlook.worse(witnessed), ..bidder.quote }, ..*bidder };
        let merit = self.policy.placement().merit(self, offer, bidder);
        if self.policy == Policy::Classic { merit } else { score::with_precedence(offer, bidder, merit) }
    }
}

/// A container that a policy wants to offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The container.
    pub container: ContainerId,
    /// The offer's reason.
    pub why: OfferReason,
}

/// A placement policy. Every method is a pure function of its arguments.
///
/// Overloads, drains, operators' migrations and clients' movements cause offers under every policy, and no site bids beyond
/// its thresholds. A policy adds to those rules.
pub trait Placement {
    /// The policy's terms of a bid's score. Every replica computes them, and a source estimates them from gossip to choose the
    /// sites that it asks. They decide among bids that [`score::with_precedence`] ranks equally.
    fn merit(&self, strategy: &Strategy, offer: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term>;

    /// Checks a site that has room for the container. A bidder checks itself, and a source checks its peers by their gossip.
    ///
    /// # Errors
    /// The reason to decline.
    fn admits(&self, _view: &View<'_>, _offer: &OfferContext<'_>, _site: &Prospect<'_>) -> Result<(), Reason> {
        Ok(())
    }

    /// The containers that leave a site without an overload, the most urgent first. A site asks after each measurement,
    /// unless one of its auctions is open.
    fn departures(&self, view: &View<'_>) -> Vec<Departure> {
        if view.is_cloud() { cloud::returns(view, &view.residents()) } else { vec![] }
    }

    /// The order in which containers leave an overloaded site, the largest first: by lowest priority, then by longest deadline.
    fn tolerance(&self, profile: &Profile, attributes: &Attributes) -> Millis {
        const PRIORITY_STEP: u64 = 1 << 56;
        let priority = attributes.get::<Urgency>().map(|urgency| urgency.priority).unwrap_or_default();
        let steps = u64::from(Priority::HIGHEST.0.saturating_sub(priority.0));
        Millis(steps * PRIORITY_STEP + profile.max_delay_ms.0.min(PRIORITY_STEP - 1))
    }

    /// The policy's own attributes on an offer of this site. `offer` has the common ones.
    fn offer_attributes(&self, _view: &View<'_>, _offer: &OfferContext<'_>) -> Attributes {
        Attributes::default()
    }

    /// The most auctions that a site opens at once. With 1, each auction sees the result of the one before.
    fn concurrent_offers(&self) -> usize {
        1
    }

    /// Whether empty sites sleep.
    fn sleeps(&self) -> bool {
        false
    }
}
