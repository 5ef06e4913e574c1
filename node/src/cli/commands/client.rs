//! `godwit client`: creates a client key and sends signed signal reports, as a vehicle or device would.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ed25519_dalek::SigningKey;
use godwit_ledger::genesis::Genesis;
use godwit_net::client::Client;
use godwit_net::report::Answer;
use godwit_protocol::bounded::List;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::{ClientId, Dbm, MeshId, Millis, Signed, SiteId, Time, Verified};
use libp2p::Multiaddr;
use serde::Serialize;

use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::output::Out;
use crate::clock::now;
use crate::error::chain;
use crate::storage::{genesis, key};

/// Sites that a client hears; a report holds no more.
const SIGNALS_MAX: usize = 16;

/// `godwit client`.
#[derive(Debug, Subcommand)]
#[allow(missing_docs)]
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

A trace has one report per line: milliseconds since its start, then SITE=DBM for each site in range:
  0    porto=-60 faro=-110
  1000 porto=-75 faro=-95
  2000 porto=-99 faro=-71

Name a site that is not in the genesis by its full id, which `godwit member list --json` shows at any site.")]
    Report(ReportArgs),
}

/// `godwit client report`.
#[derive(Args, Debug)]
#[allow(missing_docs)]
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
    /// Replay a trace in real time: a file, or - for standard input, which is read to its end first
    #[arg(long, value_name = "FILE", conflicts_with = "signals", required_unless_present = "signals")]
    pub trace: Option<PathBuf>,
}

/// Runs a subcommand of `godwit client`.
pub async fn run(command: ClientCommand, out: Out) -> Result<(), CliError> {
    match command {
        ClientCommand::Init { key } => init(&key, out),
        ClientCommand::Report(args) => report(&args, out).await,
    }
}

/// `godwit client init`.
fn init(file: &Path, out: Out) -> Result<(), CliError> {
    let client = ClientId::from(key::write_new(file)?.verifying_key());
    out.remark(&format!("created the key {}; the client's id, for `godwit deploy --client`:", file.display()));
    if out.json { out.json_line(&serde_json::json!({ "client": client })) } else { out.text(&format!("{client}\n")) }
}

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TraceEntry {
    after: Millis,
    signals: Vec<Signal>,
}

/// `godwit client report`.
async fn report(args: &ReportArgs, out: Out) -> Result<(), CliError> {
    let key = key::read(&args.key)?;
    let genesis = genesis::load(&args.genesis)?;
    let (mesh, genesis) = (mesh(args, genesis.mesh())?, genesis.body);
    let trace = match &args.trace {
        Some(file) => trace(&input::read_text(&file.display().to_string())?, &genesis)?,
        None => vec![TraceEntry { after: Millis(0), signals: signals(&args.signals, &genesis)? }],
    };
    let sites = |heard: &[Signal]| if args.to.is_empty() { addresses(&genesis, heard) } else { args.to.clone() };
    // The signals were measured before there is a connection, which may take seconds.
    let measured = now();
    let mut client = connect(&key, mesh, &sites(&trace[0].signals)).await?;
    let start = tokio::time::Instant::now();
    let (reports, mut refused) = (trace.len(), 0);
    for heard in trace {
        tokio::time::sleep_until(start + Duration::from_millis(heard.after.0)).await;
        let report = signed(&mesh, &key, measured.after(heard.after), heard.signals)?;
        let answer = match client.send(&report).await {
            Ok(answer) => answer,
            // The site may have gone, and another may answer.
            Err(lost) => {
                out.remark(&format!("reconnecting: {}", chain(&lost)));
                client = connect(&key, mesh, &sites(&report.body.signals)).await?;
                client.send(&report).await.map_err(|lost| part("report", lost.into()))?
            }
        };
        if let Answer::Refused(why) = answer {
            refused += 1;
            out.remark(&format!("{} refused the report: {why}", client.site().short()));
        }
        out.json_line(&Reported { site: client.site(), report: report.body, answer })?;
    }
    match refused {
        0 => Ok(()),
        _ => Err(CliError::Verdict(format!("{refused} of {reports} reports were refused"))),
    }
}

/// A report and what became of it.
#[derive(Serialize)]
struct Reported {
    site: SiteId,
    report: Report,
    answer: Answer,
}

async fn connect(key: &SigningKey, mesh: MeshId, sites: &[Multiaddr]) -> Result<Client, CliError> {
    Client::connect(key.clone(), mesh, sites).await.map_err(|error| part("connect to a site", error.into()))
}

