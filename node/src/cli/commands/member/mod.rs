//! `godwit member`: proposes, approves and submits membership changes, which a quorum of validators must sign.

mod args;
mod pending;

use std::path::Path;

pub use args::MemberCommand;
use args::{PromoteArgs, ProposeArgs, RotateArgs};
use godwit_api::resolve::is_id_prefix;
use godwit_api::view::{Appended, ContainerView, MembersView, ProposedChange, SiteView, StatusView};
use godwit_config::Config;
use godwit_config::storage::key;
use godwit_daemon::preview::ChangePreview;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_protocol::record::membership::{Change, Member, Membership, Proposal, Role, Rotation};
use godwit_protocol::{Signed, SiteId};

use crate::cli::approvals::{PendingApproval, bad};
use crate::cli::members::{members, members_table, read_members};
use crate::cli::proposals::{self, Delivery};

/// Runs a subcommand of `godwit member`.
pub async fn run(
    command: MemberCommand,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    match command {
        MemberCommand::List => list(&api()?, out).await,
        MemberCommand::Admit { member, force, delivery } => admit(&api()?, &member, force, delivery, out).await,
        MemberCommand::Pending { all } => pending::pending(&api()?, all, out).await,
        MemberCommand::Reject { id } => pending::decide(&api()?, &id, false, out).await,
        MemberCommand::Promote(PromoteArgs { site: Some(site), force, delivery, .. }) => {
            change(&api()?, MemberAction::Promote, &ProposeArgs { site, force, delivery }, out).await
        }
        MemberCommand::Promote(args) => pending::promote(&api()?, args.yes, args.delivery, out).await,
        MemberCommand::Demote(args) => change(&api()?, MemberAction::Demote, &args, out).await,
        MemberCommand::Remove(args) => change(&api()?, MemberAction::Remove, &args, out).await,
        MemberCommand::Readmit(args) => change(&api()?, MemberAction::Readmit, &args, out).await,
        MemberCommand::Rotate(args) if args.finish => finish_rotation(config, &args, out),
        MemberCommand::Rotate(args) => rotate(&api()?, config, &args, out).await,
        MemberCommand::Approve(args) => match args.files.as_slice() {
            [id] if is_id(id) => pending::decide(&api()?, id, true, out).await,
            files => approve(&api()?, files, args.force, out).await,
        },
        MemberCommand::Submit(args) => submit(&api()?, &args.files, args.force, out).await,
    }
}

/// Whether an argument is a proposal's id. A file of that name comes first.
fn is_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_hexdigit()) && !Path::new(text).exists()
}

/// The member with this name or id prefix.
fn find_member(members: &MembersView, name: &str) -> Result<Member, CliError> {
    let named = |member: &&Member| member.name.as_str() == name;
    let is_name = members.members.iter().any(|member| named(&member));
    let fits = |member: &&Member| if is_name { named(member) } else { is_id_prefix(name, &member.site) };
    match members.members.iter().filter(fits).collect::<Vec<_>>().as_slice() {
        [one] => Ok((*one).clone()),
        [] => Err(bad(name, "no member has this name or id prefix".to_owned())),
        _ => Err(bad(name, "it matches several members: give a longer id prefix".to_owned())),
    }
}

/// `godwit member list`.
async fn list(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let members = members(api).await?;
    out.show(&members, |members| {
        let mut text = members_table(&members.members);
        let called = |site: &SiteId| members.members.iter().find(|m| m.site == *site).map(|m| m.name.to_string());
        for name in members.suspended.iter().filter_map(called) {
            text.push_str(&format!("\n{name} is suspended for equivocation: remove or readmit it\n"));
        }
        format!("{text}\nepoch {}; a change needs {} approvals\n", members.epoch, members.approvals_needed)
    })
}

/// The change that a subcommand makes to an existing member.
#[derive(Clone, Copy, Debug)]
enum MemberAction {
    /// Become a member, or from that a validator.
    Promote,
    /// Vote no longer, or offer and bid no longer.
    Demote,
    /// Leave.
    Remove,
    /// Be as before it was suspended.
    Readmit,
}

impl MemberAction {
    /// The change that it takes, or why there is none.
    fn change(self, member: &Member, is_suspended: bool) -> Result<Change, &'static str> {
        let role = match (self, member.role) {
            (Self::Remove, _) => return Ok(Change::Remove(member.site)),
            (Self::Readmit, _) if !is_suspended => return Err("it is not suspended"),
            (Self::Readmit, role) => role,
            (Self::Promote, Role::Validator) => return Err("it is already a validator"),
            (Self::Promote, Role::Member) => Role::Validator,
            (Self::Promote, Role::Observer) | (Self::Demote, Role::Validator) => Role::Member,
            (Self::Demote, Role::Member) => Role::Observer,
            (Self::Demote, Role::Observer) => return Err("it is already an observer"),
        };
        Ok(Change::Put(Member { role, ..member.clone() }))
    }
}

/// `godwit member admit`.
async fn admit(api: &ApiClient, source: &str, force: bool, delivery: Delivery, out: Out) -> Result<(), CliError> {
    let member = match read_members(source)?.as_slice() {
        [member] => member.clone(),
        several => return Err(bad(source, format!("it holds {} members; admit one at a time", several.len()))),
    };
    propose(api, Change::Put(member), force, delivery, out).await
}

/// `godwit member promote`, `demote`, `remove`, `readmit`.
async fn change(api: &ApiClient, action: MemberAction, args: &ProposeArgs, out: Out) -> Result<(), CliError> {
    let change = match (action, args.site.parse::<SiteId>()) {
        // A removed site is not among the members, but may still own containers.
        (MemberAction::Remove, Ok(site)) => Change::Remove(site),
        _ => {
            let members = members(api).await?;
            let member = find_member(&members, &args.site)?;
            let change = action.change(&member, members.suspended.contains(&member.site));
            change.map_err(|reason| bad(&args.site, reason.to_owned()))?
        }
    };
    propose(api, change, args.force, args.delivery, out).await
}

