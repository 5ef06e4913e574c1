//! `godwit upgrade` and `godwit mesh`: amendments to the mesh's rules version and parameters.
//!
//! A proposal is sent through the mesh, or printed. For a printed one, a command at each validator adds that site's approval,
//! and appends the record once the approvals are enough.

use clap::{Args, Subcommand};
use godwit_api::view::{MeshView, OutdatedView, ParameterView, ProposedChange};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, table};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::parameters::{Parameters, Setting};
use godwit_protocol::record::amendment::{MeshChange, MeshProposal};

use crate::cli::amendments::{advance, amend, propose, view};
use crate::cli::approvals::{PendingApproval, bad};
use crate::cli::proposals::{self, Delivery};

/// Arguments of `godwit upgrade`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit upgrade --check
  godwit upgrade --send
  godwit upgrade --print | ssh faro godwit upgrade - | ssh lagos godwit upgrade -

Install the new release on every site and vehicle first. A quorum of the validators must approve. A mesh cannot go back to older rules.")]
pub struct UpgradeArgs {
    /// Proposals that other validators printed, or - for standard input
    #[arg(value_name = "FILE")]
    pub files: Vec<String>,
    /// Only name the members and vehicles that are too old; exit code 1 if a member blocks the upgrade
    #[arg(long, conflicts_with_all = ["files", "force"])]
    pub check: bool,
    /// Upgrade although validators, owners or bidders are too old; they stop following until they are upgraded
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub delivery: Delivery,
}

/// Subcommands of `godwit mesh`.
#[derive(Debug, Subcommand)]
pub enum MeshCommand {
    /// Show the rules version and the parameters
    #[command(after_help = "Examples:\n  godwit mesh show")]
    Show,
    /// Propose new values for parameters, and approve them as this site
    #[command(after_help = "\
Examples:
  godwit mesh set policy=eco
  godwit mesh set --print max_open_offers=8 | ssh faro godwit mesh approve - | ssh lagos godwit mesh approve -")]
    Set {
        /// The parameters and their values
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = assignment)]
        settings: Vec<Setting>,
        /// Accept a parameter that this release does not know
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Propose to restore the defaults of parameters, and approve that as this site
    #[command(after_help = "Examples:\n  godwit mesh unset max_open_offers")]
    Unset {
        /// The parameters
        #[arg(required = true, value_name = "KEY", value_parser = removal)]
        keys: Vec<Setting>,
        #[command(flatten)]
        delivery: Delivery,
    },
    /// Approve a proposal as this site, and append it once it has enough approvals
    #[command(after_help = "Examples:\n  godwit mesh approve proposal.json > approved.json")]
    Approve {
        /// Proposals that other validators printed, or - for standard input
        #[arg(required = true, value_name = "FILE")]
        files: Vec<String>,
        /// Accept a parameter that this release does not know
        #[arg(long)]
        force: bool,
    },
    /// Propose to set the ledger's time back, after a wrong clock has dated a block in the future
    #[command(after_help = "\
Examples:
  godwit mesh set-time-back

Correct the validators' clocks first. Records that wait for a block become void, and their sites repeat them.")]
    SetTimeBack {
        #[command(flatten)]
        delivery: Delivery,
    },
}

fn assignment(text: &str) -> Result<Setting, String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let value = Text::new(value.trim()).map_err(|long| format!("the value has too many bytes: {long}"))?;
    let setting = Setting { value: Some(value), ..removal(key)? };
    Parameters::default().changed(std::slice::from_ref(&setting)).map_err(|bad| bad.to_string())?;
    Ok(setting)
}

fn removal(key: &str) -> Result<Setting, String> {
    Ok(Setting {
        key: Text::new(key.trim()).map_err(|long| format!("the key has too many bytes: {long}"))?,
        value: None,
    })
}

