//! `godwit invite`: issues, lists and revokes invitations of sites.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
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
  godwit invite --uses 50 --expires 90d --ephemeral
  godwit invite --list

Prints the command for the new machine. The invitation is a secret, and works once unless it has --uses.")]
pub struct InviteArgs {
    /// The new site's role: member or observer [default: member]
    #[arg(long, value_parser = input::role)]
    pub role: Option<Role>,
    /// The invitation's lifetime, at most 7d, or 365d with several uses
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = input::span)]
    pub expires: Millis,
    /// The new site may not deploy at the operator's other sites, drain them, or operate their containers
    #[arg(long)]
    pub no_commands: bool,
    /// The new sites may do that although the invitation has several uses or is ephemeral, and so may whoever reads it
    #[arg(long, conflicts_with_all = ["no_commands", "list", "revoke"])]
    pub commands: bool,
    /// The number of sites that can join with it, as from a disk image or by cloud-init; at most 1000 [default: 1]
    #[arg(long, value_name = "N", conflicts_with_all = ["list", "revoke"])]
    pub uses: Option<usize>,
    /// The new site never votes, and the mesh removes it after a silence (the parameter `ephemeral_silence_ms`)
    #[arg(long, conflicts_with_all = ["list", "revoke"])]
    pub ephemeral: bool,
    /// List this site's invitations
    #[arg(long, conflicts_with_all = ["role", "no_commands", "revoke"])]
    pub list: bool,
    /// Revoke an open invitation; the sites that have joined with it stay
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["role", "no_commands"])]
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
            let used_by = match one.sites.split_last() {
                Some((last, earlier)) if !earlier.is_empty() => format!("{last} and {} more", earlier.len()),
                _ => or_dash(one.used_by.clone()),
            };
            let uses = or_dash(one.uses.map(|uses| format!("{}/{uses}", one.sites.len())));
            let ephemeral = if one.ephemeral { "yes" } else { "no" }.to_owned();
            vec![short(&one.invitation), role, state, used_by, moment(one.expires), uses, ephemeral]
        };
        let headings = ["ID", "ROLE", "STATE", "USED BY", "EXPIRES (UTC)", "USES", "EPHEMERAL"];
        return out.show(&all, |all| table(&headings, &all.iter().map(row).collect::<Vec<_>>()));
    }
    let invite = Invite {
        role: args.role,
        expires_ms: Some(args.expires),
        commands: (args.commands || args.no_commands).then_some(args.commands),
        uses: args.uses,
        ephemeral: args.ephemeral.then_some(true),
    };
    let invited: Invited = api.post(&["v1", "invitations"], &invite).await?;
    let machines = match args.uses {
        Some(uses @ 2..) => format!("up to {uses} new machines"),
        _ => "the new machine".to_owned(),
    };
    out.remark(&format!("run this as root on {machines}, before {} UTC:", moment(invited.expires)));
    out.show(&invited, |invited| format!("{}\n", invited.command))?;
    if invited.needs_approval {
        out.remark(
            "this site has no operator key, so the admission will wait for `godwit member approve` at other sites",
        );
    }
    Ok(())
}
