//! `godwit client`: its subcommands, and those that act as a vehicle or device: they create a key and send signed reports.

mod enroll;
mod names;
mod roster;
mod token;
mod trace;

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ed25519_dalek::SigningKey;
use godwit_config::storage::{genesis, key};
use godwit_ledger::genesis::Genesis;
use godwit_net::OpenError;
use godwit_net::client::{Client, ConnectError};
use godwit_net::report::{Answer, INTERVAL_MIN, ReportError, Why};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_protocol::bounded::List;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::{ClientId, Dbm, MeshId, Millis, Signed, SiteId, Time, Verified};
use libp2p::Multiaddr;
use serde::Serialize;
use trace::Trace;

/// A report waits for the site's rate limit only until it is this late, so that a faster trace does not fall behind.
const LATE_MAX: Millis = Millis(1000);

/// The interval of the reports without signals, which offers embed in place of the others.
const VOUCH_EVERY: Millis = Millis(4_000);

/// `godwit client`.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Create a client key and print its id, for `godwit deploy --client`
    #[command(after_help = "Examples:\n  godwit client init --key car-7.key")]
    Init {
        /// The key file to create
        #[arg(long, value_name = "FILE", default_value = "client.key")]
        key: PathBuf,
    },
    /// Report the signal strength that the client receives from sites
    #[command(after_help = "\
Examples:
  godwit client report --key car-7.key --genesis genesis.toml --signal porto=-101 --signal faro=-72
  godwit client report --key car-7.key --genesis genesis.toml --trace drive.txt
  godwit client report --key car-7.key --genesis genesis.toml --trace drives.zip#monday.csv --cell 7001=porto

A trace has one report per line: milliseconds since its start, then SITE=DBM for each site in range:
  0    porto=-60 faro=-110
  1000 porto=-75 faro=-95
  2000 porto=-99 faro=-71

On standard input or in a named pipe, a line without milliseconds is reported as soon as it is written. A trace may also be
CSV with a header: a time column such as `time_ms` or `time_s`, and either `site` and `dbm`, or a column for each site.
FILE#NAME selects a file of a zip archive, or a vehicle. A malformed line is skipped with a warning. A cell that is logged with
its node is named NODE-CELL, as in --cell 500-1=porto.

Name a site that is not in the genesis by its full id, which `godwit member list --json` shows at any site.")]
    Report(ReportArgs),
    /// Enrol a vehicle or device in the mesh, and print its mesh address
    Enroll(enroll::EnrollArgs),
    /// List the enrolled clients with their addresses and containers
    #[command(after_help = "Examples:\n  godwit client list")]
    List,
    /// End a client's enrolment and free its address
    Unenroll(enroll::UnenrollArgs),
    /// Manage the tokens by which vehicles enrol themselves
    #[command(subcommand, after_help = "Examples:\n  godwit client token create --uses 500 --label kind=bus")]
    Token(token::TokenCommand),
}

/// `godwit client report`.
#[derive(Args, Debug)]
pub struct ReportArgs {
    /// The client's key file
    #[arg(long, value_name = "FILE", default_value = "client.key")]
    pub key: PathBuf,
    /// The mesh's genesis file, for the mesh id and the sites' names and addresses
    #[arg(long, value_name = "FILE", default_value = "/etc/godwit/genesis.toml")]
    pub genesis: PathBuf,
    /// The expected mesh id; fail if the genesis has another
    #[arg(long, value_name = "ID")]
    pub mesh: Option<MeshId>,
    /// Report to this address instead of those in the genesis; repeatable
    #[arg(long = "to", value_name = "MULTIADDR")]
    pub to: Vec<Multiaddr>,
    /// A site and its signal strength at the client, in dBm; repeatable
    #[arg(long = "signal", value_name = "SITE=DBM", value_parser = input::signal, allow_hyphen_values = true)]
    pub signals: Vec<(String, Dbm)>,
    /// Replay a trace in real time: a file, or - for standard input, which is reported as it is written
    #[arg(long, value_name = "FILE", conflicts_with = "signals", required_unless_present = "signals")]
    pub trace: Option<PathBuf>,
    /// Count a cell id or BSSID of the trace as a site, and skip all that are not listed; repeatable
    #[arg(long = "cell", value_name = "CELL=SITE", value_parser = input::cell, conflicts_with = "signals")]
    pub cells: Vec<(String, String)>,
}

/// Runs a subcommand of `godwit client`.
pub async fn run(
    command: ClientCommand,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    match command {
        ClientCommand::Init { key } => init(&key, out),
        ClientCommand::Report(args) => report(&args, out).await,
        ClientCommand::Enroll(args) => enroll::enroll(&api()?, args, out).await,
        ClientCommand::List => enroll::list(&api()?, out).await,
        ClientCommand::Token(command) => token::run(&api()?, command, out).await,
        ClientCommand::Unenroll(args) => enroll::unenroll(&api()?, &args, out).await,
    }
}