/// `godwit member rotate`, on the site itself.
async fn rotate(api: &ApiClient, config: Option<&Path>, args: &RotateArgs, out: Out) -> Result<(), CliError> {
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    let path = match &args.key {
        Some(path) => path.clone(),
        None => Config::load(config, std::env::vars(), &[])?.key,
    };
    if SiteId::from(key::read(&path)?.verifying_key()) != status.site {
        let reason = format!("it is not the key of the running site {}", status.site.short());
        return Err(bad(&path.display().to_string(), reason));
    }
    let next = key::next_of(&path);
    let new = if next.exists() {
        out.remark(&format!("kept the new key {}", next.display()));
        key::read(&next)?
    } else {
        let new = key::write_new(&next)?;
        out.remark(&format!("created the new key {}: keep it secret and back it up", next.display()));
        new
    };
    let rotation = Signed::sign(&status.mesh, &new, Rotation { old: status.site })
        .map_err(|source| CliError::Encode { what: "the rotation", source })?;
    out.remark("leave both key files in place: when the change commits, the site restarts with the new key");
    propose(api, Change::Rotate(rotation.into_signed()), args.force, args.delivery, out).await
}

/// `godwit member rotate --finish`, for a site that was away when its new key came into force.
fn finish_rotation(config: Option<&Path>, args: &RotateArgs, out: Out) -> Result<(), CliError> {
    let path = match &args.key {
        Some(path) => path.clone(),
        None => Config::load(config, std::env::vars(), &[])?.key,
    };
    let new = SiteId::from(key::succeed(&path)?.verifying_key());
    out.show(&serde_json::json!({ "site": new }), |_| {
        format!("the site is {new} from its next start on; its old key is {}\n", key::old_of(&path).display())
    })
}

/// `godwit member approve`.
async fn approve(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let pending = PendingApproval::<Proposal>::read(sources)?;
    let members = members(api).await?;
    let what = review(api, &pending.proposal.change, &members, force, out).await?;
    let approval = api.post(&["v1", "approvals"], &pending.proposal).await?;
    pending.approved(what, approval, members.approvals_needed, out)
}

/// `godwit member submit`.
async fn submit(api: &ApiClient, sources: &[String], force: bool, out: Out) -> Result<(), CliError> {
    let pending = PendingApproval::<Proposal>::read(sources)?;
    let members = members(api).await?;
    let (proposal, approvals) = pending.enough(members.approvals_needed)?;
    let what = review(api, &proposal.change, &members, force, out).await?;
    let appended: Appended = api.post(&["v1", "members"], &Membership { proposal, approvals }).await?;
    out.show(&appended, |appended| format!("appended as {}: {what}\n", appended.record))
}

async fn propose(api: &ApiClient, change: Change, force: bool, delivery: Delivery, out: Out) -> Result<(), CliError> {
    let members = members(api).await?;
    let status: StatusView = api.get(&["v1", "status"], &[]).await?;
    let what = review(api, &change, &members, force, out).await?;
    if delivery.is_sent(api).await? {
        return proposals::send(api, ProposedChange::Membership(change), force, delivery, out).await;
    }
    out.remark(&format!(
        "proposed: {what}\nhave {} validators approve it: `godwit member approve FILE`, then `submit` their output",
        members.approvals_needed
    ));
    let proposal = Proposal { epoch: members.epoch, change };
    out.json_line(&PendingApproval { what, mesh: status.mesh, proposal, approvals: Vec::new() })?;
    delivery.judge_printed()
}

/// Describes a change and prints its warnings. Without `force`, fails if this site sees no quorum after it.
async fn review(
    api: &ApiClient,
    change: &Change,
    members: &MembersView,
    force: bool,
    out: Out,
) -> Result<String, CliError> {
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
    let preview = ChangePreview::of(change, members, &sites);
    let mut passing = None;
    if let Some(leaving) = sites.iter().find(|site| *change == Change::Remove(site.site)) {
        // An observer lists no containers.
        let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await.unwrap_or_default();
        passing = godwit_project::deployment::ports::passing_on(&leaving.name, &containers);
    }
    for warning in preview.warnings.iter().chain(&passing) {
        out.remark(&format!("warning: {warning}"));
    }
    match preview.fatal {
        Some(reason) if force => out.remark(&format!("warning, overridden by --force: {reason}")),
        Some(reason) => {
            let remedy = "bring the missing sites back first, or pass --force".to_owned();
            return Err(CliError::Input { what: preview.what, reason, remedy });
        }
        None => {}
    }
    Ok(preview.what)
}

#[cfg(test)]
mod tests {
    use godwit_protocol::bounded::{List, Text};

    use super::*;

    #[test]
    fn a_role_changes_by_one_step_down_to_an_observer_and_back() {
        let with = |role| Member { site: SiteId([1; 32]), role, name: Text::default(), addresses: List::default() };
        let after = |action: MemberAction, role| action.change(&with(role), false);
        let steps = [(Role::Validator, Role::Member), (Role::Member, Role::Observer)];
        for (higher, lower) in steps {
            assert_eq!(after(MemberAction::Demote, higher), Ok(Change::Put(with(lower))));
            assert_eq!(after(MemberAction::Promote, lower), Ok(Change::Put(with(higher))));
        }
        assert!(
            after(MemberAction::Promote, Role::Validator).is_err()
                && after(MemberAction::Demote, Role::Observer).is_err()
        );
    }
}
