//! The advice on changes of the membership that `health` and refusals give.
//!
//! Invariant: the advice names no command that the ledger would refuse in the given state, without the step that comes first.

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_protocol::SiteId;
use godwit_protocol::ephemeral::LABEL;
use godwit_protocol::record::membership::{Change, Role};

/// The fewest validators that tolerate a failure in any mesh.
pub const ENOUGH_VALIDATORS: usize = 4;

/// Whether the admins may make a site a validator.
pub fn is_promotable(state: &State, site: &SiteId) -> bool {
    state.is_eligible(site) && !state.validators().contains(site) && !state.is_ephemeral(site) && !state.is_banned(site)
}

/// Checks that a validator may approve a change. A refusal names the step that comes first.
pub fn check_change(state: &State, change: &Change) -> Result<(), ApiProblem> {
    if let Change::Put(member) = change
        && member.role == Role::Validator
        && state.is_ephemeral(&member.site)
    {
        return Err(ApiProblem::new(Kind::Conflict, format!("{} is ephemeral, and so gets no vote", member.name))
            .remedy(format!("to keep the site for good, delete `{LABEL}` from its setting `labels`, and restart it")));
    }
    state.check_change(change).map_err(|refusal| {
        let problem = ApiProblem::new(Kind::Conflict, format!("the ledger would refuse the change: {refusal}"));
        match refusal {
            Refusal::TooFewForProtected(_) => problem.remedy(format!(
                "first {}, or end each protection with `godwit update NAME --on-site-loss wait`",
                add_validator(state)
            )),
            _ => problem,
        }
    })
}

/// The steps that remove a member.
pub fn remove(state: &State, site: &SiteId, name: &str) -> String {
    match state.check_change(&Change::Remove(*site)) {
        Err(Refusal::TooFewForProtected(_) | Refusal::Validators(_)) => {
            format!("first {}, then run `godwit member remove {name}`", add_validator(state))
        }
        _ => format!("godwit member remove {name}"),
    }
}

/// The remedy for a suspended member.
pub fn suspended(state: &State, site: &SiteId, name: &str) -> String {
    format!("decide with the other operators: `godwit member readmit {name}`, or: {}", remove(state, site, name))
}

/// The steps after which the validators survive the loss of one.
pub fn tolerate_a_loss(state: &State) -> &'static str {
    if state.may_lower_quorum() && state.wanted_validators() > 2 && state.validators().len() < 3 {
        "add sites until there are three that vote: godwit invite"
    } else {
        "add sites until four are connected that are not ephemeral (godwit invite), then run: godwit member promote --auto"
    }
}

/// The step that gives the mesh one more validator.
fn add_validator(state: &State) -> &'static str {
    if state.members().any(|member| is_promotable(state, &member.site)) {
        "give a connected member a vote with `godwit member promote SITE`"
    } else {
        "add a site with `godwit invite` (and `godwit member promote` it, if it gets no vote by itself)"
    }
}
