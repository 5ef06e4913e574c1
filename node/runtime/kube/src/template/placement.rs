//! Translates a Pod's node selector and affinities into the mesh's constraints.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{NodeSelectorTerm, PodAffinityTerm, PodSpec};
use kube::core::{Selector, SelectorExt as _};

/// The sites that a Pod's node selector and required node affinity allow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Tests of a site's labels: `KEY=VALUE` or `KEY!=VALUE`.
    pub require: BTreeSet<String>,
    /// The names of the allowed sites, from `kubernetes.io/hostname`; all if empty.
    pub sites: BTreeSet<String>,
    /// The allowed architectures, such as `amd64`; all if empty.
    pub architectures: BTreeSet<String>,
}

impl Placement {
    pub(super) fn of(spec: &PodSpec, labels: &BTreeMap<String, String>) -> Result<Self, String> {
        let (mut placement, affinity) = (Self::default(), spec.affinity.clone().unwrap_or_default());
        for (key, value) in spec.node_selector.iter().flatten() {
            placement
                .restrict(key, "In", std::slice::from_ref(value))
                .map_err(|why| format!("spec.nodeSelector: {why}"))?;
        }
        let apart = affinity.pod_anti_affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution);
        if !apart.iter().flatten().all(|term| is_among_replicas(term, labels)) {
            return Err("spec.affinity.podAntiAffinity cannot keep it from Pods other than its replicas \
                        (make it preferred, or select sites by their labels)"
                .to_owned());
        }
        match affinity.node_affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution) {
            Some(required) => placement
                .with_any(&required.node_selector_terms)
                .map_err(|why| format!("spec.affinity.nodeAffinity: {why}")),
            None => Ok(placement),
        }
    }

    /// Constraints have no alternatives, so one term must allow every site, or all terms the same sites.
    fn with_any(self, terms: &[NodeSelectorTerm]) -> Result<Self, String> {
        let alternatives: Vec<_> = terms.iter().map(|term| self.clone().with(term)).collect();
        if alternatives.iter().any(|one| one.as_ref() == Ok(&self)) {
            return Ok(self);
        }
        let mut alternatives = alternatives.into_iter().collect::<Result<Vec<_>, _>>()?;
        alternatives.dedup();
        let only = alternatives.pop().filter(|_| alternatives.is_empty());
        only.ok_or_else(|| "a constraint needs exactly one of nodeSelectorTerms".to_owned())
    }

    fn with(mut self, term: &NodeSelectorTerm) -> Result<Self, String> {
        let tests = term.match_expressions.as_deref().unwrap_or_default();
        if tests.is_empty() || term.match_fields.iter().flatten().next().is_some() {
            return Err(
                "a term needs matchExpressions; matchFields ties it to one node, as a DaemonSet does".to_owned()
            );
        }
        for test in tests {
            self.restrict(&test.key, &test.operator, test.values.as_deref().unwrap_or_default())?;
        }
        Ok(self)
    }

    fn restrict(&mut self, key: &str, operator: &str, values: &[String]) -> Result<(), String> {
        let test = format!("`{key} {operator} [{}]`", values.join(", "));
        let unsupported = || format!("{test} cannot be a constraint (give the sites one label, and select its value)");
        let is_possible = match (key.trim_start_matches("beta."), operator, values) {
            ("kubernetes.io/os" | "kubernetes.io/arch" | "kubernetes.io/hostname", "Exists", _) => true,
            ("kubernetes.io/os", "In" | "NotIn", _) => values.iter().any(|os| os == "linux") == (operator == "In"),
            ("kubernetes.io/arch", "In", _) => narrow(&mut self.architectures, values),
            ("kubernetes.io/hostname", "In", _) => narrow(&mut self.sites, values),
            // Sites lack these labels, so a negated test would pass everywhere.
            ("kubernetes.io/arch" | "kubernetes.io/hostname", ..) => return Err(unsupported()),
            (_, "In", [_]) | (_, "NotIn", _) if !values.iter().any(String::is_empty) => {
                let sign = if operator == "In" { "=" } else { "!=" };
                self.require.extend(values.iter().map(|value| format!("{key}{sign}{value}")));
                true
            }
            _ => return Err(unsupported()),
        };
        if is_possible { Ok(()) } else { Err(format!("no site can meet {test}")) }
    }

    /// Says how the Pod's placement differs from the scheduler's.
    pub(super) fn notes(&self, spec: &PodSpec) -> Vec<String> {
        let affinity = spec.affinity.clone().unwrap_or_default();
        let apart = affinity.pod_anti_affinity.and_then(|it| it.required_during_scheduling_ignored_during_execution);
        let mut spread = spec.topology_spread_constraints.iter().flatten();
        let notes = [
            (
                !self.require.is_empty(),
                "its node selector and affinity test the setting `labels` of each site, not the labels of its Node",
            ),
            (
                apart.is_some_and(|terms| !terms.is_empty()),
                "spec.affinity.podAntiAffinity is not enforced: its replicas prefer different sites, and may share one",
            ),
            (
                spread.any(|it| it.when_unsatisfiable == "DoNotSchedule"),
                "spec.topologySpreadConstraints is not enforced: its replicas prefer different sites, and may share one",
            ),
        ];
        notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
    }
}

/// Intersects a set, in which no entry means all, with `values`. Returns whether anything is left.
fn narrow(allowed: &mut BTreeSet<String>, values: &[String]) -> bool {
    *allowed = values.iter().filter(|value| allowed.is_empty() || allowed.contains(*value)).cloned().collect();
    !allowed.is_empty()
}

/// Whether a term selects the Pod itself, or no Pod.
fn is_among_replicas(term: &PodAffinityTerm, labels: &BTreeMap<String, String>) -> bool {
    term.label_selector.clone().is_none_or(|selector| Selector::try_from(selector).is_ok_and(|it| it.matches(labels)))
}
