//! Shows containers' constraints, and diagnoses violated constraints and void mandates.

use godwit_api::view::{ConfinementView, ConstraintsView, Problem};
use godwit_protocol::operator::Mandate;
use godwit_protocol::{ContainerId, Signed, SiteId};

use super::Snapshot;

impl Snapshot {
    pub(super) fn confinement(&self, id: &ContainerId, owner: &SiteId) -> Option<ConfinementView> {
        let constraints = self.state.constraints(id)?;
        Some(ConfinementView {
            constraints: (&constraints).into(),
            summary: ConstraintsView::describe(&constraints, |site| self.history.site(site)),
            must_stay: self.state.must_stay(id),
            violation: self.state.exclusion(id, owner).map(|exclusion| exclusion.to_string()),
        })
    }

    /// Reports this operator's containers at sites that they exclude, and this site's `mandate` if it no longer counts.
    pub fn judge_constraints(&self, mandate: Option<&Signed<Mandate>>) -> Vec<Problem> {
        let mut problems = Vec::new();
        for (id, known) in self.state.containers() {
            let is_ours = || known.owner == self.me || self.home(id).is_some_and(|home| !self.is_foreign(&home));
            if let Some(exclusion) = self.state.exclusion(id, &known.owner).filter(|_| is_ours()) {
                let (name, site) = (&known.register.name, self.history.site(&known.owner));
                problems.push(Problem {
                    problem: format!("{name} is at {site}, although {exclusion}"),
                    remedy: Some(format!(
                        "`godwit migrate {name}` moves it, if need be with `--restart`, and `godwit update` changes its constraints"
                    )),
                });
            }
        }
        let (problem, remedy) = match mandate {
            Some(mandate) if self.state.is_replaced(mandate.author) => (
                "another site has replaced this site's operator key",
                "at the site with the new key, `godwit operator mandate SITE` prints the command to run here; if you did not \
                 replace the key, it may be stolen: run `godwit operator replace`",
            ),
            Some(mandate) if self.state.is_void(mandate) => (
                "the operator has revoked this site's mandate, so that it cannot deploy",
                "remove mandate.json beside the site's key and restart godwit, to run this site without an operator; if the \
                 operator key may be stolen, run `godwit operator replace`",
            ),
            _ => return problems,
        };
        problems.insert(0, Problem { problem: problem.to_owned(), remedy: Some(remedy.to_owned()) });
        problems
    }
}
