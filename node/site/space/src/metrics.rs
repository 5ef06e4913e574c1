//! The metrics of a site's disks.

use std::collections::BTreeMap;

use godwit_api::view::DiskSpace;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

type Gauges = Family<[(&'static str, String); 1], Gauge>;

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct DiskMetrics {
    size: Gauges,
    free: Gauges,
    used: Gauges,
}

impl DiskMetrics {
    /// Adds the metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        for (name, help, gauges) in [
            ("disk_size_bytes", "Size of the site's file systems, by disk: data or engine", &self.size),
            ("disk_free_bytes", "Free space of the site's file systems, by disk: data or engine", &self.free),
            ("disk_used_bytes", "Disk space that the site uses, by the parts that `godwit df` shows", &self.used),
        ] {
            registry.register(name, help, gauges.clone());
        }
    }

    /// Sets the size and the free space of a disk.
    pub fn set_space(&self, disk: &str, space: DiskSpace) {
        let labels = [("disk", disk.to_owned())];
        self.size.get_or_create(&labels).set(space.size_bytes.cast_signed());
        self.free.get_or_create(&labels).set(space.free_bytes.cast_signed());
    }

    /// Sets the bytes of each part.
    pub fn set_parts(&self, parts: &BTreeMap<String, u64>) {
        for (part, bytes) in parts {
            self.used.get_or_create(&[("part", part.clone())]).set(bytes.cast_signed());
        }
    }

    /// Creates one series in each family, so that the generated reference sees its labels.
    pub fn create_sample(&self) {
        self.set_space("data", DiskSpace::default());
        self.set_parts(&[("ledger".to_owned(), 0)].into());
    }
}
