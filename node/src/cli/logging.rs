//! Sets up `tracing` output to standard error.

use std::io::IsTerminal;

use godwit_config::{Log, LogFormat};
use tracing_subscriber::EnvFilter;

/// Starts logging. A second call changes nothing: the first one's subscriber stays.
pub fn start(log: &Log) {
    // The library warns of each message that it sees again after 15 s, as it does when a site repeats a record.
    let directives = format!("libp2p_gossipsub::peer_score=error,{}", log.filter);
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
