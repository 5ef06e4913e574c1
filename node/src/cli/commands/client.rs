//! `godwit client`: its subcommands, and those that act as a vehicle or device: they create a key and send signed reports.

use std::cmp::Reverse;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ed25519_dalek::SigningKey;
use godwit_ledger::genesis::Genesis;
use godwit_net::client::Client;
use godwit_net::report::Answer;
use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::Member;
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::{ClientId, Dbm, MeshId, Millis, Signed, SiteId, Time, Verified};
use godwit_signals::trace::{self, Entry};
use libp2p::Multiaddr;
use serde::Serialize;
use tokio::sync::mpsc;

use super::enroll;
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::output::Out;
use crate::clock::now;
use crate::error::chain;
use crate::storage::{genesis, key};

/// Sites that a client hears; a report holds no more.
const SIGNALS_MAX: usize = 16;

/// Lines of a stream that wait to be reported.
const QUEUE_MAX: usize = 64;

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
  godwit client report --key car-7.key --genesis genesis.toml --trace drives.zip#monday.csv --cell 7001=porto

A trace has one report per line: milliseconds since its start, then SITE=DBM for each site in range:
  0    porto=-60 faro=-110
  1000 porto=-75 faro=-95
  2000 porto=-99 faro=-71

On standard input or in a named pipe, a line without milliseconds is reported as soon as it is written. A trace may also be
CSV with a header: a time column such as `time_ms` or `time_s`, and either `site` and `dbm`, or a column for each site.
FILE#NAME selects a file of a zip archive, or a vehicle.

Name a site that is not in the genesis by its full id, which `godwit member list --json` shows at any site.")]
    Report(ReportArgs),
    /// Enrol a vehicle or device in the mesh, and print its mesh address
    Enroll(enroll::EnrollArgs),
    /// List the enrolled clients with their addresses and containers
    #[command(after_help = "Examples:\n  godwit client list")]
    List,
    /// End a client's enrolment and free its address
    Unenroll(enroll::UnenrollArgs),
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
    /// Replay a trace in real time: a file, or - for standard input, which is reported as it is written
    #[arg(long, value_name = "FILE", conflicts_with = "signals", required_unless_present = "signals")]
    pub trace: Option<PathBuf>,
    /// Count a cell id or BSSID of the trace as a site, and skip all that are not listed; repeatable
    #[arg(long = "cell", value_name = "CELL=SITE", value_parser = input::setting, conflicts_with = "signals")]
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
        ClientCommand::Unenroll(args) => enroll::unenroll(&api()?, &args, out).await,
    }
}

/// `godwit client init`.
fn init(file: &Path, out: Out) -> Result<(), CliError> {
    let client = ClientId::from(key::write_new(file)?.verifying_key());
    out.remark(&format!("created the key {}; the client's id, for `godwit deploy --client`:", file.display()));
    if out.json { out.json_line(&serde_json::json!({ "client": client })) } else { out.text(&format!("{client}\n")) }
}

/// The signals of one report.
#[derive(Clone, Debug, PartialEq, Eq)]
struct TraceEntry {
    /// When it is due, since the start of the trace.
    after: Millis,
    /// When it was read from a stream. It was not measured earlier, whatever `after` says.
    read_at: Option<Time>,
    signals: Vec<Signal>,
}

/// The entries to report.
enum Trace {
    Checked(std::vec::IntoIter<TraceEntry>),
    Streamed(mpsc::Receiver<Result<TraceEntry, CliError>>),
}

impl Trace {
    fn open(args: &ReportArgs, genesis: &Genesis) -> Result<Self, CliError> {
        let Some(file) = &args.trace else {
            let only = TraceEntry { after: Millis(0), read_at: None, signals: signals(&args.signals, genesis)? };
            return Ok(Self::Checked(vec![only].into_iter()));
        };
        let cell = |(cell, name): &(String, String)| Ok((cell.clone(), site(name, genesis)?));
        let names =
            Names { cells: args.cells.iter().map(cell).collect::<Result<_, CliError>>()?, genesis: genesis.clone() };
        let (path, select) = trace::split_selection(file);
        if path == Path::new("-") {
            Ok(Self::stream(std::io::stdin(), select, names))
        } else if trace::is_stream(&path) {
            Ok(Self::stream(File::open(&path).map_err(CliError::file("read", &path))?, select, names))
        } else {
            let entries = trace::load(&path, select.as_deref()).map_err(unreadable)?;
            let resolved = entries.into_iter().filter_map(|entry| names.resolve(entry).transpose());
            Ok(Self::Checked(resolved.collect::<Result<Vec<_>, _>>()?.into_iter()))
        }
    }

