//! Waits until a draining site has moved the volumes that no container uses, for `godwit drain` and `leave`.

use std::collections::BTreeSet;
use std::time::Duration;

use godwit_api::view::RemainingVolume;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(500);

pub const REMEDY: &str = "move them with `godwit volume move`, or fetch them with `godwit volume export` and delete them with `godwit volume rm`";

/// Returns the volumes that are still at a site, which is this one by default, with their problems. It waits while any may yet
/// move.
pub async fn remaining(
    api: &ApiClient,
    site: Option<&str>,
    wait: Duration,
    out: Out,
) -> Result<Option<String>, CliError> {
    let site = super::drain_report::site_name(api, site).await?;
    let (begun, mut printed) = (Instant::now(), BTreeSet::new());
    loop {
        let left: Vec<RemainingVolume> = api.get(&["v1", "sites", &site, "volumes"], &[]).await?;
        let texts: Vec<String> = left.iter().map(text).collect();
        if left.iter().all(|one| one.must_stay) || begun.elapsed() >= wait {
            return Ok((!left.is_empty()).then(|| texts.join(", ")));
        }
        for text in texts.into_iter().filter(|text| printed.insert(text.clone())) {
            out.remark(&format!("waiting for a volume to move: {text}"));
        }
        sleep(POLL).await;
    }
}

fn text(RemainingVolume { name, problem, .. }: &RemainingVolume) -> String {
    problem
        .as_ref()
        .map_or_else(|| name.clone(), |problem| format!("{name} ({problem})"))
        .replace(char::is_control, " ")
}
