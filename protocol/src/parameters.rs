//! Mesh parameters: settings that hold for all sites and change by a record that the validators approve.
//!
//! Invariant: the parameters that the ledger interprets are fixed by the rules version. It stores any other key unchanged.

use alloc::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bounded::{List, Text};
use crate::units::Millis;

/// The most parameters that a mesh has set, and that one record changes.
pub const MAX_PARAMETERS: usize = 64;

/// A parameter's name.
pub type Key = Text<64>;

/// A parameter's value.
pub type Value = Text<255>;

/// A parameter that this release knows: a whole number within a range.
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
    /// One sentence for operators.
    pub help: &'static str,
}

const MAX_OPEN_OFFERS: Definition = Definition {
    key: "max_open_offers",
    default: 64,
    least: 1,
    most: 256,
    help: "Offers that one site may have open, and so the containers that leave it at once",
};

/// A vehicle at 50 km/h moves about 400 m in the default time.
const MAX_REPORT_AGE: Definition = Definition {
    key: "max_report_age_ms",
    default: 30_000,
    least: 1_000,
    most: 600_000,
    help: "Age after which a client's signal report cannot move its containers, in milliseconds",
};

/// All parameters that this release knows.
pub const DEFINITIONS: &[Definition] = &[MAX_OPEN_OFFERS, MAX_REPORT_AGE];

impl Definition {
    /// The definition of a key.
    #[must_use]
    pub fn of(key: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|definition| definition.key == key)
    }

    fn parse(&self, value: &Value) -> Result<u64, BadParameter> {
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
#[allow(missing_docs)] // the messages explain the fields
pub enum BadParameter {
    #[error("`{key}` must be a whole number from {least} to {most}")]
    Value { key: &'static str, least: u64, most: u64 },
    #[error("`{0}` is not a parameter name, which has only a-z, 0-9, `_` and `.`")]
    Key(Key),
    #[error("`{0}` is given twice")]
    Twice(Key),
    #[error("a mesh can have at most {MAX_PARAMETERS} parameters set")]
    TooMany,
}

impl Parameters {
    /// The parameters after these changes.
    ///
    /// # Errors
    /// [`BadParameter`] names the first invalid change.
    pub fn changed(&self, settings: &[Setting]) -> Result<Self, BadParameter> {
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
                    Definition::of(key.as_str()).map(|known| known.parse(value)).transpose()?;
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

    fn number(&self, definition: &Definition) -> u64 {
        self.get(definition.key).and_then(|value| definition.parse(value).ok()).unwrap_or(definition.default)
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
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
}
