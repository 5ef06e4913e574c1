//! `godwit man`, `completions`, `enable-forwarding` and `teardown`: host setup and cleanup, mostly for the package.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use clap::Args;
use clap_complete::Shell;
use godwit_config::Config;
use godwit_config::storage::genesis;
use godwit_containers::config::EngineKind;
use godwit_containers::engine::docker::daemon_config;
use godwit_containers::engine::kubernetes::containerd::{Changed, Containerd};
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::teardown;
use godwit_dataplane::tunnel::Tunnel;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use serde_json::json;

use crate::cli::settings::{SettingArgs, load};

/// Arguments of `godwit man`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit man /usr/local/share/man/man1")]
pub struct ManArgs {
    /// The directory to write the pages to
    pub directory: PathBuf,
}

/// `godwit man`.
pub fn man(args: &ManArgs, command: clap::Command) -> Result<(), CliError> {
    let directory = &args.directory;
    let written = std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(CliError::file("write man pages to", directory))
}

/// Arguments of `godwit completions`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit completions bash > /etc/bash_completion.d/godwit
  godwit completions zsh > ~/.zfunc/_godwit")]
pub struct CompletionsArgs {
    /// The shell to generate the script for
    pub shell: Shell,
}

/// `godwit completions`.
pub fn completions(args: &CompletionsArgs, mut command: clap::Command, out: Out) -> Result<(), CliError> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "godwit", &mut script);
    out.text(&String::from_utf8_lossy(&script))
}

/// `godwit enable-forwarding`.
pub fn enable_forwarding() -> Result<(), CliError> {
    godwit_dataplane::enable_forwarding().map_err(failed("enable IP forwarding"))
}

/// The end of `godwit teardown --help`.
pub const TEARDOWN_EXAMPLES: &str = "\
Examples:
  godwit teardown

Stop godwit first. This removes the site's firewall rules and routes, and what `godwit doctor --fix` added to Docker's
or containerd's configuration. The containers lose their memory; their files, the ledger and the key are kept.";

/// `godwit teardown`.
pub async fn teardown(config: Option<&Path>, settings: &SettingArgs, out: Out) -> Result<(), CliError> {
    let config = load(config, settings)?;
    if UnixStream::connect(&config.api.socket).is_ok() {
        return Err(CliError::Input {
            what: "tear down the site".to_owned(),
            reason: "godwit is running".to_owned(),
            remedy: "migrate its containers away (godwit drain), then stop it (systemctl disable --now godwit)"
                .to_owned(),
        });
    }
    // A machine without a genesis never ran a site.
    let stopped = if config.genesis.exists() { clear_site(&config).await } else { Ok(0) };
    // After the containers, which Docker stops through the runtime; and even if that failed, or it would name a missing program.
    if let EngineKind::Docker(socket) = &config.engine {
        let running = godwit_containers::doctor::running_docker(socket).await;
        daemon_config::unregister(Path::new(daemon_config::DAEMON_FILE), running)
            .map_err(failed("remove godwit's runtime from Docker"))?;
    }
    if let EngineKind::Kubernetes(settings) = &config.engine {
        let removed = Containerd::find(settings.containerd.as_deref()).unregister().await;
        if removed.map_err(failed("remove godwit's runtime handler from containerd"))? == Changed::AtRestart {
            out.remark("removed godwit's runtime handler; restart containerd now");
        }
    }
    let stopped = stopped?;
    out.show(&json!({ "stopped_containers": stopped }), |_| {
        format!("stopped {stopped} container(s), and removed the site's firewall rules and routes\n")
    })
}

/// How many containers it stopped.
async fn clear_site(config: &Config) -> Result<usize, CliError> {
    let engine = godwit_daemon::engine_config(config, &genesis::load(&config.genesis)?, Tunnel::new().0);
    let (range, run) = (engine.range, engine.run.clone());
    let stopped = teardown::stop_containers(&LazyRuntime::new(config.engine.clone(), engine)).await;
    teardown::clear_namespaces(&run);
    let relay = godwit_dataplane::relay::stop(&run).await;
    teardown::clear_kernel(&config.engine, range).await.map_err(failed("remove the site's network settings"))?;
    relay.map_err(failed("end the process godwit-relay"))?;
    stopped.map_err(failed("stop the site's containers"))
}

fn failed<E: std::error::Error + Send + Sync + 'static>(what: &'static str) -> impl FnOnce(E) -> CliError {
    move |error| CliError::Part {
        what,
        source: error.into(),
        remedy: Some("run it as root, with the engine running".to_owned()),
    }
}
