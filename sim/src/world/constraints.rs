//! Two operators in one mesh, in runs with a trespasser: one has the honest sites, and confines its containers to them.
//!
//! The checker knows from the plan which sites are excluded, and does not ask the ledger.

use godwit_protocol::bounded::List;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::{ContainerId, Signed, SiteId, Verified};

use super::found::key;
use super::{World, container};
use crate::byzantine::Behaviour;
use crate::check::Violation;
use crate::marks::Mark;

impl World {
    fn has_operators(&self) -> bool {
        self.plan.liars.iter().any(|(_, lie)| *lie == Behaviour::Trespasser)
    }

    /// The constraints of a container that began at an honest site.
    pub(super) fn confinement(&self, id: &ContainerId) -> Option<Constraints> {
        let index =
            self.has_operators().then(|| (0..self.plan.containers).find(|index| container(*index) == *id))??;
        let operators = List::first([key(b"operator", 0).verifying_key().into()]);
        (!self.hosts[index % self.hosts.len()].lies).then(|| Constraints { operators, ..Constraints::default() })
    }

    /// Runs each second: a site declares its operator, and a home sometimes confines a container to other honest sites.
    pub(super) fn tend_constraints(&mut self, at: usize) -> Result<(), Violation> {
        let (state, site) = (self.witness.state(), self.hosts[at].id);
        if !self.has_operators() || !state.is_eligible(&site) {
            return Ok(());
        }
        if state.operator_of(&site).is_none() {
            let operator = key(b"operator", usize::from(self.hosts[at].lies));
            let mandate =
                Signed::sign(&self.mesh, &operator, Mandate { site, commands: true }).ok().map(Verified::into_signed);
            return self.write(at, TrustChange::Declare(Declaration { mandate, ..Declaration::default() }).into());
        }
        // Excluding a standby ends the promise that the checker of protected containers holds the mesh to.
        let may_change = !self.plan.protected && self.now < self.until && self.confinement(&container(at)).is_some();
        if !may_change || !self.dice.chance(2_000) {
            return Ok(());
        }
        let others = self.hosts.iter().filter(|host| !host.lies && self.dice.chance(6_000)).map(|host| host.id);
        let constraints =
            Constraints { sites: List::first([site].into_iter().chain(others)), ..Constraints::default() };
        self.write(at, TrustChange::Constrain { container: container(at), constraints }.into())
    }

    /// No site serves a confined container, or sends its checkpoint, to a site of the other operator.
    pub(super) fn check_served(&mut self, at: usize, id: &ContainerId, to: &SiteId) -> Result<(), Violation> {
        if self.confinement(id).is_none() {
            return Ok(());
        }
        self.mark(Mark::ConfinedServed);
        match self.place(to).filter(|to| self.hosts[*to].lies) {
            Some(to) => Err(Violation(format!("site {at} serves {id:?} to site {to}, which its constraints exclude"))),
            None => Ok(()),
        }
    }
}
