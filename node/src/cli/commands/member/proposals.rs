//! Proposals that travel through the mesh: sends, lists and decides them, and waits for their outcome.

use std::time::Duration;

use clap::Args;
use godwit_deadline::scaled;
use godwit_protocol::record::membership::Role;
use tokio::time::{Instant, sleep};

use crate::api::error::Kind;
use crate::api::view::{ProposalState, ProposalView, Propose, ProposedChange, SiteView, StatusView};
use crate::cli::client::ApiClient;
use crate::cli::error::{ApiError, CliError};
use crate::cli::input;
use crate::cli::output::Out;
use crate::cli::output::table::{or_dash, short, table};

/// Validators that approve by themselves have answered by then.
const ANSWER_WAIT: Duration = Duration::from_secs(8);

/// A member must have caught up before it is promoted.
const PROMOTION_WAIT: Duration = Duration::from_secs(30);

/// The way of a proposal to the other validators.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// Send the proposal through the mesh [default at a site that `godwit up` or `join` has set up]
    #[arg(long, conflicts_with = "print")]
    pub send: bool,
    /// Print the proposal, to be carried to the other validators [default at other sites]
    #[arg(long)]
    pub print: bool,
}

impl Delivery {
    /// Whether the proposal goes through the mesh.
    pub async fn is_sent(self, api: &ApiClient) -> Result<bool, CliError> {
        if self.send || self.print {
            return Ok(self.send);
        }
        Ok(api.get::<StatusView>(&["v1", "status"], &[]).await?.operator.is_some())
    }
}

pub async fn propose(api: &ApiClient, action: ProposedChange, force: bool) -> Result<ProposalView, CliError> {
    Ok(api.post(&["v1", "proposals"], &Propose { action, force }).await?)
}

/// Sends a proposal, and prints its state after a short wait.
pub async fn send(api: &ApiClient, action: ProposedChange, force: bool, out: Out) -> Result<(), CliError> {
    report(&settled(api, propose(api, action, force).await?, scaled(ANSWER_WAIT), out).await?, out)
}

/// A proposal once it has ended, or as it is after `wait`.
pub async fn settled(
    api: &ApiClient,
    mut proposal: ProposalView,
    wait: Duration,
    out: Out,
) -> Result<ProposalView, CliError> {
    let (bar, deadline) = (out.progress(without_count(&proposal.what)), Instant::now() + wait);
    let mut explain_at = Some(Instant::now() + scaled(ANSWER_WAIT) * 4);
    while proposal.state == ProposalState::Pending && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
        let all: Vec<ProposalView> = api.get(&["v1", "proposals"], &[]).await?;
        proposal = all.into_iter().find(|other| other.proposal == proposal.proposal).unwrap_or(proposal);
        if explain_at.take_if(|at| *at < Instant::now()).is_some() {
            bar.suspend(|| out.remark(state_text(&proposal).trim_end()));
        }
    }
    bar.finish_and_clear();
    Ok(proposal)
}

fn report(proposal: &ProposalView, out: Out) -> Result<(), CliError> {
    match proposal.state {
        ProposalState::Pending | ProposalState::Committed => out.show(proposal, state_text),
        _ => Err(CliError::Verdict(state_text(proposal).trim_end().to_owned())),
    }
}

pub fn state_text(proposal: &ProposalView) -> String {
    match proposal.state {
        ProposalState::Pending => pending_text(proposal),
        state => format!("{}: {}\n", format!("{state:?}").to_lowercase(), proposal.what),
    }
}

pub fn pending_text(proposal: &ProposalView) -> String {
    let (has, needs) = (proposal.approved_by.len(), proposal.approvals_needed);
    let next = proposal.blocked.clone().unwrap_or_else(|| {
        format!("run `godwit member approve {}` at: {}", short(&proposal.proposal), proposal.waiting_for.join(", "))
    });
    let text = format!("pending: {}\nit has {has} of {needs} approvals; {next}\n", proposal.what);
    // `godwit join` shows another site's words.
    text.chars().filter(|c| *c == '\n' || !c.is_control()).collect()
}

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
        return report(&settled(api, decided, scaled(ANSWER_WAIT), out).await?, out);
    }
    out.show(&decided, |decided| format!("this site has rejected: {}\n", decided.what))
}

/// `godwit member promote --auto`.
pub async fn promote(api: &ApiClient, yes: bool, out: Out) -> Result<(), CliError> {
    let own = api.get::<StatusView>(&["v1", "status"], &[]).await?.operator;
    let candidates: Vec<SiteView> = match api.get(&["v1", "validators", "candidates"], &[]).await {
        // A site of an older release lacks the route.
        Err(ApiError::Refused(problem)) if problem.kind == Kind::NotFound => Vec::new(),
        candidates => candidates?,
    };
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
    let (mut outcomes, mut wait) = (Vec::new(), scaled(PROMOTION_WAIT));
    for proposal in proposed {
        let outcome = settled(api, proposal, wait, out).await?;
        if outcome.state == ProposalState::Pending {
            wait = Duration::from_millis(100);
        }
        outcomes.push(outcome);
    }
    if out.json || outcomes.is_empty() {
        return out.show(&outcomes, |_| "the mesh has enough validators\n".to_owned());
    }
    for outcome in outcomes {
        out.text(&state_text(&ProposalView { what: without_count(&outcome.what).to_owned(), ..outcome }))?;
    }
    let members = super::members(api).await?;
    let validators = members.members.iter().filter(|member| member.role == Role::Validator).count();
    out.text(&format!("the mesh has {validators} validator(s), of which {} must agree\n", members.approvals_needed))
}

/// A proposal's description without the resulting number of validators, which holds only if no other change commits first.
fn without_count(what: &str) -> &str {
    what.rsplit_once("; then ").map_or(what, |(change, _)| change)
}
