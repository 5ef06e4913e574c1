//! Resolves the names in a request's constraints, and checks a site against the result.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::resolve::{Candidate, SHORT_ID_LEN, one};
use godwit_api::view::{ConstraintsView, Deploy, OnSiteLoss};
use godwit_config::storage::operator::Credentials;
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::{BadLabel, Constraints};
use godwit_protocol::hosting::Agreement;
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::{OperatorId, SiteId};

use super::context::SiteContext;

/// The constraints of a new container or service: those of the request, and this site's defaults for the other fields.
pub fn with_defaults(context: &SiteContext, wanted: &ConstraintsView) -> Result<Constraints, ApiProblem> {
    let mut constraints = with_settings(context, wanted)?;
    if wanted.operators.is_empty() && context.config.default_constraints.operators.is_empty() {
        keep_to_operator(context, &mut constraints);
    }
    Ok(constraints)
}

/// Narrows constraints that name neither sites nor operators to this operator and its hosts.
pub fn keep_to_operator(context: &SiteContext, constraints: &mut Constraints) {
    let state = context.ledger.borrow().clone();
    if !constraints.operators.is_empty() || !constraints.sites.is_empty() || !context.hosting(&state).is_by_agreement {
        return;
    }
    if let Some(own) = context.mandate().filter(|its| !state.is_void(its)) {
        let hosts = state.partners(own.author).iter().filter(|its| its.may_run_ours).map(|its| its.operator);
        constraints.operators = List::first([own.author].into_iter().chain(hosts));
    } else if state.has_operators() {
        // No other site is known to be of the same operator.
        constraints.sites = List::first([context.me]);
    }
}

/// One operator's side of its agreement with another. Without an agreement it allows nothing.
pub fn side(state: &State, of: OperatorId, towards: OperatorId) -> Agreement {
    let found = state.partners(of).iter().find(|its| its.operator == towards).copied();
    found.unwrap_or(Agreement { operator: towards, budget: None, may_run_ours: false, with_memory: false })
}

/// As [`with_defaults`], by the settings `default_*` alone.
pub fn with_settings(context: &SiteContext, wanted: &ConstraintsView) -> Result<Constraints, ApiProblem> {
    let state = context.ledger.borrow().clone();
    resolve(&state, &context.operator, wanted)?;
    resolve(&state, &context.operator, &wanted.clone().or(context.config.default_constraints.clone())).map_err(
        |problem| ApiProblem {
            error: format!("the setting `default_sites`, `default_operators` or `default_require`: {}", problem.error),
            ..problem
        },
    )
}

/// Names this site's operator as `own` in a backup's constraints, because its key differs in a new mesh and after a replacement.
pub(super) fn make_portable(context: &SiteContext, constraints: &mut ConstraintsView) {
    let own = context.own_operator().map(|key| key.to_string());
    for key in constraints.operators.iter_mut().filter(|key| Some(&**key) == own.as_ref()) {
        "own".clone_into(key);
    }
}

/// Lets this site's defaults stand for `own` in a backup's constraints if the mesh has no operators, and so no stranger to keep out.
pub fn adopt_portable(context: &SiteContext, constraints: &mut ConstraintsView) {
    let has_operators = context.own_operator().is_some() || context.ledger.borrow().has_operators();
    if !has_operators && constraints.operators.iter().any(|key| key == "own") {
        constraints.operators.clear();
    }
}

/// A deployment's constraints, if they allow it to begin at `site`.
pub fn of_deployment(context: &SiteContext, deploy: &Deploy, site: &SiteId) -> Result<Constraints, ApiProblem> {
    let mut constraints = with_defaults(context, &deploy.constraints)?;
    if let Some(reason) = deploy.options.pinned_because() {
        if deploy.constraints.pin == Some(false) || deploy.on_site_loss != OnSiteLoss::Wait {
            let error = format!("the container can neither move nor have a standby, because {reason}");
            return Err(ApiProblem::new(Kind::Invalid, error).remedy("leave `pin` and `on-site-loss` out"));
        }
        constraints.pinned = true;
    }
    if constraints.pinned && deploy.on_site_loss != OnSiteLoss::Wait {
        return Err(ApiProblem::new(Kind::Invalid, Refusal::PinnedAndProtected.to_string()));
    }
    let state = context.ledger.borrow().clone();
    let is_allowed = |site: &SiteId| state.check_constraints(&constraints, site, site).is_ok();
    let none = if state.members().any(|member| is_allowed(&member.site)) { "" } else { " or any other site" };
    state.check_constraints(&constraints, site, site).map_err(|exclusion| {
        ApiProblem::new(Kind::Conflict, format!("the container may not run at {}{none}: {exclusion}", context.name_of(site))).remedy(
            "choose an allowed site, or move an existing container to one first; `godwit sites` shows operators and labels",
        )
    })?;
    Ok(constraints)
}

/// Adds constraints to the attributes of a container or profile.
pub fn attach(attributes: Attributes, constraints: &Constraints) -> Result<Attributes, ApiProblem> {
    if constraints.is_empty() {
        return Ok(attributes);
    }
    attributes.try_with(constraints).map_err(|_| ApiProblem::new(Kind::Invalid, Refusal::BadConstraints.to_string()))
}

