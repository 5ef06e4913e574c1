//! Announces a site's grants, and predicts by them whether another site would admit a container.

use godwit_containers::admission::{FormerGrants, Gate, Grants, Policy, Refusal};
use godwit_protocol::attributes::Tag;
use godwit_protocol::bounded::List;
use godwit_protocol::hosting::Hosting;
use godwit_protocol::policy::facts::SitePrefix;
use godwit_protocol::{ContainerId, SiteId};
use serde::{Deserialize, Serialize};

use super::{Admission, Inherited, Way};

/// The most sites of `admins_from` that are announced. An announcement's attributes share 2 KB.
const ADMINS_MAX: usize = 8;

/// The capabilities and privileges that a site grants to containers which arrive. An attribute of its announcement.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AnnouncedGrants {
    deployer: Grants,
    guest: Grants,
    former: FormerGrants,
    /// None for all sites, and for a list that is too long.
    admins_from: Option<List<SitePrefix, ADMINS_MAX>>,
}

// Asserted by the site that announces it.
// Checked by nobody. Only `godwit check` reads it, and the site still judges each container that arrives.
impl Tag for AnnouncedGrants {
    const TAG: u16 = 210;
    const CRITICAL: bool = false;
}

impl AnnouncedGrants {
    pub fn of(policy: &Policy, inherited: &Inherited) -> Self {
        let listed = policy.admins_from.as_ref();
        let admins_from = listed.and_then(|sites| List::new(sites.iter().map(SitePrefix::of).collect()).ok());
        Self { deployer: policy.deployer, guest: policy.guest, former: inherited.former, admins_from }
    }
}

impl Admission {
    /// Judges a container with its group as the site would that has announced these grants. That site is taken to have inherited
    /// the same containers as this one.
    pub fn predict(&self, site: SiteId, grants: AnnouncedGrants, container: &ContainerId) -> Result<(), Refusal> {
        let admins_from = grants.admins_from.map(|listed| {
            let members = self.state.members().map(|member| member.site);
            members.filter(|member| listed.contains(&SitePrefix::of(member))).collect()
        });
        let policy =
            Policy { deployer: grants.deployer, guest: grants.guest, admins_from, ..self.gate.policy().clone() };
        let mut inherited = self.inherited.clone();
        inherited.former = grants.former;
        let target = Self {
            me: site,
            operator: self.state.operator_of(&site),
            hosting: Hosting::default(),
            gate: Gate::new(policy),
            inherited,
            ..self.clone()
        };
        self.state.group_members(container).iter().try_for_each(|member| target.check(&Way::Handoff(*member), member))
    }
}