/// `godwit client init`.
fn init(file: &Path, out: Out) -> Result<(), CliError> {
    let client = ClientId::from(key::write_new(file)?.verifying_key());
    out.remark(&format!("created the key {}; the client's id, for `godwit deploy --client`:", file.display()));
    if out.json { out.json_line(&serde_json::json!({ "client": client })) } else { out.text(&format!("{client}\n")) }
}

/// `godwit client report`.
async fn report(args: &ReportArgs, out: Out) -> Result<(), CliError> {
    let key = key::read(&args.key)?;
    let genesis = genesis::load(&args.genesis)?;
    let (mesh, genesis) = (mesh(args, genesis.mesh())?, genesis.body);
    // Also with --json, whose lines say nothing of what was skipped.
    let mut trace = Trace::open(args, &genesis, |warning| eprintln!("warning: {warning}"))?;
    let first = trace.next().await?.ok_or_else(|| {
        bad("the trace", "it is empty, or has no signal of a site; `godwit-client run` replays positions".to_owned())
    })?;
    let sites = |heard: &[Signal]| if args.to.is_empty() { addresses(&genesis, heard) } else { args.to.clone() };
    // The signals were measured before there is a connection, which may take seconds.
    let measured = now();
    let mut client = connect(&key, mesh, &sites(&first.signals)).await?;
    let start = tokio::time::Instant::now();
    let (mut next, mut last, mut reports, mut refused) = (Some(first), Time(0), 0_u64, 0_u64);
    let mut vouched = Time(0);
    while let Some(heard) = next {
        tokio::time::sleep_until(start + Duration::from_millis(heard.after.0)).await;
        let due = measured.after(heard.after);
        // Lines that are written in one millisecond still need rising sequences.
        last = heard.read_at.map_or(due, |read_at| due.max(read_at).max(last.after(Millis(1))));
        let report = signed(&mesh, &key, last, heard.signals)?;
        let may_wait = reports == 0 || now() < last.after(LATE_MAX);
        if last.since(vouched) >= VOUCH_EVERY {
            // The report that follows shows what is wrong, if anything is.
            let voucher = signed(&mesh, &key, Time(last.0 - 1), Vec::new())?;
            if send(&mut client, &voucher, true).await.is_ok_and(|answer| !matches!(answer, Answer::Refused(_))) {
                vouched = last;
                tokio::time::sleep(INTERVAL_MIN).await;
            }
        }
        let answer = match send(&mut client, &report, may_wait).await {
            Ok(answer) => answer,
            // The site may have gone, and another may answer.
            Err(lost) => {
                out.remark(&format!("reconnecting: {}", chain(&lost)));
                client = connect(&key, mesh, &sites(&report.body.signals)).await?;
                send(&mut client, &report, may_wait).await.map_err(|lost| part("report", lost.into()))?
            }
        };
        if let Answer::Refused(why) = answer {
            refused += 1;
            out.remark(&format!("{} refused the report: {why}", client.site().short()));
        }
        out.json_line(&Reported { site: client.site(), report: report.body, answer })?;
        reports += 1;
        next = trace.next().await?;
    }
    client.close().await;
    match refused {
        0 => Ok(()),
        _ => Err(CliError::Verdict(format!("{refused} of {reports} reports were refused"))),
    }
}

/// Sends a report. If the site's rate limit refuses it and it may wait, sends it again once that allows it.
async fn send(client: &mut Client, report: &Signed<Report>, may_wait: bool) -> Result<Answer, ReportError> {
    let answer = client.send(report).await?;
    if may_wait && answer == Answer::Refused(Why::TooOften) {
        tokio::time::sleep(INTERVAL_MIN).await;
        return client.send(report).await;
    }
    Ok(answer)
}

/// A report and what became of it.
#[derive(Serialize)]
struct Reported {
    site: SiteId,
    report: Report,
    answer: Answer,
}

/// Tries a second time if a site ends the connection, as it also does when that of an earlier command with this key ends.
async fn connect(key: &SigningKey, mesh: MeshId, sites: &[Multiaddr]) -> Result<Client, CliError> {
    let mut connected = Client::connect(key.clone(), mesh, sites).await;
    if let Err(ConnectError::NotAdmitted { source: OpenError::Io { .. } | OpenError::Refused { .. }, .. }) = connected {
        connected = Client::connect(key.clone(), mesh, sites).await;
    }
    connected.map_err(|error| part("connect to a site", error.into()))
}

