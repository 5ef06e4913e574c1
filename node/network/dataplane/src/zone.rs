//! Decides which containers reach each other: those whose zones and whose networks both allow it.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use godwit_protocol::Hash;
use godwit_protocol::attributes::Tag;
use serde::{Deserialize, Serialize};

/// The attribute that confines a container without a tenant to its operator's network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorNetwork {
    /// Whether it is on the shared network too.
    pub shared: bool,
    /// Whether it is an instance of another operator's service, and so on that operator's network and not on its home's.
    pub guest: bool,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by each site: `guest` counts only if the service's constraints allow the home, and gives the container no name.
impl Tag for OperatorNetwork {
    const TAG: u16 = 35;
    const CRITICAL: bool = false;
}

/// A container's side in one division of the mesh.
pub trait Reach: Ord + Sized {
    /// Identifies a set of containers in the firewall.
    type Set: Ord;

    /// The sets that its containers are in.
    fn sets(&self) -> Vec<Self::Set>;

    /// The sets that together hold exactly the containers that it [reaches](Self::reaches).
    fn reached_sets(&self) -> Vec<Self::Set> {
        self.sets()
    }

    /// The side of an address in the mesh's range that no known container has.
    fn unknown() -> Self;

    /// Whether packets pass, in both directions.
    fn reaches(&self, other: &Self) -> bool;

    /// Whether it reaches unknown addresses. All such sides reach each other.
    fn is_open(&self) -> bool {
        self.reaches(&Self::unknown())
    }
}

/// A network in Compose's sense.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Network {
    /// That of the containers which name none.
    Default,
    /// One of a name scope.
    Named(Hash, String),
    /// That of the container at this address, and of those in its project which name none.
    Link(Ipv4Addr),
}

/// The networks that a container is on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Networks(pub BTreeSet<Network>);

impl Reach for Networks {
    type Set = Network;

    fn sets(&self) -> Vec<Network> {
        self.0.iter().cloned().collect()
    }

    fn unknown() -> Self {
        Self([Network::Default].into())
    }

    fn reaches(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }
}

/// Whose network a container is on. Each hash is a name scope: a tenant, or an operator's default tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Zone {
    /// Its tenant's.
    Tenant(Hash),
    /// Its operator's.
    Operator(Hash),
    /// Its operator's, and the shared one.
    Shared(Hash),
    /// Every operator's: it has no home, so its own is unknown.
    Homeless,
}

/// A set of containers that a [`Zone`] reaches as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ZoneSet {
    /// Those of a tenant.
    Tenant(Hash),
    /// Those of an operator's default tenant.
    Operator(Hash),
    /// Those on the shared network.
    Shared,
    /// Those without a home.
    Homeless,
    /// Those of all operators' default tenants.
    AllOperators,
}

impl Reach for Zone {
    type Set = ZoneSet;

    fn sets(&self) -> Vec<ZoneSet> {
        match *self {
            Self::Tenant(scope) => vec![ZoneSet::Tenant(scope)],
            Self::Operator(scope) => vec![ZoneSet::Operator(scope), ZoneSet::AllOperators],
            Self::Shared(scope) => vec![ZoneSet::Operator(scope), ZoneSet::Shared, ZoneSet::AllOperators],
            Self::Homeless => vec![ZoneSet::Homeless],
        }
    }

    fn reached_sets(&self) -> Vec<ZoneSet> {
        match *self {
            Self::Tenant(scope) => vec![ZoneSet::Tenant(scope)],
            Self::Operator(scope) => vec![ZoneSet::Operator(scope), ZoneSet::Homeless],
            Self::Shared(scope) => vec![ZoneSet::Operator(scope), ZoneSet::Shared, ZoneSet::Homeless],
            Self::Homeless => vec![ZoneSet::AllOperators, ZoneSet::Homeless],
        }
    }

    fn unknown() -> Self {
        Self::Shared(Hash::ZERO)
    }

    fn reaches(&self, other: &Self) -> bool {
        self.has_owner_of(*other) || matches!((self, other), (Self::Shared(_), Self::Shared(_)))
    }
}

impl Zone {
    /// Whether both have the same tenant, or none and the same operator.
    pub fn has_owner_of(self, other: Self) -> bool {
        match (self, other) {
            (Self::Tenant(_), _) | (_, Self::Tenant(_)) => self == other,
            (Self::Homeless, _) | (_, Self::Homeless) => true,
            (Self::Operator(one) | Self::Shared(one), Self::Operator(other) | Self::Shared(other)) => one == other,
        }
    }

    pub fn is_tenant(self) -> bool {
        matches!(self, Self::Tenant(_))
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once(' ') {
            Some(("operator", scope)) => scope.parse().ok().map(Self::Operator),
            Some(("shared", scope)) => scope.parse().ok().map(Self::Shared),
            _ if text == "homeless" => Some(Self::Homeless),
            _ => text.parse().ok().map(Self::Tenant),
        }
    }
}

/// The form in marker files, in which a tenant's is released.
impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tenant(scope) => write!(f, "{scope}"),
            Self::Operator(scope) => write!(f, "operator {scope}"),
            Self::Shared(scope) => write!(f, "shared {scope}"),
            Self::Homeless => f.write_str("homeless"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sets_of_a_zone_hold_exactly_the_zones_that_it_reaches() {
        let scoped = [1, 2].map(|n| Hash([n; 32])).map(|of| [Zone::Tenant(of), Zone::Operator(of), Zone::Shared(of)]);
        let all = [scoped.concat(), vec![Zone::Homeless, Zone::unknown()]].concat();
        for from in &all {
            for to in &all {
                let is_listed = to.sets().iter().any(|set| from.reached_sets().contains(set));
                assert_eq!(is_listed, from.reaches(to), "{from} to {to}");
            }
        }
    }
}
