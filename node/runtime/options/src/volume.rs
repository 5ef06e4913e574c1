//! The rule for volume paths, which both the API and the runtime enforce.

/// Whether a volume can be mounted at this path of a container: absolute, with no empty, `.` or `..` component.
#[must_use]
pub fn is_volume(at: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains('\0');
    at.strip_prefix('/').is_some_and(|inside| inside.split('/').all(is_name))
}
