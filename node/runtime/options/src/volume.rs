//! The paths and names of volumes, on which the command line, the API and the runtime agree.

use godwit_protocol::Hash;

/// Whether a volume can be mounted at this path of a container: absolute, with no empty, `.` or `..` component.
#[must_use]
pub fn is_volume(at: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
    at.strip_prefix('/').is_some_and(|inside| inside.split('/').all(is_name))
}

/// The file or directory that containers see of a path volume.
pub const CONTENT: &str = "content";

/// The name under which the volume at a mount point is kept, if its container has this `volume_prefix` and no name for it.
pub fn unnamed_volume(prefix: &str, at: &str) -> String {
    format!("{prefix}.{}", Hash::of_parts("godwit/volume", &[at.as_bytes()]).short())
}
