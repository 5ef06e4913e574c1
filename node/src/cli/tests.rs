//! Tests of argument parsing, of printed output, and of the commands against a fake site.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Parser;
use clap::error::ErrorKind;
use godwit_api::fake;
use godwit_api::routes::Api;
use godwit_api::serve::Listeners;
use godwit_api::view::{ContainerState, DeclineView, OfferState};
use godwit_project::client::containers::is_too_large;
use godwit_project::terminal::output::layout::Layout;
use godwit_protocol::container::Mode;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{ContainerId, MilliCpu};
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(shlex::split(line).unwrap_or_else(|| line.split(' ').map(str::to_owned).collect()))
}

/// A command's future is large, and several of them would overflow a test's stack.
fn run(cli: Cli) -> impl Future<Output = Result<(), CliError>> {
    Box::pin(super::run(cli))
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn every_command_shows_an_example() {
    fn check(command: &clap::Command, path: &str) {
        let path = format!("{path} {}", command.get_name());
        if command.has_subcommands() {
            command.get_subcommands().for_each(|sub| check(sub, &path));
        } else if !command.is_hide_set() {
            let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(after.contains(path.trim()), "{path} shows no example of itself");
        }
    }
    Cli::command().get_subcommands().for_each(|sub| check(sub, "godwit"));
}

#[test]
fn the_examples_in_the_help_can_be_typed() {
    fn examples(command: &clap::Command, found: &mut Vec<String>) {
        let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let after = after.replace("\\\n    ", "");
        for line in after.lines().map(str::trim).filter(|line| line.starts_with("godwit ") && !line.contains("COMMAND"))
        {
            let typed = line.split(['|', '>', '<', ';', '\\']).next().unwrap_or_default().trim();
            // The founding example explains itself after two spaces, and ids are abridged.
            let typed = typed
                .split("  ")
                .next()
                .unwrap_or_default()
                .replace("9a41...07", "5f0c...e1")
                .replace("5f0c...e1", &"5f".repeat(32));
            let typed = typed.replace("0f3c...9a", &"0f".repeat(32));
            found.push(typed);
        }
        command.get_subcommands().for_each(|sub| examples(sub, found));
    }
    let mut found = Vec::new();
    examples(&Cli::command(), &mut found);
    assert!(found.len() > 40, "{}", found.len());
    for line in found {
        // An example may name a file of the user's.
        if let Some(refused) = parse(&line).err().filter(|refused| !refused.to_string().contains("cannot read")) {
            panic!("`{line}`: {refused}");
        }
    }
}

#[test]
fn what_the_examples_have_jq_select_is_in_the_answers() {
    /// What a path such as `.[].records[]` selects.
    fn select(answer: Value, path: &str) -> Vec<Value> {
        path.split('.').filter(|step| !step.is_empty()).fold(vec![answer], |found, step| {
            let name = step.trim_end_matches("[]");
            let named = found.into_iter().filter_map(|mut value| match name {
                "" => Some(value),
                name => value.get_mut(name).map(Value::take),
            });
            if step.ends_with("[]") {
                named.flat_map(|value| value.as_array().cloned().unwrap_or_default()).collect()
            } else {
                named.collect()
            }
        })
    }
    for (command, answer) in [
        ("status", serde_json::to_value(fake::status())),
        ("health", serde_json::to_value(fake::health())),
        ("log", serde_json::to_value([fake::block(2)])),
    ] {
        let help = Cli::command().find_subcommand(command).unwrap().get_after_help().unwrap().to_string();
        let (_, typed) = help.split_once("--json | jq ").unwrap();
        let path = typed.split([' ', '\'', '\n']).find(|word| word.starts_with('.')).unwrap();
        assert!(!select(answer.unwrap(), path).is_empty(), "{command}: {path}");
    }
}

#[test]
fn what_makes_no_sense_is_refused() {
    let cases = [
        ("godwit", ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
        ("godwit fly", ErrorKind::InvalidSubcommand),
        ("godwit deploy", ErrorKind::MissingRequiredArgument),
        ("godwit deploy --cpus many a", ErrorKind::ValueValidation),
        ("godwit deploy --memory lots a", ErrorKind::ValueValidation),
        ("godwit deploy -p 80:x a", ErrorKind::ValueValidation),
        ("godwit start", ErrorKind::MissingRequiredArgument),
        ("godwit drain --off --wait", ErrorKind::ArgumentConflict),
        ("godwit drain --status --deadline 1m", ErrorKind::ArgumentConflict),
        ("godwit drain --comes-back", ErrorKind::MissingRequiredArgument),
        ("godwit stop", ErrorKind::MissingRequiredArgument),
        ("godwit log --most 0", ErrorKind::ValueValidation),
        ("godwit audit", ErrorKind::MissingRequiredArgument),
        ("godwit audit --live /var/lib/godwit", ErrorKind::ArgumentConflict),
        ("godwit audit --checkpoint 17 /var/lib/godwit", ErrorKind::ValueValidation),
        ("godwit prove", ErrorKind::MissingRequiredArgument),
        ("godwit prove --genesis g 9c1f", ErrorKind::MissingRequiredArgument),
        ("godwit verify --mesh 5f a.proof", ErrorKind::ValueValidation),
        ("godwit export --format xml /var/lib/godwit", ErrorKind::InvalidValue),
        ("godwit export --out a.csv", ErrorKind::MissingRequiredArgument),
        ("godwit follow --until soon", ErrorKind::ValueValidation),
        ("godwit --api ftp://x ps", ErrorKind::ValueValidation),
        ("godwit member approve", ErrorKind::MissingRequiredArgument),
        ("godwit member promote", ErrorKind::MissingRequiredArgument),
        ("godwit member rotate --finish --force", ErrorKind::ArgumentConflict),
        ("godwit update cam", ErrorKind::MissingRequiredArgument),
        ("godwit client enroll car-7 --name car-7", ErrorKind::ValueValidation),
        ("godwit client report", ErrorKind::MissingRequiredArgument),
        ("godwit client report --signal porto=5", ErrorKind::ValueValidation),
        ("godwit client report --signal porto=-5 --trace x", ErrorKind::ArgumentConflict),
        ("godwit genesis create --name a --network 10.0.0.0 b", ErrorKind::ValueValidation),
        ("godwit completions klingon", ErrorKind::InvalidValue),
    ];
    for (line, kind) in cases {
        assert_eq!(parse(line).expect_err(line).kind(), kind, "{line}");
    }
}

#[test]
fn deploy_takes_all_that_it_documents() {
    let id = "5f".repeat(32);
    let line = format!(
        "godwit deploy cam:2 --name cam --cpus 0.5 --memory 256m --gpu 1 -p 8080:80 -p 53:53/udp -v /data -e A=B --stateless \
         --max-delay 50ms --max-downtime 2s --client {id} --json -- run --fast"
    );
    let cli = parse(&line).unwrap();
    let Command::Deploy(args) = cli.command else { panic!("not deploy") };
    assert!(cli.json && args.stateless);
    assert!(matches!(args.cpus, Some(cpus) if cpus.0 == 500));
    assert!(matches!(args.memory, Some(memory) if memory.0 == 256 << 20));
    assert_eq!((args.image.as_str(), args.gpu), ("cam:2", Some(1)));
    assert_eq!((args.ports.len(), args.max_delay.unwrap().0, args.clients.len()), (2, 50, 1));
    assert_eq!((args.mode, args.max_downtime.0, args.max_dependency.0), (None, 2_000, 0));
    assert_eq!((args.volumes, args.env), (vec!["/data".to_owned()], vec!["A=B".to_owned()]));
    assert_eq!(args.command, ["run", "--fast"]);
}

#[test]
fn deploy_takes_each_way_in_which_state_moves() {
    let mode = |line: &str| match parse(line).unwrap().command {
        Command::Deploy(args) => args.mode.map(Mode::from),
        _ => panic!("not deploy"),
    };
    assert_eq!(mode("godwit deploy cam"), None);
    assert_eq!(mode("godwit deploy cam --on-site-loss resume --mode pre-copy"), Some(Mode::PreCopy));
    for wanted in [Mode::Hybrid, Mode::PreCopy, Mode::PostCopy, Mode::StopAndCopy] {
        assert_eq!(mode(&format!("godwit deploy cam --mode {wanted} --max-dependency 1m")), Some(wanted));
    }
    assert!(parse("godwit deploy cam --mode restart").is_err());
    assert!(parse("godwit deploy cam --mode hybrid --stateless").is_err());
}

#[test]
fn flags_of_run_become_settings() {
    let Command::Run(args) = parse("godwit run --listen /a --listen /b --key k --set log=debug").unwrap().command
    else {
        panic!("not run");
    };
    let settings = args.settings();
    let value = |key: &str| settings.iter().find(|setting| setting.key == key).map(|setting| setting.value.clone());
    assert_eq!(value("listen"), Some("/a,/b".to_owned()));
    assert_eq!(value("log"), Some("debug".to_owned()));
    assert!(Path::new(&value("key").unwrap()).is_absolute());
    assert!(settings.iter().any(|setting| setting.flag == "--set log"));
}

#[test]
fn completions_know_the_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let Command::Completions(host::CompletionsArgs { shell }) =
            parse(&format!("godwit completions {shell}")).unwrap().command
        else {
            panic!("not completions");
        };
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Cli::command(), "godwit", &mut script);
        let script = String::from_utf8(script).unwrap();
        for command in ["timeline", "migrate", "doctor", "prove", "follow"] {
            assert!(script.contains(command), "{shell}: {command}");
        }
    }
}

