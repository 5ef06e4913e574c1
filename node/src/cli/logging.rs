//! Sets up `tracing` output to standard error, and rotates that while it is the data directory's `godwit.log`.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Mutex;

use godwit_config::storage::layout::DETACHED_LOG;
use godwit_config::{Log, LogFormat};
use tracing_subscriber::EnvFilter;

/// The size from which `godwit.log` becomes `godwit.log.1`. A busy site logs about 3 MB a day.
const LOG_BYTES_MAX: u64 = 8 << 20;

/// The modules that a released filter may name, each with its log target. The first match holds.
const TARGETS: [(&str, &str); 19] = [
    ("godwit::daemon::commands::fleets", "godwit_daemon::fleets"),
    ("godwit::daemon::commands::revise", "godwit_daemon::revisions"),
    ("godwit::daemon::lifecycle::update", "godwit_daemon::lifecycle::updates"),
    ("godwit::daemon::lifecycle::job", "godwit_daemon::lifecycle::jobs"),
    ("godwit_daemon::updates::revise", "godwit_daemon::revisions"),
    ("godwit_daemon::updates", "godwit_daemon::lifecycle::updates"),
    ("godwit_daemon::sleep", "godwit_daemon::lifecycle::sleep"),
    ("godwit_daemon::jobs", "godwit_daemon::lifecycle::jobs"),
    ("godwit_daemon::drain=", "godwit_daemon::lifecycle::drain="),
    ("godwit_daemon::backups::restore", "godwit_daemon::backup_commands::restore"),
    ("godwit_daemon::commands::deploy", "godwit_daemon::deployments"),
    ("godwit::daemon::routing", "godwit_daemon_routing"),
    ("godwit::daemon", "godwit_daemon"),
    ("godwit::chunks", "godwit_chunks"),
    ("godwit::api", "godwit_api"),
    ("godwit::runtime", "godwit_containers"),
    ("godwit::monitor", "godwit_containers::monitor"),
    ("godwit::config", "godwit_config"),
    ("godwit::storage", "godwit_config::storage"),
];

/// A directive that begins with the first text also holds for the crate of the second, which has a part of that code.
const SPLIT: [(&str, &str); 3] = [
    ("godwit_daemon::", "godwit_daemon_core::"),
    ("godwit_containers=", "godwit_dataplane="),
    ("godwit_containers::network", "godwit_dataplane"),
];

fn with_targets(filter: &str) -> String {
    let filter = TARGETS.iter().fold(filter.to_owned(), |filter, (module, target)| filter.replace(module, target));
    let copies = filter.split(',').flat_map(|directive| {
        SPLIT.iter().filter_map(|(whole, part)| Some(format!("{part}{}", directive.strip_prefix(whole)?)))
    });
    copies.chain([filter.clone()]).collect::<Vec<_>>().join(",")
}

/// Starts logging. A second call changes nothing: the first one's subscriber stays.
pub fn start(log: &Log, data_dir: &Path) {
    // The library warns of each message that it sees again after 15 s, as it does when a site repeats a record.
    let directives = format!("libp2p_gossipsub::peer_score=error,{}", with_targets(&log.filter));
    let filter = EnvFilter::try_new(directives).unwrap_or_else(|_| EnvFilter::new("info"));
    let file = Some(data_dir.join(DETACHED_LOG)).filter(|file| size_if_open_as(file, io::stderr()).is_some());
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(move || {
        // After a failure, as on a full disk, the next line tries again.
        drop(file.as_deref().map(rotate_if_full));
        io::stderr()
    });
    // The subscriber would report a failed write by `eprintln!`, which panics when standard error is on a full disk.
    let builder = builder.log_internal_errors(false);
    let started = match log.format {
        LogFormat::Text => builder.with_ansi(io::stderr().is_terminal()).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    drop(started);
}

/// The size of a file, if a stream writes to it.
fn size_if_open_as(file: &Path, stream: impl AsFd) -> Option<u64> {
    let (named, open) = (rustix::fs::stat(file).ok()?, rustix::fs::fstat(stream).ok()?);
    ((named.st_dev, named.st_ino) == (open.st_dev, open.st_ino)).then_some(open.st_size.unsigned_abs())
}

/// Renames a full log, and turns the standard streams to a new one. No line is lost.
fn rotate_if_full(file: &Path) -> io::Result<()> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    if size_if_open_as(file, io::stderr()).is_none_or(|bytes| bytes < LOG_BYTES_MAX) {
        return Ok(());
    }
    let (has_stdout, next) = (size_if_open_as(file, io::stdout()).is_some(), file.with_extension("log.new"));
    let new = File::options().create(true).append(true).open(&next)?;
    new.set_permissions(fs::metadata(file)?.permissions())?;
    fs::rename(file, file.with_extension("log.1"))?;
    fs::rename(next, file)?;
    if has_stdout {
        nix::unistd::dup2_stdout(&new)?;
    }
    Ok(nix::unistd::dup2_stderr(&new)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_filter_on_released_modules_names_their_crates() {
        let filter =
            super::with_targets("godwit=info,godwit::runtime::engine=trace,godwit::daemon::lifecycle::job=off");
        assert_eq!(
            filter,
            "godwit_daemon_core::lifecycle::jobs=off,godwit=info,godwit_containers::engine=trace,godwit_daemon::lifecycle::jobs=off"
        );
    }
}
