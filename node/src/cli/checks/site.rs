//! Checks of the site's key, genesis, directories, ports and clock.

use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use godwit_api::view::{MeshView, StatusView};
use godwit_config::Config;
use godwit_config::storage::machine::{self, Board};
use godwit_config::storage::{genesis, key};
use godwit_containers::containers::CHECKPOINT_SPACE;
use godwit_daemon_core::checkpoint_space;
use godwit_options::error::chain;
use godwit_os::deadline::program::within;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::terminal::endpoint::Endpoint;
use godwit_project::terminal::error::CliError;
use godwit_protocol::SiteId;
use godwit_protocol::seats::VALIDATORS;
use godwit_protocol::version::awaits_upgrade;
use libp2p::Multiaddr;
use libp2p::multiaddr::Protocol;
use tokio::process::Command;

use super::check::{CheckResult, Verdict};

/// The clock's programs answer at once.
const PROGRAM_WAIT: Duration = Duration::from_secs(5);

/// The name of the check of the genesis, which warns if this site is not a founder.
pub const GENESIS: &str = "genesis";

/// The name of the check of the clock's synchronisation.
pub const CLOCK: &str = "clock";

/// Runs all checks of this module.
pub async fn checks(config: &Config) -> Vec<CheckResult> {
    let site = key::read(&config.key).map(|key| SiteId::from(key.verifying_key()));
    let mut checks = vec![
        match &site {
            Ok(site) => CheckResult::new("key", true, format!("site {site}"), ""),
            Err(bad) => CheckResult::new("key", false, chain(bad), bad.remedy()),
        },
        check_genesis(config, site.ok()),
        writable("data folder", &config.data_dir),
        checkpoints(&config.run_dir),
    ];
    let hold = machine::hold(&config.data_dir, &Board::here());
    checks.extend(hold.map(|hold| CheckResult::new("machine", false, hold.problem(), hold.remedy())));
    let held = held(&config.api.socket).await;
    checks.extend(config.net.listen.iter().map(|listen| port(listen, &held)));
    checks.extend(super::firewall::checks(config).await);
    checks.push(clock().await);
    checks.push(super::restic::check().await);
    if !godwit_containers::monitor::platform::own_terms(&config.criu).await.has_patches() {
        checks.push(CheckResult {
            name: "CRIU's patches".to_owned(),
            verdict: Verdict::Warn,
            found: format!("{} lacks them, so containers that it would damage do not move", config.criu.display()),
            remedy: Some("install Godwit's package, or build CRIU with deploy/criu/build.sh".to_owned()),
        });
    }
    checks.extend(kept_validators(&config.api.socket).await);
    checks.extend(super::baseline::check(config).await);
    checks
}

/// A warning if a running site's mesh could keep its own validators, and has never been told whether to.
async fn kept_validators(socket: &Path) -> Option<CheckResult> {
    let api = ApiClient::new(Some(Endpoint::Socket(socket.to_owned())), None, None).ok()?;
    api.get::<StatusView>(&["v1", "status"], &[]).await.ok()?.operator?;
    let mesh: MeshView = api.get(&["v1", "mesh"], &[]).await.ok()?;
    let is_set = mesh.parameters.iter().any(|parameter| parameter.key == VALIDATORS.key && parameter.set);
    (!awaits_upgrade(mesh.rules) && !is_set).then(|| CheckResult {
        name: "parameter validators".to_owned(),
        verdict: Verdict::Warn,
        found: "by default, a validator that is lost keeps its seat".to_owned(),
        remedy: Some("run `godwit mesh set validators=4`, as `godwit up` does for a new mesh".to_owned()),
    })
}

fn check_genesis(config: &Config, site: Option<SiteId>) -> CheckResult {
    match genesis::load(&config.genesis) {
        Err(bad) => CheckResult::new(GENESIS, false, chain(&bad), bad.remedy()),
        Ok(genesis) => {
            let mesh = format!("mesh {} ({})", genesis.mesh().short(), genesis.body.name);
            let founder = site.is_some_and(|site| genesis.body.members.iter().any(|member| member.site == site));
            let mut check = CheckResult::new(GENESIS, true, mesh.clone(), "");
            if !founder {
                check.verdict = Verdict::Warn;
                check.found = format!("{mesh}; this site is not among the founders");
                check.remedy = Some(
                    "unless it was admitted later, have its member line admitted: `godwit member admit`".to_owned(),
                );
            }
            check
        }
    }
}

/// Checks that this user can write to the directory, or to its nearest existing ancestor.
fn writable(name: &str, dir: &Path) -> CheckResult {
    let Some(there) = dir.ancestors().find(|path| path.exists()) else {
        return CheckResult::new(name, false, format!("{} has no parent", dir.display()), "set another `data_dir`");
    };
    let probe = tempfile::tempfile_in(there);
    let owner = std::fs::metadata(there).map_or(0, |metadata| metadata.uid());
    let remedy = format!("run as the owner of {} (user id {owner}), or set another `data_dir`", there.display());
    match probe {
        Ok(_) if there == dir => CheckResult::new(name, true, dir.display().to_string(), ""),
        Ok(_) => CheckResult::new(name, true, format!("{} will be created", dir.display()), ""),
        Err(error) => CheckResult::new(name, false, format!("{}: {error}", there.display()), remedy),
    }
}

