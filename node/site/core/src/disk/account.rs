//! The accounts to which guests' disk use is charged, and the decision to stop containers.
//!
//! Invariant: does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use godwit_os::disk::{DiskUsage, Project};
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::{ContainerId, Hash, ImageId};
use serde::{Deserialize, Serialize};

/// An account may exceed its limit by this part of it. So a quota is reached first, and a container has room to clean up.
pub const SLACK_SHARE: u64 = 32;

/// After this many stops above the limit, an account's containers no longer start: each run may take more before it is measured.
const STOPS_MAX: u32 = 3;

/// One of this operator's tenants, or another operator with all its tenants.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account(String);

impl Account {
    /// The account of a container's home; none for the operator's own containers.
    pub fn of(home: &Home, is_own: bool) -> Option<Self> {
        match home.realm() {
            _ if is_own => home.tenant.as_ref().map(|name| Self::tenant(name.as_str())),
            Realm::Operator(operator) => Some(Self(format!("operator {operator}"))),
            Realm::Site(site) => Some(Self(format!("site {site}"))),
        }
    }

    pub fn tenant(name: &str) -> Self {
        Self(format!("tenant {name}"))
    }

    /// The account of images that were pulled to check a deployment, until a container uses them.
    pub fn unused_pulls() -> Self {
        Self("unused pulls".to_owned())
    }

    /// The account's project. Its id is above 2^30, where it meets neither Docker's nor the kubelet's.
    pub fn project(&self, limit: Option<DiskUsage>) -> Project {
        let [a, b, c, d, ..] = Hash::of_parts("godwit/project", &[self.0.as_bytes()]).0;
        Project { id: (1 << 30) | (u32::from_le_bytes([a, b, c, d]) >> 2), limit }
    }
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// The part of the accounting that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Books {
    pub accounts: BTreeMap<Account, Balance>,
    /// The containers that were stopped for disk space, each with the reason. They stay stopped until a user starts them.
    pub stopped: BTreeMap<ContainerId, String>,
    /// The last known writable layer of each container.
    pub layers: BTreeMap<ContainerId, PathBuf>,
    /// The account of each guest in the engine, which may outlast its entry in the ledger.
    pub guests: BTreeMap<ContainerId, Account>,
    /// Whether the site limited its guests before the limit was a default. None in the file of 0.4.0.
    pub had_limit: Option<bool>,
}

impl Books {
    /// Decides once whether the site had a limit. It then had the setting, and 0.4.0 kept accounts only with a limit.
    pub fn note_former_limit(&mut self, is_chosen: bool) -> bool {
        *self.had_limit.get_or_insert(is_chosen || !self.accounts.is_empty())
    }
}

/// An account's disk use at this site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Balance {
    /// The scopes of its kept volumes.
    pub scopes: BTreeSet<Hash>,
    /// The images that came to this site for it.
    pub images: BTreeMap<ImageId, ChargedImage>,
    /// Its lowest use since its last stop, while that is above the limit.
    tolerated: u64,
    /// Its stops since it was last within the limit.
    stops: u32,
    /// Layers and volumes, at the last measurement.
    #[serde(skip)]
    pub data: DiskUsage,
    /// Logs and standby copies, which no project quota covers, at the last measurement.
    #[serde(skip)]
    pub other: DiskUsage,
}

/// An image in an account.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChargedImage {
    /// Its size; zero until it has arrived.
    pub bytes: u64,
    /// The names that its pull gave it. Any other name keeps it from being removed.
    pub pulled_as: Vec<String>,
    /// The names under which the account uploaded it.
    pub uploaded_as: BTreeSet<String>,
}

impl Balance {
    pub fn used(&self) -> DiskUsage {
        self.data + self.outside_quota()
    }

    pub fn outside_quota(&self) -> DiskUsage {
        self.other + self.images.values().map(|image| DiskUsage::of_bytes(image.bytes)).sum()
    }

    /// Takes note of a new measurement, and says whether the account has grown too far.
    pub fn judge(&mut self, limit: u64) -> bool {
        let used = self.used().charge();
        (self.tolerated, self.stops) = if used <= limit { (0, 0) } else { (self.tolerated.min(used), self.stops) };
        used > self.tolerated.max(limit).saturating_add(limit / SLACK_SHARE)
    }

    /// Tolerates the use after a stop, so that a container can run again to delete files.
    pub fn note_stop(&mut self) {
        (self.tolerated, self.stops) = (self.used().charge(), self.stops.saturating_add(1));
    }

    pub const fn may_start(&self) -> bool {
        self.stops < STOPS_MAX
    }
}

/// The containers that have grown by at least `least` bytes, and by a quarter of the largest growth.
pub fn fastest_growing(growth: &BTreeMap<ContainerId, u64>, least: u64) -> BTreeSet<ContainerId> {
    let least = least.max(growth.values().max().map_or(0, |most| most / 4));
    growth.iter().filter(|(_, grown)| **grown >= least).map(|(container, _)| *container).collect()
}

#[cfg(test)]
mod tests {
    use godwit_protocol::SiteId;
    use godwit_protocol::bounded::Text;

    use super::*;

    #[test]
    fn another_operator_gains_nothing_by_naming_tenants() {
        let home = |site, tenant: Option<&str>| Home {
            site: SiteId([site; 32]),
            mandate: None,
            tenant: tenant.map(Text::clipped),
        };
        let of = |site, tenant| Account::of(&home(site, tenant), site == 1);
        assert_eq!((of(1, None), of(1, Some("acme"))), (None, Some(Account::tenant("acme"))));
        assert!(of(2, None).is_some() && of(2, None) == of(2, Some("acme")));
    }

    #[test]
    fn only_the_accounts_of_the_last_release_show_that_the_site_had_a_limit() {
        let read = |json: &str| serde_json::from_str::<Books>(json).unwrap();
        assert!(read(r#"{"accounts":{"tenant acme":{}},"stopped":{}}"#).note_former_limit(false));
        let mut books = read(r#"{"accounts":{},"stopped":{}}"#);
        assert!(!books.note_former_limit(false));
        books.accounts.insert(Account::tenant("acme"), Balance::default());
        assert!(!read(&serde_json::to_string(&books).unwrap()).note_former_limit(false));
    }

    #[test]
    fn an_account_above_its_limit_may_shrink_and_cannot_climb_by_restarts() {
        let mut balance = Balance::default();
        let mut step = |bytes| {
            balance.data = DiskUsage::of_bytes(bytes);
            let is_stopped = balance.judge(3200);
            if is_stopped {
                balance.note_stop();
            }
            (is_stopped, balance.may_start())
        };
        let (runs, stopped, barred) = ((false, true), (true, true), (true, false));
        assert_eq!(
            [3300, 5000, 5100, 4000, 4200, 4400, 3200].map(&mut step),
            [runs, stopped, runs, runs, stopped, barred, runs]
        );
    }
}
