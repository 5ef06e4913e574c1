//! `godwit invite`: issues, lists and revokes invitations of sites.

use clap::Args;
use godwit_api::view::{InvitationView, Invite, Invited};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, short, table};
use godwit_protocol::Millis;
use godwit_protocol::record::membership::Role;
use reqwest::Method;

/// Arguments of `godwit invite`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit invite
  godwit invite --role observer --expires 24h
  godwit invite --list

Prints the command for the new machine. The invitation is a secret, and works once.")]
pub struct InviteArgs {
    /// The new site's role: member or observer [default: member]
    #[arg(long, value_parser = input::role)]
    pub role: Option<Role>,
    /// The invitation's lifetime, at most 168h
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = input::span)]
    pub expires: Millis,
    /// The new site may not deploy at the operator's other sites, drain them, or operate their containers
    #[arg(long)]
    pub no_commands: bool,
    /// List this site's invitations
    #[arg(long, conflicts_with_all = ["role", "no_commands", "revoke"])]
    pub list: bool,
    /// Revoke an open invitation
    #[arg(long, value_name = "ID", conflicts_with_all = ["role", "no_commands"])]
    pub revoke: Option<String>,
}

/// `godwit invite`.
pub async fn invite(api: &ApiClient, args: &InviteArgs, out: Out) -> Result<(), CliError> {
    if let Some(id) = &args.revoke {
        api.act(Method::DELETE, &["v1", "invitations", id], &[]).await?;
        return out.done(&format!("revoked the invitation {id}"));
    }
    if args.list {
        let all: Vec<InvitationView> = api.get(&["v1", "invitations"], &[]).await?;
        let row = |one: &InvitationView| {
            let (role, state) = (format!("{:?}", one.role).to_lowercase(), format!("{:?}", one.state).to_lowercase());
            vec![short(&one.invitation), role, state, or_dash(one.used_by.clone()), moment(one.expires)]
        };
        let headings = ["ID", "ROLE", "STATE", "USED BY", "EXPIRES (UTC)"];
        return out.show(&all, |all| table(&headings, &all.iter().map(row).collect::<Vec<_>>()));
    }
    let invite = Invite { role: args.role, expires_ms: Some(args.expires), commands: Some(!args.no_commands) };
    let invited: Invited = api.post(&["v1", "invitations"], &invite).await?;
    out.remark(&format!("run this as root on the new machine, before {} UTC:", moment(invited.expires)));
    out.show(&invited, |invited| format!("{}\n", invited.command))?;
    if invited.needs_approval {
        out.remark(
            "this site has no operator key, so the admission will wait for `godwit member approve` at other sites",
        );
    }
    Ok(())
}
