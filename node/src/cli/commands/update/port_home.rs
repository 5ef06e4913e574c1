//! Waits until the new home of a container's ports has opened them. Only that site knows whether a program of its host has one.

use std::time::Duration;

use godwit_api::view::ContainerView;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::deployment::ports::refusal_lines;
use godwit_project::terminal::error::CliError;
use godwit_protocol::ContainerId;
use tokio::time::{Instant, sleep};

/// A site opens a port, and reports that, within a second or two.
const OPENING_MAX: Duration = Duration::from_secs(10);

const POLL: Duration = Duration::from_millis(100);

/// Fails if a port stays closed at `home`.
pub async fn await_open(api: &ApiClient, container: ContainerId, home: &str) -> Result<(), CliError> {
    let deadline = Instant::now() + scaled(OPENING_MAX);
    loop {
        let ContainerView { name, mut ports, .. } = api.get(&["v1", "containers", &container.to_string()], &[]).await?;
        ports.retain(|port| port.home.is_some());
        ports.iter_mut().for_each(|port| port.refused.retain(|refusal| refusal.site == home));
        let is_open = ports.iter().all(|port| port.answers_at.iter().any(|site| site == home));
        let closed = refusal_lines(&name, &ports).join("; ").replace(char::is_control, " ");
        // The ports of a stopped container answer nowhere, so only a refusal counts at the deadline.
        if is_open || Instant::now() >= deadline {
            let remedy = "it opens once the cause is gone; `--port-home` with another site moves it on";
            return if closed.is_empty() { Ok(()) } else { Err(CliError::Verdict(format!("{closed}; {remedy}"))) };
        }
        sleep(POLL).await;
    }
}
