//! `godwit export`: writes the ledger's records as flat rows, for analysis.
//!
//! Non-goal: verification, which is the job of `godwit audit`.

mod columns;
mod rows;

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::moment;
use rows::{CsvSink, JsonLinesSink, RowExporter, Sink};

use crate::cli::blocking::on_thread;
use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::ledger_source::{LedgerSource, SourceArgs};

/// Arguments of `godwit export`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit export --live > records.jsonl
  godwit export --from 1000 --to 2000 --out records.csv /var/lib/godwit
  godwit export --format parquet --out records.parquet ./copy-of-faro

The export is not verified: run `godwit audit` first. It ends with an error at a recovery of a lost quorum, unless
`--accept-recovery` has the hash that it prints.")]
pub struct ExportArgs {
    #[command(flatten)]
    pub source: SourceArgs,
    /// The output format [default: from the file's extension, else jsonl]
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<Format>,
    /// The first height to export
    #[arg(long, value_name = "HEIGHT", default_value_t = 1)]
    pub from: u64,
    /// The last height to export [default: the newest]
    #[arg(long, value_name = "HEIGHT")]
    pub to: Option<u64>,
    /// The file to write or replace [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    pub out: Option<PathBuf>,
    #[command(flatten)]
    pub accept: AcceptArgs,
}

/// What is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// JSON Lines: one object per record, with its whole message
    Jsonl,
    /// CSV with a header row, and the message as JSON in one column
    Csv,
    /// Apache Parquet, with the message as JSON in one column
    Parquet,
}

impl Format {
    /// By the end of a file's name.
    fn of(file: &Path) -> Option<Self> {
        let end = file.extension()?.to_str()?;
        Self::from_str(end, true).ok()
    }
}

/// Where it goes.
type Target = Box<dyn Write + Send>;

/// `godwit export`.
pub async fn export(
    args: ExportArgs,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let format = args.format.or_else(|| args.out.as_deref().and_then(Format::of)).unwrap_or(Format::Jsonl);
    if format == Format::Parquet && args.out.is_none() {
        return Err(CliError::Input {
            what: "--format parquet".to_owned(),
            reason: "Parquet cannot be written to standard output".to_owned(),
            remedy: "pass `--out FILE`".to_owned(),
        });
    }
    // From the beginning: what an offer is about is known from where it was made.
    let source = LedgerSource::open(&args.source, 1, api).await?;
    let target: Target = match &args.out {
        Some(file) => Box::new(BufWriter::new(File::create(file).map_err(CliError::file("create", file))?)),
        None => Box::new(BufWriter::new(std::io::stdout())),
    };
    let base = source.base()?.0;
    if base > args.from.max(1) {
        out.remark(&format!("starting at block {base}: this ledger has no older blocks"));
    }
    let bar = out.progress("export");
    let shown = bar.clone();
    let wanted = args.from.max(1)..=args.to.unwrap_or(u64::MAX);
    let accepted = args.accept.accepted();
    let written = on_thread("export", move || {
        let sink: Box<dyn Sink> = match format {
            Format::Jsonl => Box::new(JsonLinesSink::new(target)),
            Format::Csv => Box::new(CsvSink::new(target)?),
            Format::Parquet => Box::new(columns::ParquetSink::new(target)?),
        };
        let mut last = None;
        let written = source.blocks(1, |blocks| {
            RowExporter::new(wanted, sink).accepting(accepted).beginning_at(base).write(blocks, &mut |header| {
                shown.set_message(format!("export: block {}", header.height));
                last = Some((header.height, header.time));
            })
        });
        written.map(|(records, passed)| (records, passed, last))
    })
    .await?;
    bar.finish_and_clear();
    if let (Err(CliError::Part { .. } | CliError::Io { .. }), Some(file)) = (&written, &args.out)
        && file.symlink_metadata().is_ok_and(|found| found.is_file())
    {
        // A file that ends early looks whole.
        drop(std::fs::remove_file(file));
    }
    let (records, passed, last) = written?;
    recoveries::remark(&passed, out);
    match last {
        Some((height, time)) if out.json => eprintln!("{}", serde_json::json!({ "height": height, "time_ms": time })),
        Some((height, time)) => out.remark(&format!("{records} records up to block {height}, of {} UTC", moment(time))),
        None => out.remark("0 records: this ledger has no such block"),
    }
    Ok(())
}

#[cfg(test)]
mod tests;
