//! Placement constraints: the sites that may be given a container's memory and files.
//!
//! The ledger verifies a site's operator by its mandate. A label is the site's own claim: it steers, and protects nothing.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::{List, Text};
use crate::id::{OperatorId, SiteId};
use crate::lan::LAN_LABEL;
use crate::units::Address;
use crate::version::{CONSTRAINT_RULES, LABEL_CASE_RULES};

/// The most sites that constraints list. Labels select larger groups.
pub const MAX_SITES: usize = 16;

/// The most operators that constraints list.
pub const MAX_OPERATORS: usize = 8;

/// The most labels that constraints test.
pub const MAX_REQUIREMENTS: usize = 8;

/// The most labels of a site.
pub const MAX_LABELS: usize = 16;

/// The sites at which a container may run or have a standby. A site must meet all constraints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraints {
    /// The container stays at its present site.
    pub pinned: bool,
    /// The allowed sites; all if empty.
    pub sites: List<SiteId, MAX_SITES>,
    /// The operators whose sites are allowed; all if empty.
    pub operators: List<OperatorId, MAX_OPERATORS>,
    /// Tests of a site's labels.
    pub require: List<Requirement, MAX_REQUIREMENTS>,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by the ledger: who changes them, and that each owner and standby meets them. Sites declare their own labels.
impl Tag for Constraints {
    const TAG: u16 = 36;
    const CRITICAL: bool = true;
}

/// Marks a container that uses its host's paths, devices, namespaces or addresses. Its pin cannot be lifted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostBound;

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by the ledger: a revision with it needs a pin, which then stays. Sites admit host access without this mark.
impl Tag for HostBound {
    const TAG: u16 = 46;
    const CRITICAL: bool = false;
}

/// A label of a site, written `KEY=VALUE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Label {
    /// The label's name.
    pub key: Text<63>,
    /// The label's value.
    pub value: Text<63>,
}

/// A label that a site must have (`KEY=VALUE`), or must not have (`KEY!=VALUE`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requirement {
    /// The label.
    pub label: Label,
    /// Whether the site must not have it.
    pub negated: bool,
}

/// The facts about a site that constraints test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteIdentity {
    /// The author of the site's mandate.
    pub operator: Option<OperatorId>,
    /// The site's labels.
    pub labels: List<Label, MAX_LABELS>,
}

/// The constraint that excludes a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Exclusion {
    /// The container is pinned to another site.
    #[error("the container is pinned (`--pin`)")]
    Pinned,
    /// The site is not listed.
    #[error("`--sites` does not list the site")]
    Sites,
    /// The site has no operator, or one that is not listed.
    #[error("`--operators` does not list the site's operator")]
    Operators,
    /// The site's labels fail this test.
    #[error("the site does not meet `--require {0}`")]
    Label(Requirement),
    /// The site is not on the LAN on which the container has this address.
    #[error("the site is not on the LAN of the address {0}")]
    OtherLan(Address),
    /// A new container cannot have this address on the site's LAN.
    #[error("another container has the address {0} on the site's LAN")]
    LanAddressTaken(Address),
}

/// A text is not a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a label is KEY=VALUE, such as `region=north`; each part has 1 to 63 letters, digits or characters of `-_./:`")]
pub struct BadLabel;

impl Constraints {
    /// Whether every site is allowed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that `site` may have a container that `owner` has now, with labels compared exactly.
    ///
    /// # Errors
    /// The first constraint that excludes the site.
    pub fn check(&self, owner: &SiteId, site: &SiteId, identity: Option<&SiteIdentity>) -> Result<(), Exclusion> {
        self.check_under(CONSTRAINT_RULES, owner, site, identity)
    }

