//! Translates a stand-in's annotations into the fields of its `MobilePod`'s `spec`.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::VIRTUAL_NODE;

const PREFIX: &str = "godwit.io/";

#[derive(Clone, Copy)]
enum Syntax {
    Text,
    Number,
    Flag,
    List,
}

/// Each annotation with its field.
const FIELDS: [(&str, &str, Syntax); 17] = [
    ("after-move", "hooks.afterMove", Syntax::Text),
    ("before-move", "hooks.beforeMove", Syntax::Text),
    ("checkpoint-every-seconds", "checkpointEverySeconds", Syntax::Number),
    ("clients", "clients", Syntax::List),
    ("hook-container", "hooks.container", Syntax::Text),
    ("hook-timeout-seconds", "hooks.timeoutSeconds", Syntax::Number),
    ("max-downtime-ms", "maxDowntimeMs", Syntax::Number),
    ("mode", "mode", Syntax::Text),
    ("move-to", "moveTo", Syntax::Text),
    ("node", "node", Syntax::Text),
    ("on-site-loss", "onSiteLoss", Syntax::Text),
    ("operators", "constraints.operators", Syntax::List),
    ("pin", "constraints.pin", Syntax::Flag),
    ("profile", "profile", Syntax::Text),
    ("require", "constraints.require", Syntax::List),
    ("shared-network", "sharedNetwork", Syntax::Flag),
    ("sites", "constraints.sites", Syntax::List),
];

fn parse(text: &str, syntax: Syntax) -> Result<Value, &'static str> {
    match syntax {
        Syntax::Text => Ok(text.into()),
        Syntax::Number => text.parse::<u32>().map(Value::from).map_err(|_| "a whole number"),
        Syntax::Flag => text.parse::<bool>().map(Value::from).map_err(|_| "true or false"),
        Syntax::List => Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()),
    }
}

/// The `spec` without a template. The field of an absent annotation is null, so that a merge patch removes it.
pub(super) fn settings(annotations: &BTreeMap<String, String>) -> Result<Value, String> {
    let known = FIELDS.map(|(name, ..)| name);
    // A misspelt constraint must not let the Pod go anywhere.
    if let Some(name) = annotations.keys().filter_map(|key| key.strip_prefix(PREFIX)).find(|it| !known.contains(it)) {
        return Err(format!("the annotation {PREFIX}{name} is unknown: use one of {}", known.join(", ")));
    }
    let mut spec = json!({});
    for (name, field, syntax) in FIELDS {
        let value = annotations.get(&format!("{PREFIX}{name}")).map(|text| parse(text.trim(), syntax)).transpose();
        *field.split('.').fold(&mut spec, |parent, key| &mut parent[key]) =
            value.map_err(|wanted| format!("the annotation {PREFIX}{name} must be {wanted}"))?.unwrap_or_default();
    }
    // A site of an earlier release knows no stand-ins, and leaves an object alone that names another node.
    if spec["node"].is_null() {
        spec["node"] = VIRTUAL_NODE.into();
    }
    Ok(spec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotations_become_fields_and_a_bad_one_is_refused_by_name() {
        let of = |name: &str, text: &str| settings(&[(format!("{PREFIX}{name}"), text.to_owned())].into());
        assert_eq!(of("sites", "porto, faro,").unwrap()["constraints"]["sites"], json!(["porto", "faro"]));
        assert_eq!(of("max-downtime-ms", "200").unwrap()["maxDowntimeMs"], 200);
        assert!(of("pin", "yes").unwrap_err().contains("godwit.io/pin must be true or false"));
        assert!(of("site", "faro").unwrap_err().contains("godwit.io/site is unknown"));
    }
}
