//! `godwit sleep` and `godwit wake`.

use clap::Args;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use hyper::Method;

use crate::cli::container_text::done;
use crate::cli::several::Failures;

/// Arguments of `godwit sleep`.
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  godwit sleep wiki\n\nA sleeper keeps its address, ports and connections, and uses no \
    memory. A packet wakes it. A group sleeps as one.\n`godwit update wiki --sleep-after 10m` lets it sleep whenever it is idle."
)]
pub struct SleepArgs {
    /// Container names, ids or unique id prefixes
    #[arg(required = true, value_name = "CONTAINER")]
    pub containers: Vec<String>,
}

/// Arguments of `godwit wake`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit wake wiki\n\nA site without room for it offers it to the others first.")]
pub struct WakeArgs {
    /// Container names, ids or unique id prefixes
    #[arg(required = true, value_name = "CONTAINER")]
    pub containers: Vec<String>,
}

/// Posts an action for each container, and prints the state that it has led to.
pub async fn act(
    api: &ApiClient,
    containers: &[String],
    (action, state): (&str, &str),
    out: Out,
) -> Result<(), CliError> {
    let mut failures = Failures::default();
    for container in containers {
        let answer = api.act(Method::POST, &["v1", "containers", container, action], &[]).await;
        if failures.check(container, answer)?.is_some() {
            done(out, container, state)?;
        }
    }
    failures.finish()
}
