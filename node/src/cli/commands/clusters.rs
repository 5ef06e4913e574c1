//! `godwit clusters`: the Kubernetes clusters of the mesh, each with the summed capacity of its nodes.

use std::collections::BTreeMap;

use godwit_api::view::{ShareView, SiteView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, cores, table};
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Bytes, MilliCpu};
use serde::Serialize;

/// The end of `godwit clusters --help`.
pub const EXAMPLES: &str = "Examples:\n  godwit clusters";

#[derive(Default, Serialize)]
struct ClusterLine {
    name: String,
    sites: Vec<String>,
    validators: usize,
    containers: u32,
    cpu_m: Sum,
    memory_bytes: Sum,
    gpu: Sum,
}

#[derive(Default, Serialize)]
struct Sum {
    total: u64,
    /// Used, or requested by Pods.
    taken: u64,
}

impl Sum {
    fn add(&mut self, share: &ShareView) {
        self.total = self.total.saturating_add(share.total);
        self.taken = self.taken.saturating_add(share.used).saturating_add(share.reserved);
    }

    fn text(&self, show: fn(u64) -> String) -> String {
        format!("{} / {}", show(self.taken), show(self.total))
    }
}

/// `godwit clusters`.
pub async fn clusters(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let mut clusters = BTreeMap::<String, ClusterLine>::new();
    for site in api.get::<Vec<SiteView>>(&["v1", "sites"], &[]).await? {
        let Some(name) = site.announced.and_then(|announced| announced.cluster) else { continue };
        let line = clusters.entry(name.clone()).or_insert_with(|| ClusterLine { name, ..ClusterLine::default() });
        line.sites.push(site.name);
        line.validators += usize::from(site.role == Role::Validator);
        line.containers += site.containers;
        if let Some(capacity) = site.capacity {
            line.cpu_m.add(&capacity.cpu_m);
            line.memory_bytes.add(&capacity.memory_bytes);
            line.gpu.add(&capacity.gpu);
        }
    }
    let row = |line: &ClusterLine| {
        vec![
            line.name.clone(),
            line.validators.to_string(),
            line.cpu_m.text(|cpu| cores(MilliCpu(u32::try_from(cpu).unwrap_or(u32::MAX)))),
            line.memory_bytes.text(|memory| bytes(Bytes(memory))),
            line.gpu.text(|count| count.to_string()),
            line.containers.to_string(),
            line.sites.join(", "),
        ]
    };
    out.show(&Vec::from_iter(clusters.into_values()), |lines| {
        let headings = ["CLUSTER", ">VALIDATORS", ">CPU", ">MEMORY", ">GPU", ">CONTAINERS", "SITES"];
        table(&headings, &lines.iter().map(row).collect::<Vec<_>>())
    })
}
