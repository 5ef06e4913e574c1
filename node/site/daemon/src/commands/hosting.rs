//! Lists and changes the operator's agreements on hosting.

use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{HostingChange, HostingView, PartnerView};
use godwit_daemon_core::constraints::{self, side};
use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::{Constraints, MAX_OPERATORS};
use godwit_protocol::hosting::{Agreements, MAX_PARTNERS};
use godwit_protocol::record::trust::TrustChange;
use godwit_protocol::{OperatorId, Signed};

use super::Commands;

impl Commands {
    pub async fn hosting(self: Arc<Self>) -> Result<HostingView, ApiProblem> {
        let view = self.event_loop.core(|core| {
            let (context, state) = (&core.context, core.ledger.state());
            let mut view = HostingView::new(context.own_operator(), context.hosting(state).is_by_agreement);
            let Some(own) = context.own_operator() else { return view };
            let present = state.members().filter_map(|member| state.operator_of(&member.site));
            let all: BTreeSet<_> = present.chain(state.partners(own).iter().map(|its| its.operator)).collect();
            for other in all.into_iter().filter(|other| *other != own) {
                let sites = state.members().filter(|member| state.operator_of(&member.site) == Some(other));
                let sites = sites.map(|member| member.name.to_string()).collect();
                let sides = [side(state, own, other), side(state, other, own)];
                view.partners.push(PartnerView::new(sites, sides, core.site.used_by(other)));
            }
            view
        });
        view.await
    }

    pub async fn change_hosting(self: Arc<Self>, change: HostingChange) -> Result<HostingView, ApiProblem> {
        self.context.await_declaration().await;
        let (turn, state) = (self.binding.lock().await, self.context.ledger.borrow().clone());
        let key = self.context.operator.key.as_ref().ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "only the operator key changes agreements, and this site lacks it")
                .remedy("run the command at the site that has it, which is usually the one of `godwit up`")
        })?;
        let (own, other) = (key.verifying_key().into(), self.operator_named(&state, &change.operator)?);
        if own == other {
            return Err(ApiProblem::new(Kind::Invalid, "that is this site's own operator, which needs no agreement"));
        }
        let before = side(&state, own, other);
        let mut after = before;
        change.apply(&mut after);
        let others = state.partners(own).iter().filter(|its| its.operator != other).copied();
        let partners: Vec<_> =
            others.chain(Some(after).filter(|its| its.budget.is_some() || its.may_run_ours)).collect();
        if partners.len() > MAX_PARTNERS || partners.iter().filter(|its| its.may_run_ours).count() >= MAX_OPERATORS {
            let error = format!(
                "an operator has at most {MAX_PARTNERS} agreements, and uses at most {} hosts",
                MAX_OPERATORS - 1
            );
            return Err(ApiProblem::new(Kind::Conflict, error).remedy("end one with `godwit hosting end`"));
        }
        if before != after {
            let all = Agreements { version: state.next_agreements_version(own), partners: List::first(partners) };
            let signed = Signed::sign(&state.mesh(), key, all).map_err(|error| ApiProblem::failed(&error))?;
            self.event_loop.append(TrustChange::Agree(signed.into_signed()).into()).await?;
        }
        let notes = if change.end { self.withdraw_from(own, other).await } else { Vec::new() };
        drop(turn);
        self.hosting().await.map(|view| view.with_notes(notes))
    }

    /// A site chooses its own name, so a key goes before a name.
    fn operator_named(&self, state: &State, text: &str) -> Result<OperatorId, ApiProblem> {
        constraints::operator(state, &self.context.operator, text).or_else(|_| {
            let of_site = constraints::site(state, text).ok().and_then(|site| state.operator_of(&site));
            of_site.ok_or_else(|| {
                ApiProblem::new(
                    Kind::NotFound,
                    format!("`{text}` is neither an operator's key nor a site with an operator"),
                )
                .remedy("`godwit hosting list` shows the other operators")
            })
        })
    }

    /// Takes an operator out of the constraints of this one's containers. Returns a note for each thing that still names it.
    async fn withdraw_from(&self, own: OperatorId, other: OperatorId) -> Vec<String> {
        let (state, mut notes) = (self.context.ledger.borrow().clone(), Vec::new());
        let names_both = |its: &Constraints| its.operators.contains(&own) && its.operators.contains(&other);
        let hosts: Vec<_> = state.members().filter(|its| state.operator_of(&its.site) == Some(other)).collect();
        let allows_host =
            |its: &Constraints| hosts.iter().any(|host| state.check_constraints(its, &host.site, &host.site).is_ok());
        for (&container, known) in state.containers().filter(|(id, _)| state.fleet_of(id).is_none()) {
            let (name, home) = (&known.register.name, state.home(&container));
            if !home.as_ref().is_some_and(|home| self.context.has_operator_of(home)) {
                let is_its = home.and_then(|home| home.mandate).is_some_and(|mandate| mandate.author == other);
                if is_its && state.operator_of(&known.owner) == Some(own) {
                    notes.push(format!("its container {name} stays at {}", self.context.name_of(&known.owner)));
                }
                continue;
            }
            let mut constraints = state.constraints(&container).unwrap_or_default();
            if names_both(&constraints) {
                constraints.operators = List::first(constraints.operators.iter().copied().filter(|its| *its != other));
                let changed = self.event_loop.append(TrustChange::Constrain { container, constraints }.into()).await;
                notes.extend(changed.err().map(|why| format!("{name} may still run there: {}", why.error)));
            } else if !constraints.pinned && allows_host(&constraints) {
                notes.push(format!("{name} may still run there: `godwit update {name} --operators own`"));
            }
            if state.operator_of(&known.owner) == Some(other) {
                notes.push(format!("{name} is still there: `godwit migrate --restart {name}` brings it back; with its memory it moves only under `hosting use --with-memory`"));
            }
        }
        let fleets = state.fleets().filter(|fleet| state.commands_fleet(&self.context.me, fleet));
        notes.extend(fleets.filter(|fleet| allows_host(&fleet.terms.constraints)).map(|fleet| {
            format!("the fleet {} may still run there: apply it again with `--operators own`", fleet.name)
        }));
        let profiles = state.profiles().map(|(_, stored)| stored).filter(|stored| stored.profile.service.is_some());
        let services = profiles.filter(|stored| {
            self.context.has_operator_of(&stored.home) && allows_host(&stored.attributes.get().unwrap_or_default())
        });
        notes.extend(
            services.map(|stored| {
                format!("the service {} may still run there: add its profile again", stored.profile.name)
            }),
        );
        notes
    }
}
