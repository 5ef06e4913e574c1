//! Proposals that travel through the mesh: sends them, and waits for their outcome.

use std::time::Duration;

use clap::Args;
use godwit_api::view::{ProposalState, ProposalView, Propose, ProposedChange, StatusView};
use godwit_daemon::preview::without_count;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::short;
use godwit_protocol::Millis;
use tokio::time::{Instant, sleep};

/// Validators that approve by themselves have answered by then.
pub const ANSWER_WAIT: Duration = Duration::from_secs(8);

/// How long a command waits for the approvals, unless `--timeout` is given.
const TIMEOUT: Millis = Millis(600_000);

/// The way of a proposal to the other validators.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Delivery {
    /// Send the proposal through the mesh [default at a site that `godwit up` or `join` has set up]
    #[arg(long, conflicts_with = "print")]
    pub send: bool,
    /// Print the proposal, to be carried to the other validators [default at other sites, with exit code 1]
    #[arg(long)]
    pub print: bool,
    /// Return once the proposal is sent
    #[arg(long, conflicts_with = "print")]
    pub no_wait: bool,
    /// How long to wait for the validators; the proposal stays open afterwards [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = input::span, conflicts_with_all = ["print", "no_wait"])]
    pub timeout: Option<Millis>,
}

impl Delivery {
    /// Whether the proposal goes through the mesh.
    pub async fn is_sent(self, api: &ApiClient) -> Result<bool, CliError> {
        if self.send || self.print {
            return Ok(self.send);
        }
        Ok(api.get::<StatusView>(&["v1", "status"], &[]).await?.operator.is_some())
    }

    /// Waits for a proposal that was sent, unless the command is not to.
    pub async fn await_end(self, api: &ApiClient, proposal: ProposalView, out: Out) -> Result<ProposalView, CliError> {
        let wait = if self.no_wait { Millis(0) } else { self.timeout.unwrap_or(TIMEOUT) };
        settled(api, proposal, Duration::from_millis(wait.0), out).await
    }

    /// Fails unless a proposal has come as far as the command was to wait.
    pub fn judge(self, proposal: &ProposalView) -> Result<(), CliError> {
        match proposal.state {
            ProposalState::Committed => Ok(()),
            ProposalState::Pending if self.no_wait => Ok(()),
            _ => Err(CliError::Verdict(state_text(proposal).trim_end().to_owned())),
        }
    }

    /// Fails after a proposal was printed in place of the change that the command has asked for.
    pub fn judge_printed(self) -> Result<(), CliError> {
        if self.print || self.no_wait {
            return Ok(());
        }
        Err(CliError::Input {
            what: "the change is not made".to_owned(),
            reason: "this site has no operator, so it has only printed the proposal".to_owned(),
            remedy: "collect the approvals, or pass `--send`; with `--print` the printed proposal is a success"
                .to_owned(),
        })
    }
}

pub async fn propose(api: &ApiClient, action: ProposedChange, force: bool) -> Result<ProposalView, CliError> {
    Ok(api.post(&["v1", "proposals"], &Propose { action, force }).await?)
}

/// Sends a proposal, and waits for its outcome.
pub async fn send(
    api: &ApiClient,
    action: ProposedChange,
    force: bool,
    delivery: Delivery,
    out: Out,
) -> Result<(), CliError> {
    let proposal = delivery.await_end(api, propose(api, action, force).await?, out).await?;
    delivery.judge(&proposal)?;
    out.show(&proposal, state_text)
}

/// A proposal once it has ended, or as it is after `wait`.
pub async fn settled(
    api: &ApiClient,
    mut proposal: ProposalView,
    wait: Duration,
    out: Out,
) -> Result<ProposalView, CliError> {
    let (bar, deadline) = (out.progress(without_count(&proposal.what)), Instant::now() + wait);
    let api = api.retrying();
    let mut explain_at = Some(Instant::now() + scaled(ANSWER_WAIT));
    while proposal.state == ProposalState::Pending && Instant::now() < deadline {
        sleep(Duration::from_millis(100)).await;
        let all: Vec<ProposalView> = api.get(&["v1", "proposals"], &[]).await?;
        proposal = all.into_iter().find(|other| other.proposal == proposal.proposal).unwrap_or(proposal);
        if explain_at.take_if(|at| *at < Instant::now() && Instant::now() < deadline).is_some() {
            out.remark(state_text(&proposal).trim_end());
        }
    }
    bar.finish_and_clear();
    Ok(proposal)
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
