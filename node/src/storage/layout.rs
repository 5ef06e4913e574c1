//! Names of the files and directories in a site's data directory. A release has stored them, so they never change.

/// The ledger's RocksDB store.
pub const LEDGER: &str = "ledger";

/// The consensus write-ahead log.
pub const WAL: &str = "wal";

/// The handoff journal.
pub(crate) const JOURNAL: &str = "journal";

/// Exists while the site is being drained, so that a drain survives a restart.
pub(crate) const DRAINED: &str = "drained";

/// The time of the latest start, in ms since 1970.
pub(crate) const BEGUN: &str = "begun";

/// The container engine's state.
pub(crate) const ENGINE: &str = "engine";

/// Cached image layers and partial image transfers.
pub(crate) const IMAGES: &str = "images";

/// One directory for each open handoff. The run directory has one of the same name.
pub(crate) const HANDOFFS: &str = "handoffs";

/// The site that each local container came from.
pub(crate) const ORIGINS: &str = "origins";

/// Exists from a reboot until the engine has listed the containers that it ended. Godwit may restart in between.
pub(crate) const RESTARTED: &str = "restarted";

/// Markers of containers that a reboot ended and that may have to be started again.
pub(crate) const ENDED: &str = "ended";

/// Markers of containers that an operator stopped.
pub(crate) const STOPPED: &str = "stopped";

/// Markers of containers whose deployment or removal may be incomplete.
pub(crate) const UNSETTLED: &str = "unsettled";
