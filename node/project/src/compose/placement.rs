//! Reads a service's constraints from `x-godwit` and from `deploy.placement`.

use godwit_api::view::ConstraintsView;
use godwit_options::build;
use godwit_protocol::constraints::Requirement;

use super::keys::Keys;

/// The constraints in `x-godwit`. `require` is a list of tests, or a mapping of labels.
pub(super) fn own_constraints(own: &mut Keys<'_>) -> ConstraintsView {
    let mut require = Vec::new();
    for item in own.items("require") {
        if let Some(text) = item.as_str() {
            require.push(text.to_owned());
            continue;
        }
        let mut labels = own.nested("require", item);
        require.extend(labels.names().iter().map(|key| format!("{key}={}", labels.text(key).unwrap_or_default())));
    }
    for text in require.iter().filter(|text| *text != "any") {
        own.ok("require", text.parse::<Requirement>());
    }
    build!(ConstraintsView {
        pin: own.flag("pin"),
        sites: own.texts("sites"),
        operators: own.texts("operators"),
        require
    })
}

/// The tests of labels in `deploy.placement`. Any other constraint is refused, because ignoring it would allow more sites.
pub(super) fn required_labels(mut placement: Keys<'_>) -> Vec<String> {
    placement.ignore("preferences", "sites bid for a container");
    let texts = placement.texts("constraints");
    let read = |text: &String| {
        let test = ["node.labels.", "engine.labels."].iter().find_map(|prefix| text.trim().strip_prefix(prefix));
        let test = test.ok_or("only `node.labels.KEY` can be tested; name sites in `x-godwit.sites`".to_owned());
        let read = test.and_then(|test| test.parse::<Requirement>().map_err(|bad| bad.to_string()));
        placement.ok("constraints", read.map_err(|reason| format!("`{text}`: {reason}")))
    };
    texts.iter().filter_map(read).map(|requirement| requirement.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::keys::Findings;
    use super::*;

    #[test]
    fn labels_are_read_in_each_form_and_other_constraints_are_refused() {
        let findings = Findings::default();
        let keys = |value| Keys::new(String::new(), value, &findings);
        let own = json!({ "pin": "true", "sites": ["a", "b"], "operators": "own", "require": { "region": "north" } });
        assert_eq!(
            own_constraints(&mut keys(own)).to_string(),
            "--pin --sites a,b --operators own --require region=north"
        );
        let swarm = json!({ "constraints": ["node.labels.gpu == true", "node.labels.zone!=b", "node.role==manager"] });
        assert_eq!(required_labels(keys(swarm)), ["gpu=true", "zone!=b"]);
        let [error] = <[String; 1]>::try_from(findings.finish().1).unwrap();
        assert!(error.starts_with("constraints: `node.role==manager`"), "{error}");
    }
}
