//! Adds this program to a bundle as a hook, which runc runs before the container's first instruction.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use serde_json::{Value, json};

/// The path of a marker in one of the site's directories of markers, by the handoff directory `RUN/containers/ID`.
pub(crate) fn marker(handoff: &Path, markers: &str, name: impl AsRef<Path>) -> Option<PathBuf> {
    Some(handoff.parent()?.with_file_name(markers).join(name))
}

/// Has runc call `godwit-runtime NAME MARKER` at a stage such as `createContainer`, if there is such a marker. `edit` then changes the
/// rest of the bundle's configuration.
pub(crate) fn add(
    bundle: &Path,
    stage: &str,
    name: &str,
    marker: Option<PathBuf>,
    edit: fn(&mut Value),
) -> io::Result<()> {
    let Some(marker) = marker.filter(|marker| marker.exists()) else { return Ok(()) };
    // Edit the configuration as untyped JSON, which keeps the fields that `oci-spec` does not know.
    let path = bundle.join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path)?)?;
    let search = format!("PATH={}:/usr/sbin:/sbin", env::var("PATH").unwrap_or_default());
    let hook = json!({ "path": env::current_exe()?, "args": ["godwit-runtime", name, marker], "env": [search] });
    let hooks = &mut config["hooks"][stage];
    *hooks = hooks.as_array().into_iter().flatten().cloned().chain([hook]).collect();
    edit(&mut config);
    fs::write(path, config.to_string())
}
