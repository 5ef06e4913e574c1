//! Decides the steps by which the mesh removes a silent ephemeral site.
//!
//! Invariant: no IO. The mesh gives up no container by itself, except the members of every-site fleets.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::ephemeral::{SILENCE, is_marked};
use godwit_protocol::fleet::Rule;
use godwit_protocol::record::membership::Role;
use godwit_protocol::site::Caveats;
use godwit_protocol::{ContainerId, Millis, SiteId};

use crate::state::State;

/// The next step in the removal of a silent ephemeral site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    /// The site stays, because it owns these containers.
    Owns(Vec<ContainerId>),
    /// The site stays, because it may have the only copy of a volume, a checkpoint or a container that was moving.
    KeepsData,
    /// Give up the site's members of every-site fleets.
    Abandon,
    /// Remove the site.
    Remove,
}

impl State {
    /// Whether a site is an ephemeral member. The label has no effect on a validator.
    #[must_use]
    pub fn is_ephemeral(&self, site: &SiteId) -> bool {
        self.declaration(site).is_some_and(|declared| is_marked(self.rules(), &declared.labels))
            && self.member(site).is_some_and(|member| member.role == Role::Member)
    }

    /// The properties for which a member gets data only if a user names it.
    #[must_use]
    pub fn caveats(&self, site: &SiteId) -> Caveats {
        let lacks_commands = self.operator_of(site).is_some() && self.commands_for(site).is_none();
        Caveats { is_ephemeral: self.is_ephemeral(site), lacks_commands }
    }

    /// The first argument of [`godwit_protocol::site::Site::set_caveats`].
    #[must_use]
    pub fn all_caveats(&self) -> BTreeMap<SiteId, Caveats> {
        let all = self.members().map(|member| (member.site, self.caveats(&member.site)));
        all.filter(|(_, caveats)| *caveats != Caveats::default()).collect()
    }

    /// The protected containers that have a standby which is not ephemeral. Empty in a mesh without ephemeral sites.
    #[must_use]
    pub fn with_lasting_standby(&self) -> BTreeSet<ContainerId> {
        let ephemeral = BTreeSet::from_iter(self.ephemeral_sites());
        let has_one = |id: &ContainerId| self.standby(id).is_some_and(|standby| !ephemeral.contains(&standby.site));
        self.protections().take_while(|_| !ephemeral.is_empty()).filter(has_one).collect()
    }

    /// All ephemeral members.
    pub fn ephemeral_sites(&self) -> impl Iterator<Item = SiteId> {
        self.members().map(|member| member.site).filter(|site| self.is_ephemeral(site))
    }

    /// The silence after which an ephemeral site is removed.
    #[must_use]
    pub fn ephemeral_silence(&self) -> Millis {
        Millis(self.parameters().number(&SILENCE))
    }
}

impl Removal {
    /// The next step for a site.
    #[must_use]
    pub fn of(state: &State, site: &SiteId) -> Self {
        let ends_with_site =
            |id: &ContainerId| state.fleet_of(&state.leader(id)).is_some_and(|its| its.terms.rule == Rule::EverySite);
        let (ending, others): (Vec<_>, Vec<_>) = state.containers_of(site).map(|(id, _)| *id).partition(ends_with_site);
        let keeps_data = state.volumes_kept_at(site).any(|volume| volume.is_live() && !state.is_volume_lost(volume))
            || state.offers_of(site).any(|(_, auction)| auction.is_party(site))
            || state.protected_by(site).any(|(id, ..)| state.keeps_checkpoint(site, &id));
        if !others.is_empty() {
            Self::Owns(others)
        } else if keeps_data {
            Self::KeepsData
        } else if ending.is_empty() {
            Self::Remove
        } else {
            Self::Abandon
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::List;
    use godwit_protocol::ephemeral::{LABEL, RULES};
    use godwit_protocol::record::amendment::MeshChange;
    use godwit_protocol::record::trust::{Declaration, TrustChange};

    use super::*;
    use crate::testing::seats::OURS;
    use crate::testing::{Mesh, container, site};

    #[test]
    fn the_label_counts_from_rules_5_on_and_never_for_a_validator() {
        let mut mesh = Mesh::operated(4, &[OURS; 3]);
        for n in [0, 1] {
            let declaration = Declaration { labels: List::first(LABEL.parse()), ..Declaration::default() };
            mesh.say(n, TrustChange::Declare(declaration).into());
        }
        assert_eq!(mesh.state.ephemeral_sites().count(), 0);
        mesh.agree(MeshChange::Upgrade { rules: RULES });
        assert_eq!(mesh.state.ephemeral_sites().collect::<Vec<_>>(), [site(1)]);
    }

    #[test]
    fn a_site_stays_until_the_admins_give_up_its_container() {
        let mut mesh = Mesh::operated(RULES, &[OURS; 2]);
        mesh.say(1, mesh.registration(1, 1));
        assert_eq!(Removal::of(&mesh.state, &site(1)), Removal::Owns(vec![container(1)]));
        mesh.agree(MeshChange::Abandon { site: site(1), restart: false });
        assert_eq!(Removal::of(&mesh.state, &site(1)), Removal::Remove);
    }

    #[test]
    fn a_standby_stays_while_it_keeps_a_checkpoint() {
        let mesh = Mesh::trio(RULES, [OURS; 3]).with_protected();
        assert_eq!([1, 3].map(|n| Removal::of(&mesh.state, &site(n))), [Removal::KeepsData, Removal::Remove]);
    }
}
