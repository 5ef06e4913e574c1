//! Runs the operator's hooks for sleep and wake.
//!
//! Invariant: this site's own hooks run one after the other, and no handoff task begins before the wake hook has ended.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use godwit_options::error::chain;
use godwit_os::deadline::program::{RunError, within};
use godwit_os::deadline::scaled;
use godwit_protocol::effect::Power;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::loop_core::LoopCore;

/// A hook is killed after this time. Time in which the machine is suspended does not count.
const HOOK_WAIT: Duration = Duration::from_secs(60);

/// Serialises this site's sleep and wake hooks. Holds the last hook's token, which is cancelled when that hook ends.
#[derive(Default)]
pub struct Hooks(Option<CancellationToken>);

impl Hooks {
    /// A token that is cancelled when all pending hooks have ended; `None` if no hook is pending.
    pub fn end(&self) -> Option<CancellationToken> {
        self.0.clone().filter(|end| !end.is_cancelled())
    }

    pub fn perform(&mut self, core: &LoopCore, power: Power) {
        let hooks = core.context.config.hooks.clone();
        match power {
            Power::Sleep => {
                info!("this site is empty, and goes to sleep");
                self.run_own_hook(hooks.sleep);
            }
            Power::Wake => {
                info!("this site wakes");
                self.run_own_hook(hooks.wake);
            }
            Power::WakePeer(site) => {
                let Some(hook) = hooks.wake_peer else { return };
                let address = core.site.last_address(&site).map(|address| address.to_string()).unwrap_or_default();
                let peer =
                    [("PEER_NAME", core.history.site(&site)), ("PEER_ID", site.to_string()), ("PEER_ADDRESS", address)];
                tokio::spawn(async move { run(&hook, &peer).await });
            }
        }
    }

    pub fn run_own_hook(&mut self, hook: Option<PathBuf>) {
        let Some(hook) = hook else { return };
        let end = CancellationToken::new();
        let before = self.0.replace(end.clone());
        tokio::spawn(async move {
            let _end = end.drop_guard();
            if let Some(before) = before {
                before.cancelled().await;
            }
            run(&hook, &[]).await;
        });
    }
}

async fn run(hook: &Path, variables: &[(&str, String)]) {
    let mut command = Command::new(hook);
    command.envs(variables.iter().cloned()).stdin(Stdio::null());
    let failure = match within(scaled(HOOK_WAIT), &mut command).status().await {
        Ok(status) if status.success() => return,
        Ok(status) => status.to_string(),
        Err(RunError::Deadline(after)) => format!("killed after {} s", after.as_secs()),
        Err(error) => chain(&error),
    };
    warn!(hook = %hook.display(), failure, "a power hook has failed");
}
