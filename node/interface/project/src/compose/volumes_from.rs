//! Replaces `volumes_from` with the `volumes` of the services that it names.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::keys::Findings;

/// An image may be absent until its site pulls it, so a plan cannot know the volumes that it declares.
const NOT_SHARED: &str = "a volume that only the other service's image declares is not shared; before you accept this, \
    give that service a named volume at each such path";

pub(super) fn expand(tree: &mut Value, findings: &Findings) {
    let users = tree["services"].as_object().into_iter().flatten().filter(|(_, its)| its.get("volumes_from").is_some());
    let expanded: Vec<_> =
        users.map(|(name, _)| (name.clone(), mounts_of(&tree["services"], name, findings))).collect();
    for (name, mounts) in expanded {
        let (path, service) = (format!("services.{name}.volumes_from"), &mut tree["services"][&name]);
        service.as_object_mut().and_then(|keys| keys.remove("volumes_from"));
        findings.loss(&path, NOT_SHARED);
        match mounts {
            Ok(mounts) => service["volumes"] = mounts,
            Err(reason) => findings.error(&path, &reason),
        }
    }
}

fn listed<'a>(service: &'a Value, key: &str) -> &'a [Value] {
    service[key].as_array().map_or(&[], Vec::as_slice)
}

/// A service's own and inherited mounts. Of several at one path its own counts, or else that of the last service named.
fn mounts_of(services: &Value, user: &str, findings: &Findings) -> Result<Value, String> {
    let (mut mounts, mut seen, mut due) = (BTreeMap::new(), BTreeSet::new(), vec![(user, false)]);
    while let Some((name, is_read_only)) = due.pop() {
        if !seen.insert(name) {
            continue;
        }
        let [own, others] = ["volumes", "volumes_from"].map(|key| listed(&services[name], key));
        let is_inherited = name != user;
        if is_inherited && own.is_empty() && others.is_empty() {
            return Err(format!("`{name}` lists no volumes: give it a named one for each path to share"));
        }
        for mount in own.iter().filter(|mount| !is_inherited || mount["type"] != "tmpfs") {
            if is_inherited && mount["source"].as_str().is_none_or(str::is_empty) {
                return Err(format!("the volume of `{name}` at {} needs a name to be shared", mount["target"]));
            }
            findings.budget.spend(mount.to_string().len())?;
            let mut mount = mount.clone();
            if is_read_only {
                mount["read_only"] = "true".into();
            }
            mounts.entry(mount["target"].to_string()).or_insert(mount);
        }
        for other in others.iter().map(|other| other.as_str().unwrap_or_default()) {
            match other.split_once(':').unwrap_or((other, "rw")) {
                (next, mode @ ("ro" | "rw")) => due.push((next, is_read_only || mode == "ro")),
                _ => {
                    return Err(format!(
                        "`{other}`: expected a service of this project, and optionally `:ro` or `:rw`"
                    ));
                }
            }
        }
    }
    Ok(mounts.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;

    #[test]
    fn a_service_gets_the_named_volumes_of_others_and_joins_their_group() {
        let options = |first: &str, last: &str| {
            let file = format!(
                "name: shop\nvolumes: {{ one: {{}} }}\nservices:\n  a: {{ image: i, volumes: [{first}] }}\n  \
                 b: {{ image: i, volumes_from: [a] }}\n  c: {{ image: i, depends_on: [b], {last} }}"
            );
            load(&[("compose.yaml", file.as_bytes())]).map(|project| project.services[2].deploy.options.clone())
        };
        let file = "services: { a: { image: i, volumes: ['./a:/a'] }, b: { image: i, volumes_from: [a] } }";
        let losses = load(&[("compose.yaml", file.as_bytes())]).unwrap().losses;
        assert!(matches!(&losses[..], [one] if one.key == "services.b.volumes_from" && !one.tolerated), "{losses:?}");
        let inherited = options("'one:/1'", "volumes_from: ['b:ro']").unwrap();
        assert_eq!(inherited, options("'one:/1'", "volumes: ['one:/1:ro']").unwrap());
        for (first, last, expected) in [
            ("/1", "init: true", "needs a name"),
            ("", "init: true", "lists no volumes"),
            ("'one:/1'", "volumes_from: ['container:x']", "a service of this project"),
        ] {
            assert!(options(first, last).unwrap_err().contains(expected), "{expected}");
        }
    }
}
