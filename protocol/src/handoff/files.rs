//! The attributes of a move of files: a handoff that carries no process.
//!
//! Its steps are those of any handoff. The freeze stops the container and collects the last changes of its files. The restore verifies
//! and syncs them, and precedes the `Receipt`. The resume starts the container, or releases it as a stopped one.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;

/// Marks the offer of a container that moves as files: it is stopped, stateless, or to be restarted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileMove {
    /// No member of its group runs, and none is started at the target.
    pub is_stopped: bool,
    /// Its owner accepts the loss of its memory and, on another architecture, of its writable layer.
    pub may_restart: bool,
    /// It sleeps, and its checkpoint moves with its files.
    pub is_asleep: bool,
}

impl FileMove {
    /// Whether it carries a checkpoint that the target must be able to resume.
    #[must_use]
    pub const fn keeps_memory(self) -> bool {
        self.is_asleep && !self.may_restart
    }
}

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie stops or restarts the offered container, which its owner can do anyway.
impl Tag for FileMove {
    const TAG: u16 = 64;
    const CRITICAL: bool = true;
}

/// Marks a container that a drain restarts at another site if it cannot move with its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestartOnDrain;

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only lets the container's owner restart that container.
impl Tag for RestartOnDrain {
    const TAG: u16 = 65;
    const CRITICAL: bool = false;
}

/// Marks a container that is restarted at another site whenever it has to move and cannot keep its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MayRestart;

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only lets the container's owner restart that container.
impl Tag for MayRestart {
    const TAG: u16 = 87;
    const CRITICAL: bool = false;
}
