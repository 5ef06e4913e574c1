//! Reads member lines and the mesh's members, and prints them.

use godwit_api::view::MembersView;
use godwit_ledger::genesis::MAX_FOUNDERS;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input::read_text;
use godwit_project::terminal::output::table::{short, table};
use godwit_protocol::record::membership::Member;

pub async fn members(api: &ApiClient) -> Result<MembersView, CliError> {
    Ok(api.get(&["v1", "members"], &[]).await?)
}

/// Members from a file, from `-` for standard input, or from the line itself.
pub fn read_members(source: &str) -> Result<Vec<Member>, CliError> {
    let text = if source.trim_start().starts_with('{') { source.to_owned() } else { read_text(source)? };
    let bad = |reason: String| CliError::Input {
        what: format!("member lines of {}", source.chars().take(80).collect::<String>()),
        reason,
        remedy: "a member line is the JSON that `godwit init` prints".to_owned(),
    };
    let members: Vec<Member> = serde_json::Deserializer::from_str(&text)
        .into_iter()
        .take(MAX_FOUNDERS + 1)
        .collect::<Result<_, _>>()
        .map_err(|error| bad(error.to_string()))?;
    if members.is_empty() { Err(bad("no member line found".to_owned())) } else { Ok(members) }
}

pub fn members_table(members: &[Member]) -> String {
    let row = |member: &Member| {
        let addresses: Vec<_> = member.addresses.iter().map(ToString::to_string).collect();
        let role = format!("{:?}", member.role).to_lowercase();
        vec![member.name.to_string(), short(&member.site), role, addresses.join(" ")]
    };
    table(&["NAME", "SITE", "ROLE", "ADDRESSES"], &members.iter().map(row).collect::<Vec<_>>())
}
