//! Turns `--signal` or `--trace` into the signals of reports, each with its time.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use godwit_ledger::genesis::Genesis;
use godwit_options::clock::now;
use godwit_project::terminal::error::CliError;
use godwit_protocol::report::Signal;
use godwit_protocol::{Millis, Time};
use godwit_signals::trace::{self, Entry};
use tokio::sync::mpsc;

use super::names::{Names, signals};
use super::{ReportArgs, bad};

/// Lines of a stream that wait to be reported.
const QUEUE_MAX: usize = 64;

/// The signals of one report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceEntry {
    /// When it is due, since the start of the trace.
    pub after: Millis,
    /// When it was read from a stream. It was not measured earlier, whatever `after` says.
    pub read_at: Option<Time>,
    pub signals: Vec<Signal>,
}

/// The entries to report.
pub enum Trace {
    Checked(std::vec::IntoIter<TraceEntry>),
    Streamed(mpsc::Receiver<Result<TraceEntry, CliError>>),
}

impl Trace {
    /// `warn` is called for lines and cells that are skipped.
    pub fn open(
        args: &ReportArgs,
        genesis: &Genesis,
        mut warn: impl FnMut(String) + Send + 'static,
    ) -> Result<Self, CliError> {
        let Some(file) = &args.trace else {
            let only = TraceEntry { after: Millis(0), read_at: None, signals: signals(&args.signals, genesis)? };
            return Ok(Self::Checked(vec![only].into_iter()));
        };
        let mut names = Names::new(&args.cells, genesis)?;
        let (path, select) = trace::split_selection(file);
        if path == Path::new("-") {
            Ok(Self::stream(std::io::stdin(), select, names, warn))
        } else if trace::is_stream(&path) {
            Ok(Self::stream(File::open(&path).map_err(CliError::file("read", &path))?, select, names, warn))
        } else {
            let recording = trace::load_tolerant(&path, select.as_deref()).map_err(unreadable)?;
            recording.warnings.iter().for_each(|warning| warn(warning.to_string()));
            let heard = recording.entries.iter().filter_map(|entry| heard(&mut names, entry, &mut warn).transpose());
            Ok(Self::Checked(heard.collect::<Result<Vec<_>, _>>()?.into_iter()))
        }
    }

    /// Reads on a thread of its own, which does not delay the exit.
    fn stream(
        input: impl Read + Send + 'static,
        select: Option<String>,
        mut names: Names,
        mut warn: impl FnMut(String) + Send + 'static,
    ) -> Self {
        let (entries, receiver) = mpsc::channel(QUEUE_MAX);
        std::thread::spawn(move || {
            trace::stream_tolerant(input, select.as_deref(), |entry| {
                let resolved = match entry {
                    Ok(entry) => heard(&mut names, &entry, &mut warn).transpose(),
                    Err(skipped @ godwit_signals::Error::Skipped { .. }) => {
                        warn(skipped.to_string());
                        None
                    }
                    Err(error) => Some(Err(unreadable(error))),
                };
                let stamped = |entry| TraceEntry { read_at: Some(now()), ..entry };
                resolved.is_none_or(|entry| entries.blocking_send(entry.map(stamped)).is_ok())
            });
        });
        Self::Streamed(receiver)
    }

    pub async fn next(&mut self) -> Result<Option<TraceEntry>, CliError> {
        match self {
            Self::Checked(entries) => Ok(entries.next()),
            Self::Streamed(entries) => entries.recv().await.transpose(),
        }
    }
}

/// None for an entry in which no site is heard.
fn heard(names: &mut Names, entry: &Entry, warn: &mut dyn FnMut(String)) -> Result<Option<TraceEntry>, CliError> {
    let (after, signals) = (entry.after.unwrap_or(Millis(0)), names.resolve(entry, warn)?);
    Ok((!signals.is_empty()).then_some(TraceEntry { after, read_at: None, signals }))
}

fn unreadable(error: godwit_signals::Error) -> CliError {
    match error {
        godwit_signals::Error::Io { operation, cause } => CliError::Io { what: operation, source: cause },
        godwit_signals::Error::Line { line, reason } => bad(&format!("line {line} of the trace"), reason),
        godwit_signals::Error::Trace(reason) => bad("the trace", reason),
        other => bad("the trace", other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use godwit_protocol::{Dbm, SiteId};

    use super::super::tests::genesis;
    use super::*;

    /// The entries of a trace file.
    fn trace_with(text: &str, cells: &[(&str, &str)]) -> Result<Vec<TraceEntry>, CliError> {
        warned(text, cells).map(|(entries, _)| entries)
    }

    /// The entries and the warnings of a trace file.
    fn warned(text: &str, cells: &[(&str, &str)]) -> Result<(Vec<TraceEntry>, Vec<String>), CliError> {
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
        let (sender, warnings) = std::sync::mpsc::channel();
        let trace = Trace::open(&args, &genesis(), move |warning| sender.send(warning).unwrap())?;
        let Trace::Checked(entries) = trace else { panic!("a file is checked first") };
        Ok((entries.collect(), warnings.iter().collect()))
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
    fn a_short_cell_id_stands_for_one_cell_and_its_namesakes_get_a_warning() {
        let log = "ms,Node,CellID,Level\n0,311,2,-70\n1,412,2,-105\n2,412,2,-106\n3,311,2,-71";
        let (entries, warnings) = warned(log, &[("2", "porto")]).unwrap();
        assert_eq!(entries, trace_with("0 porto=-70\n3 porto=-71", &[]).unwrap());
        assert!(matches!(&warnings[..], [one] if one.starts_with("line 3") && one.contains("--cell 412-2=SITE")));
        assert_eq!(trace_with("ms,Node,CellID,Level\n0,311.0,2.0,-70", &[("2.0", "porto")]).unwrap(), entries[..1]);
        let both = trace_with("0 a2=-70\n1 porto=-105\n2 porto=-106\n3 a2=-71", &[]).unwrap();
        assert_eq!(warned(log, &[("2", "porto"), ("311-2", "a2")]).unwrap(), (both, Vec::new()));
    }

    #[tokio::test]
    async fn a_malformed_line_is_skipped_with_a_warning_in_a_file_and_in_a_stream() {
        const LOG: &str = "ms,porto\n0,-70\n1,-999\n2,-72";
        let (entries, warnings) = warned(LOG, &[]).unwrap();
        assert!(entries.len() == 2 && warnings[0].starts_with("line 3 of the trace is skipped"), "{warnings:?}");
        let (sender, streamed) = std::sync::mpsc::channel();
        let names = Names::new(&[], &genesis()).unwrap();
        let mut trace = Trace::stream(LOG.as_bytes(), None, names, move |warning| sender.send(warning).unwrap());
        for entry in entries {
            assert_eq!(trace.next().await.unwrap().unwrap().signals, entry.signals);
        }
        assert_eq!(streamed.iter().collect::<Vec<_>>(), warnings);
    }
}
