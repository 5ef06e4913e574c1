//! The values that a release accepted, and that are only unsafe or only old. A site that is given one starts with a warning.
//!
//! A key that has no other choice left is not in the table of settings, and is ignored with any value.

use toml::Value;

/// A value that has no effect.
pub(super) struct Removed {
    key: &'static str,
    value: &'static str,
    /// What holds instead.
    pub instead: &'static str,
}

const fn removed(key: &'static str, value: &'static str, instead: &'static str) -> Removed {
    Removed { key, value, instead }
}

/// Stands for every value of a key.
const ANY: &str = "*";

const REMOVED: &[Removed] = &[
    removed(
        "access_whole_state",
        "true",
        "a vehicle reads only its own containers; upgrade a godwit-client that asks for more",
    ),
    removed("default_limits", "fixed", "a container has only the limits that it names, as by `--memory`"),
    removed("force_tunnel", "false", "all packets between sites take the encrypted tunnel"),
    removed("other_operators", "all", "another operator's containers need an agreement; see `godwit hosting --help`"),
    removed("prefix_guest_labels", "false", "the labels of other clusters' Pods get the prefix `guest.godwit.io`"),
    removed("set_aside_keep_s", ANY, "set-aside data stays until `godwit aside rm`"),
    removed(
        "strict_compose",
        "false",
        "`apply` refuses a key that it cannot honour, unless `--accept-losses` is given",
    ),
    removed("tunnel_between_operators", "false", "all packets between sites take the encrypted tunnel"),
    removed("verify_checkpoints", "none", "the checkpoints of other operators' sites are verified"),
];

/// Whether a release has had this key, and it has lost a value.
pub(super) fn has_key(key: &str) -> bool {
    REMOVED.iter().any(|removed| removed.key == key)
}

/// The entry for a value, as a file, a variable or a flag spells it.
pub(super) fn find(key: &str, value: &Value) -> Option<&'static Removed> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    REMOVED.iter().find(|removed| removed.key == key && [ANY, text.as_str()].contains(&removed.value))
}