fn part(what: &'static str, source: Box<dyn std::error::Error + Send + Sync>) -> CliError {
    let remedy = "check that a site runs at these addresses, that a container was deployed with this key's id as `--client`, \
         and that at most three commands use the key at a time";
    CliError::Part { what, source, remedy: Some(remedy.to_owned()) }
}

/// The time of the measurement serves as the sequence: it rises over restarts, and clients report seldom. A report that
/// took long to find a site does not displace a later one.
fn signed(mesh: &MeshId, key: &SigningKey, at: Time, signals: Vec<Signal>) -> Result<Signed<Report>, CliError> {
    let report = Report { sequence: at.0, at, signals: List::first(signals) };
    let signed = Signed::sign(mesh, key, report).map(Verified::into_signed);
    signed.map_err(|source| CliError::Encode { what: "the report", source })
}

fn mesh(args: &ReportArgs, mesh: MeshId) -> Result<MeshId, CliError> {
    match args.mesh {
        Some(given) if given != mesh => {
            Err(bad("--mesh", format!("{} is the genesis of mesh {mesh}", args.genesis.display())))
        }
        _ => Ok(mesh),
    }
}

/// Where to connect: to the site that is heard best, else to the next. Those that are not heard come in any order, or
/// one of them would have all clients.
fn addresses(genesis: &Genesis, heard: &[Signal]) -> Vec<Multiaddr> {
    let mut members: Vec<_> = genesis.members.iter().collect();
    members.sort_by_cached_key(|member| {
        let signal = heard.iter().find(|signal| signal.site == member.site);
        (Reverse(signal.map(|signal| signal.dbm)), rand::random::<u32>())
    });
    let addresses = members.into_iter().flat_map(|member| member.addresses.iter());
    addresses.filter_map(|text| text.as_str().parse().ok()).collect()
}

fn bad(what: &str, reason: String) -> CliError {
    let remedy = "`godwit client report --help` shows the syntax of signals and traces".to_owned();
    CliError::Input { what: what.to_owned(), reason, remedy }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Address;
    use godwit_protocol::bounded::Text;
    use godwit_protocol::record::membership::{Member, Role};

    use super::*;

    pub(super) fn genesis() -> Genesis {
        let member = |(n, name): (u8, &str)| Member {
            site: SiteId([n; 32]),
            role: Role::Validator,
            name: Text::clipped(name),
            addresses: List::first([Text::clipped(&format!("/ip4/192.0.2.{n}/tcp/4101"))]),
        };
        Genesis {
            name: Text::clipped("harbour"),
            founded: Time(0),
            network: Address([10, 77, 0, 0].into()),
            prefix: 16,
            clock_bound_ms: 500,
            members: List::first([(0xa1, "porto"), (0xa2, "faro"), (0xb3, "faro")].map(member)),
        }
    }

    #[test]
    fn a_client_connects_to_the_site_that_it_hears_best() {
        let signal = |n: u8, dbm: i16| Signal { site: SiteId([n; 32]), dbm: Dbm(dbm) };
        let sites: Vec<String> =
            addresses(&genesis(), &[signal(0xa2, -80), signal(0xb3, -60)]).iter().map(ToString::to_string).collect();
        assert_eq!(sites, [0xb3, 0xa2, 0xa1].map(|n| format!("/ip4/192.0.2.{n}/tcp/4101")));
    }

    #[tokio::test]
    async fn a_report_waits_for_the_rate_limit() {
        use godwit_net::testing::{MESH, Site, TCP, key, soon};

        let site = Site::start(1, MESH, TCP).await;
        site.net.admit([site.as_member()].into());
        site.net.admit_clients(vec![ClientId::from(key(5).verifying_key())]);
        let mut client = soon(connect(&key(5), MESH, std::slice::from_ref(&site.address))).await.unwrap();
        for sequence in 1..=5 {
            let report = signed(&MESH, &key(5), Time(sequence), Vec::new()).unwrap();
            assert_eq!(soon(send(&mut client, &report, true)).await.unwrap(), Answer::Accepted);
        }
        assert!(Why::TooOften.to_string().ends_with("the rate limit is one in 50 ms"));
    }

    #[test]
    fn a_report_is_signed_by_the_client_for_its_mesh() {
        let key = SigningKey::from_bytes(&[7; 32]);
        let mesh = genesis().mesh();
        let report = signed(&mesh, &key, Time(7), vec![Signal { site: SiteId([1; 32]), dbm: Dbm(-70) }]).unwrap();
        assert_eq!((report.author, report.body.at), (ClientId::from(key.verifying_key()), Time(7)));
        assert!(report.clone().verify(&mesh).is_ok() && report.verify(&MeshId([0; 32])).is_err());
    }
}