/// `godwit upgrade`.
pub async fn upgrade(api: &ApiClient, args: &UpgradeArgs, out: Out) -> Result<(), CliError> {
    // Reads first: in a pipeline the validator before this one may complete the upgrade.
    let received = (!args.files.is_empty()).then(|| PendingApproval::<MeshProposal>::read(&args.files));
    let mesh: MeshView = api.get(&["v1", "mesh"], &[("vehicles", "true".to_owned())]).await?;
    if mesh.rules >= mesh.newest_rules {
        return out.show(&mesh, |mesh| format!("the mesh follows rules {}, the newest of this godwit\n", mesh.rules));
    }
    let mut received = received.transpose()?;
    // A site of 0.4.0 proposes its own newest rules. The validator checks the sites for those.
    let is_lower = |change: &MeshChange| matches!(change, MeshChange::Upgrade { rules } if *rules < mesh.newest_rules);
    if let Some(pending) = received.take_if(|pending| is_lower(&pending.proposal.change)) {
        return advance(api, &mesh, pending, args.force, None, out).await;
    }
    let (blocking, idle): (Vec<_>, Vec<_>) = mesh.outdated.iter().cloned().partition(|site| site.needed);
    for site in idle.iter().chain(blocking.iter().filter(|_| args.force)) {
        out.remark(&format!(
            "warning: {} {}; it cannot follow rules {} without this release",
            site.name, site.reason, mesh.newest_rules
        ));
    }
    vehicle_warnings(&mesh).for_each(|warning| out.remark(&warning));
    if args.check && out.json {
        out.json(&mesh)?;
    }
    if !blocking.is_empty() && !args.force {
        return Err(ApiError::Refused(OutdatedView::problem(&blocking, mesh.newest_rules)).into());
    }
    if args.check {
        let but = if mesh.outdated_vehicles.is_empty() { "" } else { ", but for the vehicles above" };
        out.remark(&format!("the mesh is ready to go from rules {} to {}{but}", mesh.rules, mesh.newest_rules));
        return Ok(());
    }
    let change = MeshChange::Upgrade { rules: mesh.newest_rules };
    if received.is_none() && args.delivery.is_sent(api).await? {
        return proposals::send(api, ProposedChange::Mesh(change), args.force, args.delivery, out).await;
    }
    let delivery = received.is_none().then_some(args.delivery);
    let pending = received.unwrap_or_else(|| propose(&mesh, change));
    if !matches!(pending.proposal.change, MeshChange::Upgrade { .. }) {
        return Err(bad("FILE", "it proposes no upgrade: `godwit mesh approve` takes it".to_owned()));
    }
    advance(api, &mesh, pending, args.force, delivery, out).await
}

/// One warning for the vehicles that are too old, and one for those whose version is unknown.
fn vehicle_warnings(mesh: &MeshView) -> impl Iterator<Item = String> {
    let kinds =
        [(true, "are too old"), (false, "may be too old, as no site of this release has heard them since its start")];
    kinds.into_iter().filter_map(move |(is_known, verdict)| {
        let vehicles = mesh.outdated_vehicles.iter().filter(|vehicle| vehicle.newest_rules.is_some() == is_known);
        let names: Vec<&str> = vehicles.map(|vehicle| vehicle.name.as_str()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "warning: these vehicles {verdict}: {}. Under rules {} they learn of no new site or container without this \
                 release of godwit-client",
                names.join(", "),
                mesh.newest_rules
            )
        })
    })
}

/// Runs a subcommand of `godwit mesh`.
pub async fn run(api: &ApiClient, command: MeshCommand, out: Out) -> Result<(), CliError> {
    let (settings, force, delivery) = match command {
        MeshCommand::Show => return out.show(&view(api).await?, mesh_text),
        MeshCommand::Approve { files, force } => {
            let pending = PendingApproval::read(&files)?;
            return advance(api, &view(api).await?, pending, force, None, out).await;
        }
        MeshCommand::SetTimeBack { delivery } => {
            return amend(api, MeshChange::SetTimeBack, false, delivery, out).await;
        }
        MeshCommand::Set { settings, force, delivery } => (settings, force, delivery),
        MeshCommand::Unset { keys, delivery } => (keys, false, delivery),
    };
    let settings = List::new(settings).map_err(|long| bad("KEY", long.to_string()))?;
    amend(api, MeshChange::Parameters(settings), force, delivery, out).await
}

fn mesh_text(mesh: &MeshView) -> String {
    let upgrade = format!(" (`godwit upgrade` raises them to {})", mesh.newest_rules);
    let rules = format!("{}{}", mesh.rules, if mesh.rules < mesh.newest_rules { &upgrade } else { "" });
    let row = |parameter: &ParameterView| {
        let help = parameter.help.clone().unwrap_or_else(|| "unknown to this release".to_owned());
        vec![
            parameter.key.clone(),
            parameter.value.clone(),
            if parameter.set { "set" } else { "default" }.to_owned(),
            help,
        ]
    };
    let rows: Vec<_> = mesh.parameters.iter().map(row).collect();
    let head = fields(&[("mesh", mesh.mesh.to_string()), ("rules", rules), ("epoch", mesh.epoch.to_string())]);
    format!("{head}\n{}", table(&["PARAMETER", ">VALUE", "SOURCE", "MEANING"], &rows))
}