/// Replaces the names and prefixes in a request with the keys that they stand for at this site.
pub fn resolve(state: &State, own: &Credentials, wanted: &ConstraintsView) -> Result<Constraints, ApiProblem> {
    let requirement =
        |text: &str| text.parse().map_err(|bad: BadLabel| ApiProblem::new(Kind::Invalid, format!("`{text}`: {bad}")));
    Ok(Constraints {
        pinned: wanted.pin == Some(true),
        sites: list("sites", &wanted.sites, |text| site(state, text))?,
        operators: list("operators", &wanted.operators, |text| operator(state, own, text))?,
        require: list("require", &wanted.require, requirement)?,
    })
}

fn list<T: PartialEq, const MAX: usize>(
    field: &str,
    texts: &[String],
    item: impl Fn(&str) -> Result<T, ApiProblem>,
) -> Result<List<T, MAX>, ApiProblem> {
    let invalid = |error| Err(ApiProblem::new(Kind::Invalid, error));
    match texts {
        [only] if only == "any" => Ok(List::default()),
        _ if texts.len() > MAX => invalid(format!("`{field}` has {} entries, and at most {MAX} fit", texts.len())),
        _ if texts.iter().any(|text| text == "any") => invalid(format!("`any` must stand alone in `{field}`")),
        _ => {
            let mut items = Vec::new();
            for text in texts {
                let item = item(text.trim())?;
                items.extend((!items.contains(&item)).then_some(item));
            }
            Ok(List::first(items))
        }
    }
}

/// A site chooses its own name, so a name that begins another site's id is ambiguous here.
pub fn site(state: &State, text: &str) -> Result<SiteId, ApiProblem> {
    let is_prefix = |site: &SiteId| text.len() >= SHORT_ID_LEN && site.to_string().starts_with(text);
    let members = state.members().map(|member| Candidate {
        id: member.site,
        name: if is_prefix(&member.site) { text.to_owned() } else { member.name.to_string() },
    });
    text.parse().or_else(|_| one("site", text, &members.collect::<Vec<_>>()))
}

pub fn operator(state: &State, own: &Credentials, text: &str) -> Result<OperatorId, ApiProblem> {
    let refuse = |error: String| {
        ApiProblem::new(Kind::Invalid, error).remedy("`godwit sites` shows each site's operator; `--sites` needs none")
    };
    if text == "own" {
        return own
            .mandate
            .as_ref()
            .map(|its| its.author)
            .ok_or_else(|| refuse("this site has no operator".to_owned()));
    }
    if text.len() < SHORT_ID_LEN {
        return Err(refuse(format!("`{text}` is no operator: give `own`, or at least {SHORT_ID_LEN} digits of a key")));
    }
    let known: std::collections::BTreeSet<_> = state.members().filter_map(|its| state.operator_of(&its.site)).collect();
    let known: Vec<_> = known.into_iter().map(|id| Candidate { id, name: String::new() }).collect();
    text.parse().or_else(|_| one("operator", text, &known)).map(|key| KeyReplacement::follow(&own.replaced, key))
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{self, Mesh, member};
    use godwit_protocol::bounded::Text;
    use godwit_protocol::record::membership::{Change, Member, Role};
    use serde_json::{Value, json};

    use super::*;

    fn resolved(mesh: &Mesh, wanted: Value) -> Result<Constraints, String> {
        let wanted = serde_json::from_value(wanted).unwrap();
        resolve(&mesh.state, &Credentials::default(), &wanted).map_err(|problem| problem.error)
    }

    #[test]
    fn a_request_that_cannot_be_resolved_is_refused_and_never_means_any_member() {
        let (mut mesh, prefix) = (Mesh::new(), testing::site(1).to_string()[..12].to_owned());
        let sites = resolved(&mesh, json!({ "sites": ["site-0", prefix] })).unwrap().sites;
        assert_eq!(sites.to_vec(), [0, 1].map(testing::site));
        assert!(resolved(&mesh, json!({ "sites": ["any"], "pin": false })).unwrap().is_empty());
        let impostor = Member { name: Text::clipped(&prefix), ..member(9, Role::Member) };
        mesh.say(0, mesh.membership(0, Change::Put(impostor), &[0, 1, 2]));
        for (wanted, error) in [
            (json!({ "sites": [prefix] }), "matches 2 sites"),
            (json!({ "sites": [""] }), "no site"),
            (json!({ "sites": ["any", "site-0"] }), "stand alone"),
            (json!({ "sites": vec!["site-0"; 17] }), "at most 16"),
            (json!({ "operators": ["own"] }), "has no operator"),
            (json!({ "operators": ["ab"] }), "12 digits"),
            (json!({ "require": ["north"] }), "KEY=VALUE"),
        ] {
            assert!(resolved(&mesh, wanted).unwrap_err().contains(error), "{error}");
        }
    }

    #[test]
    fn a_given_field_leaves_the_defaults_of_the_others_in_force() {
        let view = |json| serde_json::from_value::<ConstraintsView>(json).unwrap();
        let default = view(json!({ "operators": ["own"], "require": ["a=b"] }));
        assert_eq!(view(json!({ "require": ["c=d"] })).or(default).to_string(), "--operators own --require c=d");
    }
}
