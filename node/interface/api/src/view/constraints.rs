//! The constraints on the sites that may have a container.

use std::fmt;

use godwit_protocol::SiteId;
use godwit_protocol::constraints::{Constraints, Requirement};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The sites at which a container may run or have a standby. A site must meet all constraints.
///
/// In a request, an absent field keeps the site's default or the container's present value, and the list `["any"]` lifts it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConstraintsView {
    /// Whether the container stays at its site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<bool>,
    /// At most 16 sites. A request may give names and unique id prefixes in place of ids.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    /// The public keys of at most 8 operators. A request may give `own`, and unique prefixes of at least 12 digits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub operators: Vec<String>,
    /// At most 8 tests of a site's labels: `KEY=VALUE` or `KEY!=VALUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub require: Vec<String>,
}

impl ConstraintsView {
    /// Whether no field is given.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Takes the absent fields from `other`.
    pub fn or(self, other: Self) -> Self {
        let or = |given: Vec<String>, other| if given.is_empty() { other } else { given };
        Self {
            pin: self.pin.or(other.pin),
            sites: or(self.sites, other.sites),
            operators: or(self.operators, other.operators),
            require: or(self.require, other.require),
        }
    }

    /// Whether the given fields of this request are in force already.
    pub fn describes(&self, present: &Self, sites: &[super::SiteView]) -> bool {
        let same = |given: &[String], present: &[String], names: &dyn Fn(&str, &str) -> bool| match given {
            [] => true,
            [only] if only == "any" => present.is_empty(),
            _ => given.len() == present.len() && given.iter().zip(present).all(|(text, its)| names(text, its)),
        };
        let is_prefix = |text: &str, id: &str| text.len() >= crate::resolve::SHORT_ID_LEN && id.starts_with(text);
        let is_name = |text: &str, id: &str| sites.iter().any(|site| site.name == text && site.site.to_string() == id);
        let own = sites.iter().find(|site| site.local).and_then(|site| Some(site.operator?.to_string()));
        self.pin.is_none_or(|pin| pin == (present.pin == Some(true)))
            && same(&self.sites, &present.sites, &|text, id| is_prefix(text, id) || is_name(text, id))
            && same(&self.operators, &present.operators, &|text, id| {
                is_prefix(text, id) || text == "own" && own.as_deref() == Some(id)
            })
            && same(&self.require, &present.require, &|text, its| text.parse::<Requirement>().ok() == its.parse().ok())
    }

    /// Constraints for people, with the sites' names and short keys.
    pub fn describe(constraints: &Constraints, name: impl Fn(&SiteId) -> String) -> String {
        let operators = constraints.operators.iter().map(|key| format!("{:.12}", key.to_string())).collect();
        Self { sites: constraints.sites.iter().map(name).collect(), operators, ..Self::from(constraints) }.to_string()
    }
}

impl From<&Constraints> for ConstraintsView {
    fn from(Constraints { pinned, sites, operators, require }: &Constraints) -> Self {
        Self {
            pin: pinned.then_some(true),
            sites: sites.iter().map(ToString::to_string).collect(),
            operators: operators.iter().map(ToString::to_string).collect(),
            require: require.iter().map(ToString::to_string).collect(),
        }
    }
}

/// As the flags of `godwit deploy`.
impl fmt::Display for ConstraintsView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lists = [("--sites", &self.sites), ("--operators", &self.operators), ("--require", &self.require)];
        let given = lists.into_iter().filter(|(_, list)| !list.is_empty());
        let mut flags = Vec::from_iter((self.pin == Some(true)).then(|| "--pin".to_owned()));
        flags.extend(given.map(|(flag, list)| format!("{flag} {}", list.join(","))));
        if flags.is_empty() { f.write_str("any member") } else { f.write_str(&flags.join(" ")) }
    }
}

/// A container's constraints, and their present effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ConfinementView {
    /// The constraints.
    pub constraints: ConstraintsView,
    /// The same as flags of `godwit deploy`, with the sites' names.
    pub summary: String,
    /// Whether they exclude every member but the owner, so that the container cannot move.
    pub must_stay: bool,
    /// The constraint that excludes the owner itself, after a change of the constraints or of that site.
    pub violation: Option<String>,
}
