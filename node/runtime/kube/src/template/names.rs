//! Checks and shortens the names of Pods and containers.

/// The longest DNS label, label value, and name in the mesh.
const NAME_MAX: usize = 63;

/// Whether a text can name a container or a volume of a Pod (RFC 1123).
#[must_use]
pub fn is_dns_label(name: &str) -> bool {
    (1..=NAME_MAX).contains(&name.len())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && name.trim_matches('-') == name
}

/// The name itself if it has at most 63 bytes, or else its beginning and a digest of all of it.
#[must_use]
pub fn short_name(name: &str) -> String {
    if name.len() <= NAME_MAX {
        return name.to_owned();
    }
    let beginning: String = name.chars().filter(char::is_ascii).take(NAME_MAX - 13).collect();
    format!("{}-{:.12}", beginning.trim_end_matches(['.', '-']), blake3::hash(name.as_bytes()).to_hex().as_str())
}
