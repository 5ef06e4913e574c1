//! The values of `--mode`, and of the Compose key `x-godwit.mode`.

use clap::ValueEnum;
use godwit_protocol::container::Mode;

/// How the memory of a stateful container is migrated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MoveMode {
    /// Copy while it runs, and the rest while it is frozen: no dependency on the source after the switch
    PreCopy,
    /// Pre-copy, then post-copy for the rest: never slows the container down, but depends on the source for a moment
    Hybrid,
    /// Resume at the target first, then copy: leaves the source soonest
    PostCopy,
    /// Copy while it is frozen: each page is sent once, with no dependency on the source after the switch
    StopAndCopy,
}

impl From<MoveMode> for Mode {
    fn from(mode: MoveMode) -> Self {
        match mode {
            MoveMode::Hybrid => Self::Hybrid,
            MoveMode::PreCopy => Self::PreCopy,
            MoveMode::PostCopy => Self::PostCopy,
            MoveMode::StopAndCopy => Self::StopAndCopy,
        }
    }
}