/// A source refuses to freeze a container without this much room.
fn checkpoints(run_dir: &Path) -> CheckResult {
    let available = checkpoint_space::available(run_dir).unwrap_or(0);
    let found = format!("{} MB in {}", available >> 20, run_dir.display());
    let remedy = format!("set `run_dir` to a tmpfs with at least {} MB free", CHECKPOINT_SPACE >> 20);
    CheckResult::new("memory for checkpoints", available >= CHECKPOINT_SPACE, found, remedy)
}

/// Where this machine's site listens, if it runs and this user may ask it.
async fn held(socket: &Path) -> Vec<Multiaddr> {
    let ask = async {
        let api = ApiClient::new(Some(Endpoint::Socket(socket.to_owned())), None, None)?;
        Ok::<StatusView, CliError>(api.get(&["v1", "status"], &[]).await?)
    };
    let listening = ask.await.map(|status| status.listening).unwrap_or_default();
    listening.iter().filter_map(|address| address.parse().ok()).collect()
}

/// Whether the port is free, or held by the site itself, which listens on each interface of its own.
fn port(listen: &Multiaddr, held: &[Multiaddr]) -> CheckResult {
    let name = format!("port {listen}");
    let parts: Vec<_> = listen.iter().collect();
    let ip = parts.iter().find_map(|part| match part {
        Protocol::Ip4(ip) => Some(IpAddr::V4(*ip)),
        Protocol::Ip6(ip) => Some(IpAddr::V6(*ip)),
        _ => None,
    });
    let bound = match (ip, parts.as_slice()) {
        (Some(ip), [_, Protocol::Udp(port), ..]) => UdpSocket::bind(SocketAddr::new(ip, *port)).map(drop),
        (Some(ip), [_, Protocol::Tcp(port), ..]) => TcpListener::bind(SocketAddr::new(ip, *port)).map(drop),
        _ => Err(std::io::Error::other("not the address of an interface")),
    };
    let remedy = "stop the process that holds it (see `ss -tulpn`; it may be godwit), or set another `listen`";
    match bound {
        Ok(()) => CheckResult::new(name, true, "free", ""),
        Err(_) if held.iter().any(|other| other.iter().skip(1).eq(listen.iter().skip(1))) => {
            CheckResult::new(name, true, "held by the running site", "")
        }
        Err(error) => CheckResult::new(name, false, error.to_string(), remedy),
    }
}

/// Validators whose clocks differ refuse each other's blocks.
pub async fn clock() -> CheckResult {
    let name = CLOCK;
    let remedy = "start a time service, for example chrony or systemd-timesyncd";
    if let Some(text) = stdout_of("chronyc", &["-n", "tracking"]).await {
        let disciplined =
            text.lines().any(|line| line.starts_with("Leap status") && line.trim_end().ends_with("Normal"));
        return CheckResult::new(
            name,
            disciplined,
            if disciplined { "disciplined by chrony" } else { "chrony is not synchronised" },
            remedy,
        );
    }
    match stdout_of("timedatectl", &["show", "--property=NTPSynchronized", "--value"]).await.as_deref().map(str::trim) {
        Some("yes") => CheckResult::new(name, true, "synchronised", ""),
        Some(_) => CheckResult::new(name, false, "not synchronised", remedy),
        None => CheckResult {
            name: name.to_owned(),
            verdict: Verdict::Warn,
            found: "unknown: neither chronyc nor timedatectl responds".to_owned(),
            remedy: Some(
                "make sure that the clock is synchronised; in a container or virtual machine the host may do that"
                    .to_owned(),
            ),
        },
    }
}

/// What a program prints, if it is there and succeeds.
async fn stdout_of(program: &str, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new(program);
    let output = within(scaled(PROGRAM_WAIT), command.args(arguments).stdin(Stdio::null())).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_that_another_program_holds_fails_and_passes_if_it_is_free_or_the_sites_own() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let number = held.local_addr().unwrap().port();
        let on = |ip: &str| -> Multiaddr { format!("/ip4/{ip}/tcp/{number}").parse().unwrap() };
        let address = on("127.0.0.1");
        assert_eq!(port(&address, &[on("192.0.2.7")]).found, "held by the running site");
        let check = port(&address, &["/ip4/127.0.0.1/tcp/1".parse().unwrap()]);
        assert_eq!(check.verdict, Verdict::Fail);
        assert!(check.remedy.is_some_and(|remedy| remedy.contains("ss -tulpn")));
        assert_eq!(port(&"/ip4/127.0.0.1/udp/0/quic-v1".parse().unwrap(), &[]).verdict, Verdict::Pass);
    }

    #[test]
    fn a_directory_is_writable_or_will_be_created_or_neither() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(writable("data", dir.path()).verdict, Verdict::Pass);
        let below = writable("data", &dir.path().join("a/b"));
        assert!(below.verdict == Verdict::Pass && below.found.contains("will be created"), "{below:?}");
        assert_eq!(writable("data", Path::new("/proc/1/none")).verdict, Verdict::Fail);
    }
}
