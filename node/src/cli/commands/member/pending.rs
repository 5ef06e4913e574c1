//! `godwit member pending`, `approve ID`, `reject` and `promote --auto`: the proposals that travel through the mesh.

use godwit_api::view::{ProposalState, ProposalView, SiteView, StatusView};
use godwit_daemon::preview::without_count;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{or_dash, short, table};
use godwit_protocol::record::membership::Role;

use crate::cli::members::members;
use crate::cli::proposals::{ANSWER_WAIT, Delivery, settled, state_text};

/// `godwit member pending`.
pub async fn pending(api: &ApiClient, all: bool, out: Out) -> Result<(), CliError> {
    let mut proposals: Vec<ProposalView> = api.get(&["v1", "proposals"], &[]).await?;
    proposals.retain(|proposal| all || proposal.state == ProposalState::Pending);
    let row = |one: &ProposalView| {
        vec![
            short(&one.proposal),
            format!("{:?}", one.state).to_lowercase(),
            one.proposer_name.clone(),
            format!("{} of {}", one.approved_by.len(), one.approvals_needed),
            or_dash(one.blocked.clone().or(Some(one.waiting_for.join(", ")))),
            one.what.clone(),
        ]
    };
    out.show(&proposals, |proposals| match proposals.as_slice() {
        [] => "no proposal is pending\n".to_owned(),
        _ => table(
            &["ID", "STATE", "FROM", "APPROVALS", "WAITS FOR", "CHANGE"],
            &proposals.iter().map(row).collect::<Vec<_>>(),
        ),
    })
}

/// `godwit member approve ID` and `reject ID`.
pub async fn decide(api: &ApiClient, id: &str, approves: bool, out: Out) -> Result<(), CliError> {
    let decided = api.post(&["v1", "proposals", id, if approves { "approve" } else { "reject" }], &()).await?;
    if approves {
        // This site's approval is all that the command gives.
        let approved = settled(api, decided, scaled(ANSWER_WAIT), out).await?;
        Delivery { no_wait: true, ..Delivery::default() }.judge(&approved)?;
        return out.show(&approved, state_text);
    }
    out.show(&decided, |decided| format!("this site has rejected: {}\n", decided.what))
}

/// `godwit member promote --auto`.
pub async fn promote(api: &ApiClient, yes: bool, mut delivery: Delivery, out: Out) -> Result<(), CliError> {
    let own = api.get::<StatusView>(&["v1", "status"], &[]).await?.operator;
    let candidates: Vec<SiteView> = api.get(&["v1", "validators", "candidates"], &[]).await?;
    for site in candidates.iter().filter(|site| site.operator != own) {
        let whose =
            site.operator.map_or("the ledger shows no operator".to_owned(), |key| format!("operator {}", short(&key)));
        let fact = format!("{} is not known to be one of this operator's sites ({whose})", site.name);
        let answer =
            if yes || !out.is_terminal() { None } else { input::confirm(&format!("{fact}. Give it a vote?"))? };
        match answer {
            Some(false) => {
                return Err(CliError::Verdict("no site was promoted; `godwit invite` adds one of your own".to_owned()));
            }
            Some(true) => {}
            None => out.remark(&format!("warning: {fact}, and gets a vote")),
        }
    }
    let proposed: Vec<ProposalView> = api.post(&["v1", "validators", "promote"], &()).await?;
    let (mut outcomes, mut verdict) = (Vec::new(), Ok(()));
    for proposal in proposed {
        let outcome = delivery.await_end(api, proposal, out).await?;
        verdict = verdict.and(delivery.judge(&outcome));
        // The later ones are proposed already, and would wait for the same validators.
        delivery.no_wait |= outcome.state == ProposalState::Pending;
        outcomes.push(outcome);
    }
    if out.json || outcomes.is_empty() {
        return out.show(&outcomes, |_| "the mesh has enough validators\n".to_owned()).and(verdict);
    }
    for outcome in outcomes {
        out.text(&state_text(&ProposalView { what: without_count(&outcome.what).to_owned(), ..outcome }))?;
    }
    let members = members(api).await?;
    let validators = members.members.iter().filter(|member| member.role == Role::Validator).count();
    out.text(&format!("the mesh has {validators} validator(s), of which {} must agree\n", members.approvals_needed))?;
    verdict
}