fn part(what: &'static str, source: Box<dyn std::error::Error + Send + Sync>) -> CliError {
    let remedy =
        "check that a site runs at these addresses, and that a container was deployed with this key's id as `--client`";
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

/// One line is one report: milliseconds, then SITE=DBM for each site heard. Empty lines and `#` comments are skipped.
fn trace(text: &str, genesis: &Genesis) -> Result<Vec<TraceEntry>, CliError> {
    let mut trace: Vec<TraceEntry> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        let at = |reason: String| bad(&format!("line {} of the trace", number + 1), reason);
        let mut words = line.split_whitespace();
        let after = words.next().and_then(|word| word.parse().ok()).map(Millis);
        let after = after.ok_or_else(|| at("it does not begin with milliseconds".to_owned()))?;
        if trace.last().is_some_and(|before| before.after > after) {
            return Err(at("its time is earlier than the previous line's".to_owned()));
        }
        let named: Vec<_> = words.map(input::signal).collect::<Result<_, _>>().map_err(at)?;
        trace.push(TraceEntry { after, signals: signals(&named, genesis)? });
    }
    if trace.is_empty() { Err(bad("the trace", "it is empty".to_owned())) } else { Ok(trace) }
}

fn signals(named: &[(String, Dbm)], genesis: &Genesis) -> Result<Vec<Signal>, CliError> {
    let mut signals: Vec<Signal> = Vec::new();
    for (name, dbm) in named {
        let site = site(name, genesis)?;
        if signals.iter().any(|signal| signal.site == site) {
            return Err(bad(name, "it occurs twice in one report".to_owned()));
        }
        signals.push(Signal { site, dbm: *dbm });
    }
    if signals.is_empty() || signals.len() > SIGNALS_MAX {
        return Err(bad("the report", format!("it names {} sites; expected 1 to {SIGNALS_MAX}", signals.len())));
    }
    Ok(signals)
}

/// A site by name or by the beginning of its id, as the genesis knows it; a whole id may be of a later member.
fn site(name: &str, genesis: &Genesis) -> Result<SiteId, CliError> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let named: Vec<_> = genesis.members.iter().filter(|member| member.name.as_str() == name).collect();
    let fitting: Vec<_> = if named.is_empty() {
        genesis.members.iter().filter(|member| member.site.to_string().starts_with(name)).collect()
    } else {
        named
    };
    match fitting.as_slice() {
        [one] => Ok(one.site),
        [] => Err(CliError::Input {
            what: name.to_owned(),
            reason: "the genesis has no site of this name or id".to_owned(),
            remedy: "name a site that joined later by its full id: `godwit member list --json` at any site".to_owned(),
        }),
        _ => Err(bad(name, "it matches several sites: give a longer id prefix".to_owned())),
    }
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

    fn genesis() -> Genesis {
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
    fn a_trace_is_read_line_by_line() {
        let read = trace("# a drive\n0 porto=-60\n\n1000 porto=-99 a2=-70 # turning\n", &genesis()).unwrap();
        let signal = |n: u8, dbm: i16| Signal { site: SiteId([n; 32]), dbm: Dbm(dbm) };
        let heard = |ms, signals: &[Signal]| TraceEntry { after: Millis(ms), signals: signals.to_vec() };
        assert_eq!(read, [heard(0, &[signal(0xa1, -60)]), heard(1000, &[signal(0xa1, -99), signal(0xa2, -70)])]);
    }

    #[test]
    fn a_client_connects_to_the_site_that_it_hears_best() {
        let signal = |n: u8, dbm: i16| Signal { site: SiteId([n; 32]), dbm: Dbm(dbm) };
        let sites: Vec<String> =
            addresses(&genesis(), &[signal(0xa2, -80), signal(0xb3, -60)]).iter().map(ToString::to_string).collect();
        assert_eq!(sites, [0xb3, 0xa2, 0xa1].map(|n| format!("/ip4/192.0.2.{n}/tcp/4101")));
    }

    #[test]
    fn a_line_that_makes_no_sense_is_refused() {
        for text in [
            "",
            "porto=-60",
            "0",
            "0 lagos=-60",
            "0 faro=-60",
            "0 porto=-60 a1=-61",
            "0 porto",
            "1000 porto=-60\n500 porto=-61",
        ] {
            assert!(trace(text, &genesis()).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_site_that_joined_later_is_named_by_its_whole_id_and_a_client_is_told_so() {
        let later = SiteId([0xc4; 32]);
        assert_eq!(site(&later.to_string(), &genesis()).unwrap(), later);
        let refused = site("tavira", &genesis()).unwrap_err().text(false);
        assert!(refused.contains("by its full id"), "{refused}");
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