    /// As [`Self::check`], with labels compared as a mesh of these rules does.
    ///
    /// # Errors
    /// The first constraint that excludes the site.
    pub fn check_under(
        &self,
        rules: u16,
        owner: &SiteId,
        site: &SiteId,
        identity: Option<&SiteIdentity>,
    ) -> Result<(), Exclusion> {
        let operator = identity.and_then(|identity| identity.operator);
        if self.pinned && site != owner {
            return Err(Exclusion::Pinned);
        }
        if !self.sites.is_empty() && !self.sites.contains(site) {
            return Err(Exclusion::Sites);
        }
        if !self.operators.is_empty() && !operator.is_some_and(|operator| self.operators.contains(&operator)) {
            return Err(Exclusion::Operators);
        }
        let has = |label| identity.is_some_and(|identity| identity.labels.iter().any(|its| its.matches(label, rules)));
        let unmet = self.require.iter().find(|wanted| has(&wanted.label) == wanted.negated);
        unmet.map_or(Ok(()), |unmet| Err(Exclusion::Label(unmet.clone())))
    }
}

impl Label {
    /// Swarm compares keys exactly, and values without case. Only ASCII is folded here, because Unicode's tables differ between
    /// releases, and all sites must agree. The ledger tells LANs apart by their exact ids.
    fn matches(&self, other: &Self, rules: u16) -> bool {
        let folds = rules >= LABEL_CASE_RULES && self.key.as_str() != LAN_LABEL;
        self == other
            || folds && self.key == other.key && self.value.as_str().eq_ignore_ascii_case(other.value.as_str())
    }

    fn of(key: &str, value: &str) -> Result<Self, BadLabel> {
        let part = |text: &str| {
            let is_plain = !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "-_./:".contains(c));
            Text::new(text).ok().filter(|_| is_plain).ok_or(BadLabel)
        };
        Ok(Self { key: part(key.trim())?, value: part(value.trim())? })
    }
}

impl FromStr for Label {
    type Err = BadLabel;

    fn from_str(text: &str) -> Result<Self, BadLabel> {
        text.split_once('=').ok_or(BadLabel).and_then(|(key, value)| Self::of(key, value))
    }
}

impl FromStr for Requirement {
    type Err = BadLabel;

    fn from_str(text: &str) -> Result<Self, BadLabel> {
        let (key, value) = ["!=", "==", "="].iter().find_map(|sign| text.split_once(sign)).ok_or(BadLabel)?;
        Ok(Self { label: Label::of(key, value)?, negated: text.contains("!=") })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}={}", self.label.key, if self.negated { "!" } else { "" }, self.label.value)
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn requirements_are_read_as_compose_and_the_command_line_write_them() {
        for (text, read) in [("a=b", "a=b"), ("a == b", "a=b"), (" x.io/zone != süd ", "x.io/zone!=süd")] {
            assert_eq!(text.parse::<Requirement>().unwrap().to_string(), read);
        }
        for text in ["", "a", "a=", "=b", "a=b=c", "a=b,c", "a!==b", &"a=".repeat(40)] {
            assert_eq!(text.parse::<Requirement>(), Err(BadLabel), "{text}");
        }
    }

    #[test]
    fn from_rules_5_on_the_case_of_a_value_does_not_count() {
        let (site, identity) =
            (SiteId([0; 32]), SiteIdentity { operator: None, labels: List::first("region=eu".parse()) });
        for (rules, expected) in [(4, [false, true, false]), (5, [true, false, false])] {
            let met = ["region=EU", "region!=EU", "REGION=eu"].map(|text| {
                let constraints = Constraints { require: List::first(text.parse()), ..Constraints::default() };
                constraints.check_under(rules, &site, &site, Some(&identity)).is_ok()
            });
            assert_eq!(met, expected, "rules {rules}");
        }
    }

    #[test]
    fn a_site_without_a_label_meets_only_its_negation() {
        let north = SiteIdentity { operator: None, labels: List::first("region=north".parse()) };
        let meets = |text: &str, identity| {
            let constraints = Constraints { require: List::first(text.parse()), ..Constraints::default() };
            constraints.check(&SiteId([0; 32]), &SiteId([1; 32]), identity).is_ok()
        };
        let tests = ["region=north", "region=south", "region!=north", "region!=south"];
        assert_eq!(tests.map(|text| meets(text, Some(&north))), [true, false, false, true]);
        assert_eq!(tests.map(|text| meets(text, None)), [false, false, true, true]);
    }
}
