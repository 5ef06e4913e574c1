//! Renames the labels of a guest's Pod, so that the host cluster's Services, NetworkPolicies, controllers and webhooks select
//! it only if they ask for a guest.

use crate::Template;

pub(crate) const PREFIX: &str = "guest.godwit.io";

/// The annotation of a guest's `MobilePod` whose Pods get the prefix. Guests that arrived under an earlier release lack it.
pub(crate) const PREFIXED: &str = "godwit.io/label-prefix";

fn prefixed(key: &str) -> String {
    match key.split_once('/') {
        Some((domain, name)) => format!("{domain}.{PREFIX}/{name}"),
        None => format!("{PREFIX}/{key}"),
    }
}

impl Template {
    /// Moves its labels below `guest.godwit.io`, also where a variable reads one.
    pub fn prefix_labels(&mut self) {
        self.labels =
            std::mem::take(&mut self.labels).into_iter().map(|(key, value)| (prefixed(&key), value)).collect();
        let variables = self.spec.containers.iter_mut().flat_map(|container| container.env.iter_mut().flatten());
        for field in variables.filter_map(|variable| variable.value_from.as_mut()?.field_ref.as_mut()) {
            let key = field.field_path.strip_prefix("metadata.labels['").and_then(|rest| rest.strip_suffix("']"));
            if let Some(key) = key.map(prefixed).filter(|key| self.labels.contains_key(key)) {
                field.field_path = format!("metadata.labels['{key}']");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::template::tests::redis;

    #[test]
    fn every_label_is_renamed_and_variables_follow() {
        let (mut template, reading) =
            (redis(), |key| json!({ "fieldRef": { "fieldPath": format!("metadata.labels['{key}']") } }));
        template["metadata"]["labels"]["app.kubernetes.io/name"] = json!("db");
        template["spec"]["containers"][0]["env"][0]["valueFrom"] = reading("app");
        let mut template = Template::parse(&template.to_string()).unwrap();
        template.prefix_labels();
        let labels = json!({ "guest.godwit.io/app": "redis", "app.kubernetes.io.guest.godwit.io/name": "db" });
        assert_eq!(json!(template.labels), labels);
        assert_eq!(json!(template.container().env)[0]["valueFrom"], reading("guest.godwit.io/app"));
    }
}
