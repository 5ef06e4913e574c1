//! Shortens the names of Pods and containers.

/// The longest DNS label, label value, and name in the mesh.
const NAME_MAX: usize = 63;

/// The name itself if it has at most 63 bytes, or else its beginning and a digest of all of it.
#[must_use]
pub fn short_name(name: &str) -> String {
    if name.len() <= NAME_MAX {
        return name.to_owned();
    }
    let beginning: String = name.chars().filter(char::is_ascii).take(NAME_MAX - 13).collect();
    format!("{}-{:.12}", beginning.trim_end_matches(['.', '-']), blake3::hash(name.as_bytes()).to_hex().as_str())
}