#[test]
fn tables_are_aligned_and_readable() {
    console::set_colors_enabled(false);
    let expected = "\
NAME   CONTAINER     IMAGE    SITE   STATE    MODE    ADDRESS     IPV6                 CPU             MEMORY  GPU  MAX DELAY  MOVES  EXIT  TENANT  HEALTH  RESTARTS  STANDBY  CONSTRAINTS  PORTS  BACKUP  LAN
cam    313131313131  cam:1    porto  running  hybrid  10.77.0.49  fd67::a4d:31  0.25 / 0.5  100 MiB / 256 MiB    0     100 ms      2     -  -       -              0  -        -            -      -       -
cam2   414141414141  cam2:1   faro   moving   hybrid  10.77.0.65  fd67::a4d:41         0.5            256 MiB    0     100 ms      2     -  -       -              0  -        -            -      -       -
redis  323232323232  redis:1  porto  running  hybrid  10.77.0.50  fd67::a4d:32  0.25 / 0.5  100 MiB / 256 MiB    0     100 ms      2     -  -       -              0  -        -            -      -       -
";
    assert_eq!(containers::containers_table(&fake::containers(), Layout::Piped, godwit_protocol::Time(0)), expected);

    let expected = "\
NAME   SITE          ROLE       STATE  ADDRESS    NETWORK      CPU         MEMORY   MEM %  GPU  CONTAINERS    HEARD  VERSION  RULES  CGROUP  PAGES  CRIU   CLASS  RTT  OPERATOR  LABELS  PATCHES
faro   a2a2a2a2a2a2  validator  away   -          -              -              -       -    -           1        -  -            -  -       -      -      -        -  -         -       -
porto  a1a1a1a1a1a1  validator  here   192.0.2.7  quay     0.5 / 4  3 GiB / 8 GiB  50.0 %    0           2  1.200 s  0.4.0        2  v2      4k     4.1.1  -        -  -         -       -
";
    assert_eq!(status::sites_table(&fake::sites(), Layout::Piped), expected);

    let expected = "\
OFFER         OPENED        CONTAINER  SOURCE  WHY       STATE    WINNER  BIDS  DECLINES  ATTEMPT  ENDED
9c9c9c9c9c9c  04:15:07.123  cam        porto   overload  awarded  faro       1         1        1  -
";
    assert_eq!(offers::offers_table(&fake::offers()), expected);

    let expected = "\
offer 9c9c9c9c9c9c: cam from porto to faro, done
from 2026-11-22 04:15:07.123 UTC

     AT  SINCE LAST  STEP     SITE   DETAIL
   0 ms       +0 ms  offer    porto  overload: memory 612 ‰
  48 ms      +48 ms  award           faro of 2 bidders
1.448 s    +1.400 s  receipt  faro   epoch 2

measured by the target: downtime 215 ms (commit 15 ms, send 200 ms)
from the award to the end of the transfer: 900 ms
moved 1.5 MiB
";
    assert_eq!(migrate::timeline_table(&fake::timeline()), expected);

    let expected = "\
block 2 111111111111  2026-11-22 04:15:07.123 UTC  by porto, 3 signers, round 0
  070707070707  abort       porto             attempt 1 of 9c9c9c9c: silent
";
    assert_eq!(log::block_text(&fake::block(2)), expected);

    let status = status::status_table(&fake::status());
    assert!(status.contains("role         validator\n"), "{status}");
    assert!(status.contains("peers        1 of 2 members, 2 validators\n"), "{status}");
    assert!(status.contains("reached      through faro, lagos\n"), "{status}");
    let mut sites = fake::sites();
    (sites[1].connected, sites[1].relay) = (true, Some("porto".to_owned()));
    assert!(status::sites_table(&sites, Layout::Piped).contains("unheard via porto"));
}

