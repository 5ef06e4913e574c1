//! Mesh parameters: settings that hold for all sites and change by a record that the validators approve.
//!
//! Invariant: the parameters that the ledger interprets are fixed by the rules version. It stores any other key unchanged.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use serde::{Deserialize, Serialize};

use crate::bounded::{List, Text};
use crate::neighbourhood::NEIGHBOURS;
use crate::policy::{eco, placement, weighted};
use crate::returns::{RETURN_AFTER, RETURN_RULES};
use crate::seats;
use crate::units::Millis;
use crate::version::{SCALE_RULES, SEAT_RULES, TAGGED_RULES};

/// The most parameters that a mesh has set, and that one record changes.
pub const MAX_PARAMETERS: usize = 64;

/// A parameter's name.
pub type Key = Text<64>;

/// A parameter's value.
pub type Value = Text<255>;

/// A parameter that this release knows: a whole number within a range, or one of several names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Definition {
    /// Its name.
    pub key: &'static str,
    /// Its value while it is not set.
    pub default: u64,
    /// Its least value.
    pub least: u64,
    /// Its greatest value.
    pub most: u64,
    /// The names of its values from 0 on; empty for a number.
    pub names: &'static [&'static str],
    /// One sentence for operators.
    pub help: &'static str,
}

const MAX_OPEN_OFFERS: Definition = Definition::number(
    "max_open_offers",
    64,
    1,
    256,
    "Offers that one site may have open, and so the containers that leave it at once",
);

/// A vehicle at 50 km/h moves about 400 m in the default time.
const MAX_REPORT_AGE: Definition = Definition::number(
    "max_report_age_ms",
    30_000,
    1_000,
    600_000,
    "Age after which a client's signal report cannot move its containers, in milliseconds",
);

/// All parameters that this release knows.
pub const DEFINITIONS: &[Definition] = &[
    MAX_OPEN_OFFERS,
    MAX_REPORT_AGE,
    placement::POLICY,
    weighted::LATENCY,
    weighted::LOAD,
    weighted::NETWORK,
    weighted::DOWNTIME,
    weighted::TIME,
    weighted::WARM,
    weighted::AVAILABILITY,
    weighted::ENERGY,
    weighted::RECORD,
    eco::LIGHT,
    eco::IDLE,
    crate::protection::LEASE,
    NEIGHBOURS,
    crate::ephemeral::SILENCE,
    seats::VALIDATORS,
    seats::SILENCE,
    RETURN_AFTER,
];

impl Definition {
    /// A parameter that is a whole number.
    #[must_use]
    pub const fn number(key: &'static str, default: u64, least: u64, most: u64, help: &'static str) -> Self {
        Self { key, default, least, most, names: &[], help }
    }

    /// A parameter that is one of several names. The first is the default.
    #[must_use]
    pub const fn named(key: &'static str, names: &'static [&'static str], help: &'static str) -> Self {
        Self { key, default: 0, least: 0, most: names.len() as u64 - 1, names, help }
    }

    /// Its default, as an operator would write it.
    #[must_use]
    pub fn default_text(&self) -> String {
        self.names.first().map_or_else(|| self.default.to_string(), ToString::to_string)
    }

    /// Its valid values, for operators.
    #[must_use]
    pub fn range_text(&self) -> String {
        if self.names.is_empty() { format!("{} to {}", self.least, self.most) } else { self.names.join(", ") }
    }

    /// The definition of a key.
    #[must_use]
    pub fn of(key: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.key == key)
    }

    /// The first rules version that interprets it.
    #[must_use]
    pub fn since_rules(&self) -> u16 {
        match *self {
            crate::ephemeral::SILENCE => crate::ephemeral::RULES,
            seats::VALIDATORS | seats::SILENCE => SEAT_RULES,
            NEIGHBOURS => SCALE_RULES,
            RETURN_AFTER => RETURN_RULES,
            _ => crate::version::FIRST_RULES,
        }
    }

    fn parse(&self, value: &Value) -> Result<u64, BadParameter> {
        if !self.names.is_empty() {
            let found = (0..).zip(self.names).find(|(_, name)| **name == value.as_str());
            return found.map(|(index, _)| index).ok_or(BadParameter::Name { key: self.key, names: self.names });
        }
        let number = value.as_str().parse().ok().filter(|number| (self.least..=self.most).contains(number));
        number.ok_or(BadParameter::Value { key: self.key, least: self.least, most: self.most })
    }
}

/// A change to one parameter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// The parameter.
    pub key: Key,
    /// Its new value. None restores the default.
    pub value: Option<Value>,
}

/// The parameters that a mesh has set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Parameters(List<(Key, Value), MAX_PARAMETERS>);

