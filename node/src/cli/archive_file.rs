//! Writes files from a site to a tar archive or to standard output. A file gets its name only once the archive is whole.

use std::io::{self, BufRead, BufWriter, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use godwit_api::view::FileAction;
use godwit_copy::volume;
use godwit_daemon_core::stop_signals::StopSignals;
use godwit_project::client::ApiClient;
use godwit_project::files::remote::RemoteFiles;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use tempfile::NamedTempFile;

const FULL: &str = "the archive's disk is full: name a file on another disk, or run this command at another site";

#[derive(Args, Debug)]
pub struct ArchiveFile {
    /// The archive, compressed if it ends in .gz or .tgz; - is standard output
    #[arg(long, short, value_name = "FILE", default_value = "-")]
    output: PathBuf,
    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,
}

/// An archive that is still to be written.
pub struct OpenArchive<'a> {
    args: &'a ArchiveFile,
    partial: Option<NamedTempFile>,
    sink: Box<dyn Write + Send>,
}

pub fn refusal(what: impl ToString, reason: &str, remedy: &str) -> CliError {
    CliError::Input { what: what.to_string(), reason: reason.to_owned(), remedy: remedy.to_owned() }
}

impl ArchiveFile {
    pub fn create(&self) -> Result<OpenArchive<'_>, CliError> {
        let partial = (self.output != Path::new("-")).then(|| self.partial_file()).transpose()?;
        let sink: Box<dyn Write + Send> = match &partial {
            Some(partial) => Box::new(partial.reopen().map_err(CliError::file("write", &self.output))?),
            None if io::stdout().is_terminal() => {
                return Err(refusal("standard output", "it is a terminal", "name a file with `-o`, or redirect it"));
            }
            None => Box::new(io::stdout()),
        };
        Ok(OpenArchive { args: self, partial, sink })
    }

    /// The file that gets the archive's name once it is whole.
    fn partial_file(&self) -> Result<NamedTempFile, CliError> {
        let path = &self.output;
        if path.extension().is_some_and(|its| ["bz2", "xz", "zip", "zst"].iter().any(|other| its == *other)) {
            return Err(refusal(
                path.display(),
                "only gzip is built in",
                "name a .tar.gz, or pipe standard output to a compressor",
            ));
        }
        match path.symlink_metadata() {
            Ok(found) if !found.is_file() => {
                Err(refusal(path.display(), "it is no regular file", "name a file, or redirect standard output"))
            }
            Ok(_) if !self.force => Err(refusal(path.display(), "it exists", "name another file, or pass `--force`")),
            _ => tempfile::Builder::new()
                .prefix("godwit-export-")
                .suffix(".partial")
                .tempfile_in(path.parent().unwrap_or(Path::new(".")))
                .map_err(CliError::file("write", path)),
        }
    }
}

impl<'a> OpenArchive<'a> {
    /// Fetches the directory at `path`, and returns the archive's file unless it is standard output.
    pub async fn fill(
        self,
        api: &ApiClient,
        files: &RemoteFiles,
        path: String,
        what: &str,
        out: Out,
    ) -> Result<Option<&'a Path>, CliError> {
        let Self { args: ArchiveFile { output, force }, partial, sink } = self;
        let compresses = output.extension().is_some_and(|its| its == "gz" || its == "tgz");
        // A reader that leaves early has no whole archive, so a broken pipe must not pass for success.
        let work = move |input: &mut dyn BufRead, _: &mut dyn Write| {
            write_archive(input, BufWriter::new(sink), compresses).map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => io::Error::other(FULL),
                _ => io::Error::other(error),
            })
        };
        let read = FileAction::Read { path };
        // Without a handler the process would end, and leave the partial file.
        let mut signals = StopSignals::listen().map_err(|source| CliError::Io { what: what.to_owned(), source })?;
        tokio::select! {
            written = files.exchange(api, &read, what, work, out) => written?,
            () = signals.recv() => return Err(CliError::Verdict(format!("{what}: interrupted"))),
        }
        let Some(partial) = partial else { return Ok(None) };
        partial.as_file().sync_all().map_err(CliError::file("write", output))?;
        let named = if *force { partial.persist(output) } else { partial.persist_noclobber(output) };
        named.map_err(|failed| CliError::file("write", output)(failed.error))?;
        Ok(Some(output.as_path()))
    }
}

fn write_archive(input: &mut dyn Read, mut sink: impl Write, compresses: bool) -> io::Result<()> {
    if !compresses {
        return volume::to_user(input, &mut sink).and_then(|()| sink.flush());
    }
    let mut encoder = GzEncoder::new(sink, Compression::default());
    volume::to_user(input, &mut encoder)?;
    encoder.finish()?.flush()
}
