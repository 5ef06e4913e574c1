//! Reads a service's constraints from `x-godwit` and from `deploy.placement`.

use godwit_api::view::ConstraintsView;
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
    ConstraintsView { pin: own.flag("pin"), sites: own.texts("sites"), operators: own.texts("operators"), require }
}

/// A fact about a site that the ledger's constraints cannot test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteFact {
    Name,
    Architecture,
}

/// A constraint of Swarm that becomes a list of sites.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SiteTest {
    pub fact: SiteFact,
    pub value: String,
    pub is_negated: bool,
    /// The constraint as the file has it.
    pub text: String,
}

/// The nearest meaning of one of Swarm's constraints.
enum Meaning {
    Label(Requirement),
    Sites(SiteTest),
    /// Every site meets it, for this reason.
    Met(&'static str),
}

/// The tests of labels, and those of sites, in `deploy.placement`. One without a meaning is refused, because ignoring it would
/// allow more sites.
pub(super) fn swarms_constraints(mut placement: Keys<'_>) -> (Vec<String>, Vec<SiteTest>) {
    placement.ignore("preferences", "sites bid for a container");
    let (mut labels, mut tests) = (Vec::new(), Vec::new());
    for text in placement.texts("constraints") {
        match meaning(text.trim()) {
            Ok(Meaning::Label(requirement)) => labels.push(requirement.to_string()),
            Ok(Meaning::Sites(test)) => tests.push(test),
            Ok(Meaning::Met(why)) => {
                placement.note("constraints", &format!("every site meets `{text}`, because {why}"))
            }
            Err(reason) => placement.fail("constraints", format!("`{text}`: {reason}")),
        }
    }
    (labels, tests)
}

/// As in Swarm, only the name of a label is case-sensitive.
fn meaning(text: &str) -> Result<Meaning, String> {
    let after = |prefix: &str| text.split_at_checked(prefix.len()).filter(|(its, _)| its.eq_ignore_ascii_case(prefix));
    if let Some((_, test)) = after("node.labels.").or(after("engine.labels.")) {
        return test.parse().map(Meaning::Label).map_err(|bad| bad.to_string());
    }
    let (key, value) =
        text.split_once("!=").or(text.split_once("==")).ok_or("expected KEY == VALUE or KEY != VALUE")?;
    let (key, value, is_negated) = (key.trim().to_lowercase(), value.trim().to_lowercase(), text.contains("!="));
    let of_sites =
        |fact| Ok(Meaning::Sites(SiteTest { fact, value: value.clone(), is_negated, text: text.to_owned() }));
    match (key.as_str(), value.as_str()) {
        ("node.role", "manager" | "worker") => Ok(Meaning::Met("each site both takes commands and runs containers")),
        ("node.role", _) => Err("a role is manager or worker".to_owned()),
        ("node.platform.os", system) if (system == "linux") != is_negated => Ok(Meaning::Met("all run Linux")),
        ("node.platform.os", _) => Err("every site runs Linux".to_owned()),
        ("node.platform.arch", _) => of_sites(SiteFact::Architecture),
        ("node.hostname", _) => of_sites(SiteFact::Name),
        _ => Err("only a node's labels, hostname, role and platform can be tested; name sites in `x-godwit.sites`"
            .to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::keys::Findings;
    use super::*;

    #[test]
    fn constraints_get_their_nearest_meaning_in_any_case_or_are_refused() {
        let findings = Findings::default();
        let keys = |value| Keys::new(String::new(), value, &findings);
        let own = json!({ "pin": "true", "sites": ["a", "b"], "operators": "own", "require": { "region": "north" } });
        assert_eq!(
            own_constraints(&mut keys(own)).to_string(),
            "--pin --sites a,b --operators own --require region=north"
        );
        let swarm = json!({ "constraints": [
            "node.Labels.GPU == true", "engine.labels.zone!=b", "Node.Role==MANAGER", "node.platform.os != windows",
            "node.hostname != Porto", "node.id == 2ivku8v2gvtg4", "node.platform.os == windows",
        ] });
        let (labels, tests) = swarms_constraints(keys(swarm));
        assert_eq!(labels, ["GPU=true", "zone!=b"]);
        assert!(
            matches!(&tests[..], [SiteTest { fact: SiteFact::Name, value, is_negated: true, .. }] if value == "porto")
        );
        let (notes, errors) = findings.finish();
        assert!(notes.len() == 2 && notes[0].contains("every site meets `Node.Role==MANAGER`"), "{notes:?}");
        assert!(errors.len() == 2 && errors[0].starts_with("constraints: `node.id"), "{errors:?}");
    }
}
