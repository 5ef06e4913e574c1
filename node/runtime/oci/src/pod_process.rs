//! The variables and arguments that a ticket gives a container, because they may hold secrets that its Pod must not show.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The changes to the `process` of a bundle.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ProcessChanges {
    /// Variables that replace the image's and the kubelet's of the same name.
    pub env: BTreeMap<String, String>,
    /// The Pod's `command` and `args`, expanded. The image's entry point may precede them.
    pub last_args: Vec<String>,
}

impl fmt::Debug for ProcessChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProcessChanges").finish_non_exhaustive()
    }
}

impl ProcessChanges {
    pub(crate) fn apply(&self, config: &mut Value) {
        if !self.env.is_empty() {
            let mut env = Vec::<String>::deserialize(&config["process"]["env"]).unwrap_or_default();
            env.retain(|entry| entry.split_once('=').is_none_or(|(name, _)| !self.env.contains_key(name)));
            env.extend(self.env.iter().map(|(name, value)| format!("{name}={value}")));
            config["process"]["env"] = env.into();
        }
        if let Some(args) = config.pointer_mut("/process/args").and_then(Value::as_array_mut) {
            args.truncate(args.len().saturating_sub(self.last_args.len()));
            args.extend(self.last_args.iter().cloned().map(Value::from));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_images_entry_point_and_other_variables_stay() {
        let mut config = json!({ "process": { "args": ["entry", "$(A)"], "env": ["A=0", "AB=0"] } });
        ProcessChanges { env: [("A".into(), "1".into())].into(), last_args: vec!["1".into()] }.apply(&mut config);
        assert_eq!(config["process"], json!({ "args": ["entry", "1"], "env": ["AB=0", "A=1"] }));
    }
}
