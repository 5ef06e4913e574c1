//! Sets up `tracing` output to standard error.

use std::io::IsTerminal;

use godwit_config::{Log, LogFormat};
use tracing_subscriber::EnvFilter;

/// The modules that a released filter may name, each with its log target. The first match holds.
const TARGETS: [(&str, &str); 13] = [
    ("godwit::daemon::commands::fleets", "godwit_daemon::fleets"),
    ("godwit::daemon::commands::revise", "godwit_daemon::updates::revise"),
    ("godwit::daemon::lifecycle::update", "godwit_daemon::updates"),
    ("godwit::daemon::lifecycle::sleep", "godwit_daemon::sleep"),
    ("godwit::daemon::lifecycle::job", "godwit_daemon::jobs"),
    ("godwit::daemon::routing", "godwit_daemon_routing"),
    ("godwit::daemon", "godwit_daemon"),
    ("godwit::chunks", "godwit_chunks"),
    ("godwit::api", "godwit_api"),
    ("godwit::runtime", "godwit_containers"),
    ("godwit::monitor", "godwit_containers::monitor"),
    ("godwit::config", "godwit_config"),
    ("godwit::storage", "godwit_config::storage"),
];

fn with_targets(filter: &str) -> String {
    TARGETS.iter().fold(filter.to_owned(), |filter, (module, target)| filter.replace(module, target))
}

/// Starts logging. A second call changes nothing: the first one's subscriber stays.
pub fn start(log: &Log) {
    // The library warns of each message that it sees again after 15 s, as it does when a site repeats a record.
    let directives = format!("libp2p_gossipsub::peer_score=error,{}", with_targets(&log.filter));
    let filter = EnvFilter::try_new(directives).unwrap_or_else(|_| EnvFilter::new("info"));
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // The subscriber would report a failed write by `eprintln!`, which panics when standard error is on a full disk.
    let builder = builder.log_internal_errors(false);
    let started = match log.format {
        LogFormat::Text => builder.with_ansi(std::io::stderr().is_terminal()).try_init(),
        LogFormat::Json => builder.json().flatten_event(true).try_init(),
    };
    drop(started);
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_filter_on_released_modules_names_their_crates() {
        let filter =
            super::with_targets("godwit=info,godwit::runtime::engine=trace,godwit::daemon::lifecycle::job=off");
        assert_eq!(filter, "godwit=info,godwit_containers::engine=trace,godwit_daemon::jobs=off");
    }
}
