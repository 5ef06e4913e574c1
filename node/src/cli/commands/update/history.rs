//! `godwit history`: lists a container's revisions.

use clap::Args;

use crate::api::view::{RevisionState, RevisionView};
use crate::client::ApiClient;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;
use crate::terminal::output::table::{moment, or_dash, short, table};

/// Arguments of `godwit history`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit history web")]
pub struct HistoryArgs {
    /// Container name, id or unique id prefix
    pub container: String,
}

/// `godwit history`.
pub async fn history(api: &ApiClient, args: &HistoryArgs, out: Out) -> Result<(), CliError> {
    let revisions: Vec<RevisionView> = api.get(&["v1", "containers", &args.container, "revisions"], &[]).await?;
    let headings = ["REVISION", "STATE", "IMAGE", "IMAGE ID", "TIME", "BY", "CHANGES"];
    out.show(&revisions, |revisions| table(&headings, &revisions.iter().map(row).collect::<Vec<_>>()))?;
    for (number, reason) in revisions.iter().filter_map(|one| Some((one.revision, one.reason.as_ref()?))) {
        out.remark(&format!("revision {number} was rolled back: {reason}"));
    }
    Ok(())
}

fn row(revision: &RevisionView) -> Vec<String> {
    let state = match revision.state {
        RevisionState::Current => "current",
        RevisionState::Earlier => "earlier",
        RevisionState::Trial => "on trial",
        RevisionState::RolledBack => "rolled back",
        RevisionState::Lost => "lost",
    };
    let back = revision.returns_to.map(|number| format!("back to {number}: ")).unwrap_or_default();
    vec![
        revision.revision.to_string(),
        state.to_owned(),
        revision.image.clone(),
        short(&revision.image_id),
        or_dash(revision.time_ms.map(moment)),
        or_dash(revision.site_name.clone()),
        or_dash(Some(back + &revision.changes.join(", ")).filter(|changes| !changes.is_empty())),
    ]
}
