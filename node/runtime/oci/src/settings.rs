//! The site's settings that the runtime needs. The engine starts the runtime, so the site cannot pass arguments; it writes a
//! file into the handoff directory instead.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

/// The name of the settings file in the handoff directory.
const FILE: &str = "settings.json";

/// How the runtime restores a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The CRIU program: a path, or a name to look up in `PATH`.
    pub criu: PathBuf,
    /// The factor for all deadlines.
    pub deadline_scale: u32,
}

impl Default for Settings {
    fn default() -> Self {
        Self { criu: "criu".into(), deadline_scale: 1 }
    }
}

impl Settings {
    /// Writes the settings, before the engine is asked to start the container.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, handoff: &Path) -> io::Result<()> {
        fs::write(handoff.join(FILE), serde_json::to_vec(self)?)
    }

    /// Reads the settings; the defaults if the site wrote none.
    #[must_use]
    pub fn read(handoff: &Path) -> Self {
        fs::read(handoff.join(FILE)).ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }
}
