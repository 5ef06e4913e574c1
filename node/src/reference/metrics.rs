//! The metrics reference, from the text that the Prometheus registry encodes.

use std::collections::{BTreeMap, BTreeSet};

use godwit_net::Refusal;
use godwit_net::metrics::Channel;
use prometheus_client::registry::Registry;

use super::Page;

pub fn page() -> Page {
    let mut page = Page::new("Metrics", "node/site/core/src/metrics.rs and node/network/peers/src/metrics.rs");
    page.block(
        "A site serves its metrics at `GET /metrics` of its [API](api.md), in the OpenMetrics text format. To scrape them\n\
         over TCP, set `api_listen` and `api_token_file` in the [settings](settings.md#api). Counters start at zero when\n\
         the site starts, and most labelled series appear only after their first event.",
    );
    page.code("sh", "curl --unix-socket /run/godwit/api.sock http://localhost/metrics");

    let daemon = godwit_daemon_core::metrics::Metrics::default();
    daemon.create_sample_series();
    section(&mut page, "Ledger and migrations", |registry| daemon.register(registry));

    let net = godwit_net::metrics::Metrics::default();
    for refusal in Refusal::ALL {
        net.refuse(refusal);
    }
    let channels = [
        Channel::Ledger,
        Channel::Word,
        Channel::Report,
        Channel::Pull,
        Channel::Packet,
        Channel::Record,
        Channel::Capacity,
    ];
    for channel in channels {
        net.send(channel, 0);
        net.receive(channel, 0);
        net.drop_frame(channel);
    }
    let labels = section(&mut page, "Network", |registry| net.register(registry));
    let quoted =
        |values: BTreeSet<String>| values.iter().map(|value| format!("`{value}`")).collect::<Vec<_>>().join(", ");
    page.table(["Label", "Values"], labels.into_iter().map(|(label, values)| [format!("`{label}`"), quoted(values)]));
    page
}

/// Appends a table of the metrics that `register` adds. Returns the values of each label.
fn section(page: &mut Page, title: &str, register: impl FnOnce(&mut Registry)) -> BTreeMap<String, BTreeSet<String>> {
    let (mut registry, mut text) = (Registry::default(), String::new());
    register(&mut registry);
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    let (mut rows, mut values) = (Vec::new(), BTreeMap::<String, BTreeSet<String>>::new());
    for family in text.split("# HELP ").skip(1) {
        let (name, help) = family.lines().next().unwrap().split_once(' ').unwrap();
        let kind = family.lines().find_map(|line| line.strip_prefix("# TYPE ")).unwrap().rsplit(' ').next().unwrap();
        let samples: Vec<_> = family.lines().skip(1).filter(|line| !line.starts_with('#')).collect();
        assert!(!samples.is_empty(), "{name} has no series to take its labels from: create one for this page");
        let mut labels = BTreeSet::new();
        for pairs in samples.iter().filter_map(|sample| sample.split(['{', '}']).nth(1)) {
            for (label, value) in pairs.split(',').filter_map(|pair| pair.split_once('=')) {
                labels.insert(format!("`{label}`"));
                values.entry(label.to_owned()).or_default().insert(value.trim_matches('"').to_owned());
            }
        }
        let series = samples[0].split(['{', ' ']).next().unwrap();
        rows.push([format!("`{series}`"), kind.to_owned(), Vec::from_iter(labels).join(", "), help.to_owned()]);
    }
    page.block(&format!("## {title}"));
    page.table(["Metric", "Type", "Labels", "Description"], rows);
    values
}

#[test]
fn the_grafana_board_and_the_alert_rules_name_only_metrics_that_exist() {
    let board = include_str!("../../../deploy/monitoring/grafana.json");
    serde_json::from_str::<serde_json::Value>(board).expect("the board is JSON");
    let known = page().0;
    for file in [board, include_str!("../../../deploy/monitoring/alerts.yml")] {
        let words = file.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let named: BTreeSet<&str> = words.filter(|word| word.starts_with("godwit_")).collect();
        let unknown: Vec<_> =
            named.iter().map(ToString::to_string).filter(|name| !known.contains(&format!("| `{name}` |"))).collect();
        assert!(named.len() >= 10 && unknown.is_empty(), "unknown: {}", unknown.join(", "));
    }
}