/// A fake site behind a real socket.
struct FakeSite {
    _dir: tempfile::TempDir,
    socket: PathBuf,
}

async fn fake_site() -> FakeSite {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("api.sock");
    let listeners = Listeners::bind(&socket, None).await.unwrap();
    let api = Api { site: fake::site(), metrics: Arc::new(Registry::default()), stopping: CancellationToken::new() };
    tokio::spawn(listeners.serve(api));
    FakeSite { _dir: dir, socket }
}

async fn typed(site: &FakeSite, line: &str) -> Result<(), CliError> {
    run(parse(&format!("godwit --api {} {line}", site.socket.display())).unwrap()).await
}

#[tokio::test]
async fn commands_reach_the_site() {
    let site = fake_site().await;
    for line in [
        "status",
        "sites --json",
        "ps --local",
        "load /etc/hostname --name db",
        "deploy redis:7 --name db --no-wait",
        "start cam redis --no-wait",
        "stop cam redis",
        "rm --force cam",
        "logs cam --tail 1",
        "offers",
        "migrate cam",
        "migrate cam --no-wait",
        "migrate cam --wait",
        "drain --no-wait",
        "drain --off",
        "timeline 9c",
        "log --from 2 -n 1",
        "member list",
    ] {
        if let Err(failure) = typed(&site, line).await {
            panic!("{line}: {}", failure.text(false));
        }
    }
}