/// A change of parameters is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadParameter {
    #[error("`{key}` must be a whole number from {least} to {most}")]
    Value { key: &'static str, least: u64, most: u64 },
    #[error("`{0}` is not a parameter name, which has only a-z, 0-9, `_` and `.`")]
    Key(Key),
    #[error("`{0}` is given twice")]
    Twice(Key),
    #[error("a mesh can have at most {MAX_PARAMETERS} parameters set")]
    TooMany,
    #[error("`{key}` must be one of: {}", .names.join(", "))]
    Name { key: &'static str, names: &'static [&'static str] },
}

impl Parameters {
    /// The parameters after these changes, under rules 2.
    ///
    /// # Errors
    /// [`BadParameter`] names the first invalid change.
    pub fn changed(&self, settings: &[Setting]) -> Result<Self, BadParameter> {
        self.changed_under(TAGGED_RULES, settings)
    }

    /// As [`Self::changed`]. Rules that do not know a parameter take any value for it.
    ///
    /// # Errors
    /// [`BadParameter`] names the first invalid change.
    pub fn changed_under(&self, rules: u16, settings: &[Setting]) -> Result<Self, BadParameter> {
        let is_known = |known: &&Definition| rules >= known.since_rules();
        let mut all: BTreeMap<Key, Value> = self.0.iter().cloned().collect();
        for (index, Setting { key, value }) in settings.iter().enumerate() {
            let is_name = key.as_str().bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.'));
            if !is_name || key.as_str().is_empty() {
                return Err(BadParameter::Key(key.clone()));
            }
            if settings[..index].iter().any(|earlier| earlier.key == *key) {
                return Err(BadParameter::Twice(key.clone()));
            }
            match value {
                Some(value) => {
                    Definition::of(key.as_str()).filter(is_known).map(|known| known.parse(value)).transpose()?;
                    all.insert(key.clone(), value.clone())
                }
                None => all.remove(key),
            };
        }
        List::new(all.into_iter().collect()).map(Self).map_err(|_| BadParameter::TooMany)
    }

    /// The parameters that are set, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = &(Key, Value)> {
        self.0.iter()
    }

    /// The value of a parameter, if it is set.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Value> {
        self.iter().find(|(set, _)| set.as_str() == key).map(|(_, value)| value)
    }

    /// The most offers that one site may have open.
    #[must_use]
    pub fn max_open_offers(&self) -> u64 {
        self.number(&MAX_OPEN_OFFERS)
    }

    /// The greatest age of the report in a mobility offer.
    #[must_use]
    pub fn max_report_age(&self) -> Millis {
        Millis(self.number(&MAX_REPORT_AGE))
    }

    /// The value of a known parameter, or its default.
    #[must_use]
    pub fn number(&self, definition: &Definition) -> u64 {
        self.get(definition.key).and_then(|value| definition.parse(value).ok()).unwrap_or(definition.default)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn set(key: &str, value: Option<&str>) -> Setting {
        Setting { key: Text::clipped(key), value: value.map(Text::clipped) }
    }

    #[test]
    fn a_parameter_has_its_default_until_it_is_set_and_after_it_is_unset() {
        let none = Parameters::default();
        let some = none.changed(&[set("max_open_offers", Some("2")), set("later.release", Some("x"))]).unwrap();
        assert_eq!((none.max_open_offers(), some.max_open_offers()), (64, 2));
        assert_eq!(some.get("later.release").map(Text::as_str), Some("x"));
        assert_eq!(some.changed(&[set("max_open_offers", None), set("later.release", None)]), Ok(none));
    }

    #[test]
    fn invalid_changes_are_refused() {
        let change = |settings: &[Setting]| Parameters::default().changed(settings).unwrap_err();
        for value in ["0", "257", "-1", "1.5", ""] {
            assert!(matches!(change(&[set("max_open_offers", Some(value))]), BadParameter::Value { .. }), "{value}");
        }
        for key in ["", "Max", "a b", "a=b"] {
            assert!(matches!(change(&[set(key, Some("1"))]), BadParameter::Key(_)), "{key}");
        }
        assert!(matches!(change(&[set("a", Some("1")), set("a", None)]), BadParameter::Twice(_)));
        let many: Vec<Setting> = (0..=MAX_PARAMETERS).map(|n| set(&format!("k{n}"), Some("1"))).collect();
        assert_eq!(change(&many), BadParameter::TooMany);
    }

    #[test]
    fn a_policy_is_set_by_its_name_and_holds_from_rules_2_on() {
        use crate::policy::{Policy, Strategy};
        assert_eq!(Strategy::of(2, &Parameters::default()).policy.name(), placement::POLICY.default_text());
        for policy in Policy::ALL {
            let parameters = Parameters::default().changed(&[set("policy", Some(policy.name()))]).unwrap();
            assert_eq!([1, 2].map(|rules| Strategy::of(rules, &parameters).policy), [Policy::Classic, policy]);
        }
        for value in ["Eco", "2", ""] {
            let error = Parameters::default().changed(&[set("policy", Some(value))]).unwrap_err().to_string();
            assert_eq!(error, "`policy` must be one of: weighted, balance, eco, deadline, reliable, classic");
        }
    }
}