    /// Reads on a thread of its own, which does not delay the exit.
    fn stream(input: impl Read + Send + 'static, select: Option<String>, names: Names) -> Self {
        let (entries, receiver) = mpsc::channel(QUEUE_MAX);
        std::thread::spawn(move || {
            trace::stream(input, select.as_deref(), |entry| {
                let resolved = entry.map_err(unreadable).and_then(|entry| names.resolve(entry)).transpose();
                let stamped = |entry| TraceEntry { read_at: Some(now()), ..entry };
                resolved.is_none_or(|entry| entries.blocking_send(entry.map(stamped)).is_ok())
            });
        });
        Self::Streamed(receiver)
    }

    async fn next(&mut self) -> Result<Option<TraceEntry>, CliError> {
        match self {
            Self::Checked(entries) => Ok(entries.next()),
            Self::Streamed(entries) => entries.recv().await.transpose(),
        }
    }
}

/// `godwit client report`.
async fn report(args: &ReportArgs, out: Out) -> Result<(), CliError> {
    let key = key::read(&args.key)?;
    let genesis = genesis::load(&args.genesis)?;
    let (mesh, genesis) = (mesh(args, genesis.mesh())?, genesis.body);
    let mut trace = Trace::open(args, &genesis)?;
    let first = trace.next().await?.ok_or_else(|| {
        bad("the trace", "it is empty, or has no signal of a site; `godwit-client run` replays positions".to_owned())
    })?;
    let sites = |heard: &[Signal]| if args.to.is_empty() { addresses(&genesis, heard) } else { args.to.clone() };
    // The signals were measured before there is a connection, which may take seconds.
    let measured = now();
    let mut client = connect(&key, mesh, &sites(&first.signals)).await?;
    let start = tokio::time::Instant::now();
    let (mut next, mut last, mut reports, mut refused) = (Some(first), Time(0), 0_u64, 0_u64);
    while let Some(heard) = next {
        tokio::time::sleep_until(start + Duration::from_millis(heard.after.0)).await;
        let due = measured.after(heard.after);
        // Lines that are written in one millisecond still need rising sequences.
        last = heard.read_at.map_or(due, |read_at| due.max(read_at).max(last.after(Millis(1))));
        let report = signed(&mesh, &key, last, heard.signals)?;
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
        reports += 1;
        next = trace.next().await?;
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

/// Finds the sites behind the transmitters of a trace.
struct Names {
    genesis: Genesis,
    cells: Vec<(String, SiteId)>,
}

impl Names {
    /// None for an entry in which no site is heard.
    fn resolve(&self, entry: Entry) -> Result<Option<TraceEntry>, CliError> {
        let named = entry.sample.signals.unwrap_or_default();
        let signals = if named.is_empty() || !self.cells.is_empty() {
            self.strongest_cells(&named)
        } else {
            signals(&named, &self.genesis).map_err(|error| match error {
                CliError::Input { what, reason, remedy } => {
                    CliError::Input { what: format!("line {} of the trace: {what}", entry.line), reason, remedy }
                }
                other => other,
            })?
        };
        let after = entry.after.unwrap_or(Millis(0));
        Ok((!signals.is_empty()).then_some(TraceEntry { after, read_at: None, signals }))
    }

    /// The strongest listed cell of each site, strongest first.
    fn strongest_cells(&self, named: &[(String, Dbm)]) -> Vec<Signal> {
        let listed = |(name, dbm): &(String, Dbm)| {
            let (_, site) = self.cells.iter().find(|(cell, _)| cell.eq_ignore_ascii_case(name))?;
            Some(Signal { site: *site, dbm: *dbm })
        };
        let mut signals: Vec<Signal> = named.iter().filter_map(listed).collect();
        signals.sort_by_key(|signal| Reverse(signal.dbm));
        let mut seen = std::collections::BTreeSet::new();
        signals.retain(|signal| seen.insert(signal.site));
        signals
    }
}

fn unreadable(error: godwit_signals::Error) -> CliError {
    match error {
        godwit_signals::Error::Io { operation, cause } => CliError::Io { what: operation, source: cause },
        godwit_signals::Error::Line { line, reason } => bad(&format!("line {line} of the trace"), reason),
        godwit_signals::Error::Trace(reason) => bad("the trace", reason),
        other => bad("the trace", other.to_string()),
    }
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
/// Another letter case counts only if nothing else fits.
fn site(name: &str, genesis: &Genesis) -> Result<SiteId, CliError> {
    let lower = name.to_lowercase();
    if let Ok(id) = lower.parse() {
        return Ok(id);
    }
    let tests: [&dyn Fn(&Member) -> bool; 4] = [
        &|member| member.name.as_str() == name,
        &|member| member.site.to_string().starts_with(name),
        &|member| member.name.as_str().to_lowercase() == lower,
        &|member| member.site.to_string().starts_with(&lower),
    ];
    let mut matches = tests.iter().map(|fits| genesis.members.iter().filter(|member| fits(member)).collect::<Vec<_>>());
    let fitting = matches.find(|members| !members.is_empty()).unwrap_or_default();
    match fitting.as_slice() {
        [one] => Ok(one.site),
        [] => Err(CliError::Input {
            what: name.to_owned(),
            reason: "the genesis has no site of this name or id".to_owned(),
            remedy: "name a site that joined later by its full id: `godwit member list --json` at any site; \
                     map a cell to a site with --cell CELL=SITE"
                .to_owned(),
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
    use godwit_protocol::record::membership::Role;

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

    /// The entries of a trace file.
    fn trace_with(text: &str, cells: &[(&str, &str)]) -> Result<Vec<TraceEntry>, CliError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let args = ReportArgs {
            key: PathBuf::new(),
            genesis: PathBuf::new(),
            mesh: None,
            to: Vec::new(),
            signals: Vec::new(),
            trace: Some(file.path().to_owned()),
            cells: cells.iter().map(|(cell, site)| ((*cell).to_owned(), (*site).to_owned())).collect(),
        };
        let Trace::Checked(entries) = Trace::open(&args, &genesis())? else { panic!("a file is checked first") };
        Ok(entries.collect())
    }

    #[test]
    fn a_table_in_another_letter_case_or_with_cells_gives_the_same_reports() {
        let plain = trace_with("0 porto=-60\n1000 a2=-71\n", &[]).unwrap();
        assert_eq!(trace_with("\u{feff}time_s;PORTO;A2\r\n0;-60 dBm;\r\n0,5;;\r\n1;;-70,5\r\n", &[]).unwrap(), plain);
        let cells = [("7", "porto"), ("8", "porto"), ("AB", "a2")];
        assert_eq!(trace_with("0 7=-80 8=-60 9=-50\n500 9=-50\n1000 ab=-71", &cells).unwrap(), plain);
        let unknown = trace_with("0 porto=-60\n1 7=-60", &[]).unwrap_err().text(false);
        assert!(unknown.contains("line 2 of the trace: 7") && unknown.contains("--cell"), "{unknown}");
    }

    #[test]
    fn a_trace_is_read_line_by_line() {
        let read = trace_with("# a drive\n0 porto=-60\n\n1000 porto=-99 a2=-70 # turning\n", &[]).unwrap();
        let signal = |n: u8, dbm: i16| Signal { site: SiteId([n; 32]), dbm: Dbm(dbm) };
        let heard = |ms, signals: &[Signal]| TraceEntry { after: Millis(ms), read_at: None, signals: signals.to_vec() };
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
            "0 lagos=-60",
            "0 faro=-60",
            "0 porto=-60 a1=-61",
            "0 porto",
            "1000 porto=-60\n500 porto=-61",
        ] {
            assert!(trace_with(text, &[]).is_err(), "{text:?}");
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