#[tokio::test]
async fn a_refusal_comes_with_its_remedy_and_a_handoff_that_fails_is_a_failure() {
    console::set_colors_enabled_stderr(false);
    let site = fake_site().await;
    let refused = typed(&site, "stop cam2").await.unwrap_err();
    assert_eq!(refused.text(false), "error: cam2 is at faro\n       stop it at faro");
    assert_eq!(refused.text(true), r#"{"error":"cam2 is at faro","remedy":"stop it at faro"}"#);
    let stayed = typed(&site, "migrate cam --prefer faro --wait").await.unwrap_err();
    assert!(stayed.text(false).contains("no site bid"), "{}", stayed.text(false));
    assert!(stayed.text(false).contains("`--memory-reservation`"), "as a site said: {}", stayed.text(false));
}

#[tokio::test(flavor = "current_thread")]
async fn commands_that_block_run_on_a_runtime_with_one_thread() {
    let (site, dir) = (fake_site().await, tempfile::tempdir().unwrap());
    let genesis = golden("../released/v3/site/genesis.toml").display().to_string();
    let other = dir.path().join("other").display().to_string();
    std::fs::write(&other, "no backup").unwrap();
    // The fake site's blocks are malformed, which only the blocking part of a command finds.
    for (line, finding) in [
        (format!("audit --live --genesis {genesis}"), "block 1"),
        (format!("custody cam --live --genesis {genesis}"), "does not verify"),
        ("export --live".to_owned(), "block"),
        (format!("restore {other}"), "it is not a backup"),
    ] {
        let said = typed(&site, &line).await.unwrap_err().text(false);
        assert!(said.contains(finding), "{line}: {said}");
    }
}

#[tokio::test]
async fn a_log_that_was_cut_short_is_a_failure() {
    let cut = typed(&fake_site().await, "logs cam --follow").await.unwrap_err();
    assert_eq!(cut.text(true), r#"{"error":"the engine is gone","remedy":null}"#);
}

#[test]
fn what_would_let_a_container_go_is_told_unless_it_went_later() {
    let offer = |name: &str, n: u8, state, declines: &[Reason]| {
        let mut offer = fake::offers().remove(0);
        (offer.container, offer.container_name, offer.state) = (ContainerId([n; 16]), name.to_owned(), state);
        offer.bids.clear();
        let decline = |reason: &Reason| DeclineView { reason: reason.clone(), ..offer.declines[0].clone() };
        offer.declines = declines.iter().map(decline).collect();
        offer
    };
    let offers = [
        offer("cam", 1, OfferState::Ended, &[Reason::Cpu, Reason::Kernel, Reason::Cpu]),
        offer("redis", 2, OfferState::Done, &[]),
        offer("redis", 2, OfferState::Ended, &[Reason::Cpu]),
        offer("db", 3, OfferState::Ended, &[Reason::Cpu]),
        offer("web", 4, OfferState::Ended, &[]),
        offer("old", 5, OfferState::Ended, &[Reason::Kernel]),
    ];
    let told = offers::stayed(&offers);
    assert!(told[0].starts_with("cam, db stayed: ") && told[0].contains("`--cpu-reservation`"), "{told:?}");
    assert!(told[1].starts_with("web stayed: no answer came in time") && told.len() == 2, "{told:?}");
}

#[test]
fn a_restart_is_no_remedy_for_a_full_disk() {
    let remedy = |cause: &str| {
        let mut offer = fake::offers().remove(0);
        offer.declines.clear();
        (offer.carries_memory, offer.ended) = (true, Some(format!("all bidders gave up, the last one: {cause}")));
        offers::remedies(&offer).unwrap()
    };
    assert!(remedy("the restore has failed").contains("--restart"));
    for cause in [
        "the site's disk is full".to_owned(),
        "the disk is full except for its reserve of 1 bytes".to_owned(),
        "the files' data exceeds the 1 bytes available".to_owned(),
        godwit_containers::ErrorKind::DiskFull { path: "/data".into(), needed: 2, free: 1 }.to_string(),
        io::Error::from_raw_os_error(28).to_string(),
    ] {
        assert!(remedy(&cause).starts_with("free disk space"), "{cause}");
    }
}

#[tokio::test]
async fn a_drain_fails_while_containers_remain() {
    let site = fake_site().await;
    typed(&site, "drain --no-wait --json").await.unwrap();
    typed(&site, "drain faro --wait").await.unwrap();
    let late = typed(&site, "drain --timeout 1s").await.unwrap_err().text(false);
    assert!(late.contains("not empty yet"), "{late}");
}

#[test]
fn ps_and_sites_fit_a_terminal_with_names_of_any_length() {
    let (mut all, mut sites) = (fake::containers(), fake::sites());
    let usual = containers::containers_table(&all, Layout::Narrow, godwit_protocol::Time(0));
    assert!(usual.contains("redis:1") && usual.contains("256 MiB") && !usual.contains("STANDBY"), "{usual}");
    for name in (1..=64).flat_map(|length| ["n".repeat(length), "東".repeat(length)]) {
        (all[0].name, all[0].owner_name, all[0].image) = (name.clone(), name.clone(), name.repeat(3));
        (all[0].tenant, sites[0].name, sites[0].relay) = (Some(name.clone()), name.clone(), Some(name.clone()));
        let both = |layout| {
            containers::containers_table(&all, layout, godwit_protocol::Time(0)) + &status::sites_table(&sites, layout)
        };
        let narrow = both(Layout::Narrow);
        assert!(narrow.lines().all(|line| console::measure_text_width(line) <= 100), "{narrow}");
        assert!(["313131313131", "10.77.0.49", "192.0.2.7"].iter().all(|whole| narrow.contains(whole)), "{narrow}");
        assert_eq!(both(Layout::Wide), both(Layout::Piped));
    }
}

#[test]
fn a_crash_loop_differs_from_a_stop_except_in_a_pipe() {
    let mut all = fake::containers();
    for (code, restarts, state) in
        [(3, 5, "crashed (3)"), (137, 5, "exited (137)"), (137, 0, "stopped"), (0, 0, "stopped")]
    {
        (all[0].state, all[0].exit_code, all[0].restarts) = (ContainerState::Stopped, Some(code), restarts);
        let text = containers::containers_table(&all, Layout::Narrow, godwit_protocol::Time(0));
        assert!(text.contains(state) && text.contains("RESTARTS") == (restarts > 0), "{text}");
        assert!(containers::containers_table(&all, Layout::Piped, godwit_protocol::Time(0)).contains("stopped"));
    }
}

#[test]
fn a_missing_default_route_names_the_flag() {
    assert!(CliError::from(godwit_config::BadConfig::NoAddress).text(false).contains("`--address IPV4`"));
}

#[test]
fn the_help_of_deploy_says_how_clients_are_changed() {
    let root = Cli::command();
    let flag = root.find_subcommand("deploy").unwrap().get_arguments().find(|arg| arg.get_long() == Some("client"));
    assert!(flag.unwrap().get_help().unwrap().to_string().contains("`godwit update`"));
}

#[test]
fn a_container_that_no_other_site_would_take_is_known_by_its_processors() {
    let mut sites = fake::sites();
    assert!(!is_too_large(MilliCpu(9000), &sites), "no other site is heard");
    sites[1].capacity = sites[0].capacity.clone();
    assert!(is_too_large(MilliCpu(4000), &sites), "of 4");
    assert!(!is_too_large(MilliCpu(3900), &sites), "of 4");
}

#[tokio::test]
async fn health_is_told_in_words_and_a_problem_is_a_failure() {
    console::set_colors_enabled(false);
    let site = fake_site().await;
    let ill = typed(&site, "health").await.unwrap_err();
    assert!(ill.text(false).contains("the site has a problem"), "{}", ill.text(false));
    let mut health = fake::health();
    assert_eq!(status::health_text(&health), "FAIL  the clock is not disciplined\n      start chrony\n");
    health.notes = std::mem::take(&mut health.problems);
    let well = "ok    the site is healthy\nwarn  the clock is not disciplined\n      start chrony\n";
    assert_eq!(status::health_text(&health), well);
}

#[tokio::test]
async fn an_absent_site_is_told_from_a_forbidden_one() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("none.sock");
    let absent = run(parse(&format!("godwit --api {} ps", socket.display())).unwrap()).await.unwrap_err();
    let text = absent.text(false);
    assert!(text.contains(&format!("cannot reach the site at {}", socket.display())), "{text}");
    assert!(text.contains("`godwit up` starts it"), "{text}");
}

#[tokio::test]
async fn sites_are_made_and_found_a_mesh() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().display().to_string();
    for (name, address) in [("porto", "192.0.2.7"), ("faro", "192.0.2.8")] {
        let init = format!("godwit -c {place}/{name}/godwit.toml init --name {name} --address {address}");
        run(parse(&init).unwrap()).await.unwrap();
        let key = std::fs::read_to_string(format!("{place}/{name}/site.key")).unwrap();
        let line = std::fs::read_to_string(format!("{place}/{name}/member.json")).unwrap();
        assert!(line.contains(&format!(r#""name":"{name}""#)) && line.contains(address), "{line}");
        // Again changes nothing, and flags that it would have to ignore are refused.
        run(parse(&format!("godwit -c {place}/{name}/godwit.toml init")).unwrap()).await.unwrap();
        assert_eq!(std::fs::read_to_string(format!("{place}/{name}/site.key")).unwrap(), key);
        assert_eq!(std::fs::read_to_string(format!("{place}/{name}/member.json")).unwrap(), line);
        let refused = run(parse(&init).unwrap()).await.unwrap_err();
        assert!(refused.text(false).contains("--address"), "{}", refused.text(false));
    }
    let create = format!(
        "godwit genesis create --name harbour {place}/porto/member.json {place}/faro/member.json --out {place}/genesis.toml"
    );
    run(parse(&create).unwrap()).await.unwrap();
    let genesis = godwit_config::storage::genesis::load(&dir.path().join("genesis.toml")).unwrap().body;
    assert_eq!((genesis.members.len(), genesis.name.as_str()), (2, "harbour"));
    run(parse(&format!("godwit genesis show {place}/genesis.toml --json")).unwrap()).await.unwrap();
    let twice = format!("godwit genesis create --name b {place}/faro/member.json {place}/faro/member.json");
    assert!(run(parse(&twice).unwrap()).await.unwrap_err().text(false).contains("occurs twice"));
}

#[test]
fn an_audit_tells_an_honest_ledger_from_a_bad_one() {
    use godwit_protocol::bounded::{List, Text};
    use godwit_protocol::record::membership::{Member, Role};

    let site = ed25519_dalek::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
    let founder = Member { site, role: Role::Validator, name: Text::clipped("porto"), addresses: List::default() };
    let genesis = godwit_ledger::genesis::Genesis {
        name: Text::clipped("harbour"),
        founded: godwit_protocol::Time(1),
        network: godwit_protocol::Address([10, 77, 0, 0].into()),
        prefix: 16,
        clock_bound_ms: 500,
        members: List::first([founder]),
    };
    let none: [io::Result<Vec<u8>>; 0] = [];
    let honest = audit::audit_blocks(&genesis.clone().into(), Default::default(), none, &mut |_, _| (), &mut |_, _| ());
    console::set_colors_enabled(false);
    assert!(audit::audited_text(&honest, &[]).ends_with("audit: OK\n"));
    let json = serde_json::to_value(&honest).unwrap();
    assert_eq!((json["verdict"].as_str(), json["signatures"].as_u64()), (Some("ok"), Some(0)));
    let torn: [io::Result<Vec<u8>>; 1] = [Err(io::Error::other("a torn page"))];
    let torn = audit::audit_blocks(&genesis.clone().into(), Default::default(), torn, &mut |_, _| (), &mut |_, _| ());
    let json = serde_json::to_value(&torn).unwrap();
    assert_eq!((json["verdict"].as_str(), json["height"].as_u64()), (Some("bad"), Some(1)));
    assert!(json["reason"].as_str().unwrap().contains("a torn page"), "{json}");
    assert_eq!(audit::audited_text(&torn, &[]), "");

    // The type of an error tells a later release's ledger from a bad one, and its words do not.
    let needs_upgrade = |error: Box<dyn std::error::Error + Send + Sync>| {
        let audited = audit::audit_blocks(
            &genesis.clone().into(),
            Default::default(),
            [Err::<Vec<u8>, _>(error)],
            &mut |_, _| (),
            &mut |_, _| (),
        );
        matches!(audited, audit::Audited::Bad { needs_upgrade: true, .. })
    };
    assert!(needs_upgrade(godwit_ledger::store::StoreError::TooNew { path: "ledger".into(), schema: 99 }.into()));
    assert!(!needs_upgrade("upgrade godwit".into()));
}

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden").join(name)
}

#[tokio::test]
async fn a_proof_is_written_by_a_site_and_verified_without_it() {
    let site = fake_site().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("a.proof");
    typed(&site, &format!("prove 88 --out {}", file.display())).await.unwrap();
    assert_eq!(std::fs::read(&file).unwrap(), std::fs::read(golden("valid.proof")).unwrap());
    let absent = typed(&site, &format!("prove 71 --out {}", file.display())).await.unwrap_err();
    assert!(absent.text(false).contains("no record"), "{}", absent.text(false));

    let bundle = godwit_ledger::light::bundle::Bundle::from_bytes(&std::fs::read(&file).unwrap()).unwrap();
    let genesis = dir.path().join("genesis.toml");
    godwit_config::storage::genesis::create(&genesis, &bundle.genesis.clone().into()).unwrap();
    for trust in [format!("--mesh {}", bundle.genesis.mesh()), format!("--genesis {}", genesis.display())] {
        let verify = format!("godwit verify {} {trust}", file.display());
        run(parse(verify.trim()).unwrap()).await.unwrap();
    }
    let other = format!("godwit verify {} --mesh {}", file.display(), "5f".repeat(32));
    let refused = run(parse(&other).unwrap()).await.unwrap_err().text(false);
    assert!(refused.contains("it belongs to mesh"), "{refused}");
}

#[tokio::test]
async fn a_bad_proof_is_refused_by_what_is_wrong_with_it() {
    let index = std::fs::read_to_string(golden("proofs.txt")).unwrap();
    for line in index.lines() {
        let (name, verdict) = line.split_once('\t').unwrap();
        let verified = run(parse(&format!("godwit verify {}", golden(name).display())).unwrap()).await;
        let expected = if verdict.starts_with("ok ") { "proves nothing without a mesh id" } else { verdict };
        let failure = verified.unwrap_err().text(false);
        assert!(failure.contains(expected), "{line}: {failure}");
    }
}

#[test]
fn what_was_proved_is_told_in_words_and_only_a_trusted_mesh_is_ok() {
    console::set_colors_enabled(false);
    let bytes = std::fs::read(golden("valid.proof")).unwrap();
    let bundle = godwit_ledger::light::bundle::Bundle::from_bytes(&bytes).unwrap();
    let proved = bundle.check().unwrap();
    let text = proof::proof_text(&proof::describe(&bundle.genesis, proved.clone(), None));
    for told in
        ["block       12, its record 3 of 5\n", "signed by   3 of 4 validators: ", "says        register: counter"]
    {
        assert!(text.contains(told), "{told}: {text}");
    }
    assert!(!text.contains("OK"), "{text}");
    let text = proof::proof_text(&proof::describe(&bundle.genesis, proved.clone(), Some(proved.mesh)));
    assert!(text.ends_with("verify: OK\n"), "{text}");
}
