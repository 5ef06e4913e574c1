//! `godwit run`: a site's daemon.

pub use godwit_daemon::{is_loss, run};

/// `godwit follow`: keeps a verified copy of the ledger, as a member without a vote, an engine or an API.
pub mod observer {
    pub use godwit_daemon::observer::{Followed, follow};
}

/// The messages of a `command` stream, which carries one command from one site to another.
pub mod command_wire {
    pub use godwit_daemon::command_wire::{
        BadCommand, Command, Cursor, FRAME_MAX, Frame, Intent, OPERATION_MAX, Operation, REQUEST_MAX, Scope, Serve,
        UNKNOWN_COMMAND, VolumeScope, verify,
    };
}

/// The message of a `states` stream: a big-endian u32 length, and a `Report` in the canonical encoding.
pub mod state_report {
    pub use godwit_daemon::state_report::{
        COPIES_MAX, Condition, CopyEntry, EARLY_EXITS_MAX, ENTRIES_MAX, EarlyExit, Entry, FAULTS_MAX, Fault,
        REPORT_MAX, Report,
    };
}
