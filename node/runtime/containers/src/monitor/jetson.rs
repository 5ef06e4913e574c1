//! Reads the load and memory of a Jetson's GPU from the kernel's files. Before Thor, NVML is absent there or measures nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use godwit_protocol::{Bytes, PerMille};

/// The names of the GPU in the device tree.
const NAMES: [&str; 4] = ["gpu", "ga10b", "gp10b", "gv11b"];

pub(crate) fn is_present() -> bool {
    fs::exists("/etc/nv_tegra_release").unwrap_or(false)
}

pub(super) fn model() -> String {
    text("/proc/device-tree/model".into()).unwrap_or_else(|| "Jetson".to_owned())
}

/// The GPU is looked up each time, because it may appear late in the boot.
pub(super) fn load() -> Option<PerMille> {
    let scaled = fs::read_dir("/sys/class/devfreq").into_iter().flatten().flatten().map(|it| it.path().join("device"));
    let named = scaled.filter(|device| text(device.join("of_node/name")).is_some_and(|name| NAMES.contains(&&*name)));
    let mut places = named.chain(["/sys/devices/platform/gpu.0", "/sys/devices/gpu.0"].map(PathBuf::from));
    places.find_map(|device| text(device.join("load"))?.parse().ok()).map(|load: u16| PerMille(load.min(1_000)))
}

/// The RAM that the GPU's allocator has given out, and that of each process if debugfs is mounted.
pub(super) fn memory() -> (Option<Bytes>, Option<BTreeMap<u32, Bytes>>) {
    let each = text("/sys/kernel/debug/nvmap/iovmm/clients".into()).map(|table| clients(&table));
    let sum = each.as_ref().map(|each| each.values().copied().fold(Bytes(0), Bytes::plus));
    (text("/proc/meminfo".into()).and_then(|info| allocated(&info)).or(sum), each)
}

fn allocated(meminfo: &str) -> Option<Bytes> {
    kibibytes(meminfo.lines().find_map(|line| line.strip_prefix("NvMapMemUsed:"))?.trim().strip_suffix(" kB")?)
}

/// Parses lines of a client, a process's name, its id and a size.
fn clients(table: &str) -> BTreeMap<u32, Bytes> {
    let row = |line: &str| {
        let mut words = line.split_whitespace().rev();
        let size = kibibytes(words.next()?.strip_suffix('K')?)?;
        Some((words.next()?.parse().ok()?, size))
    };
    table.lines().filter_map(row).collect()
}

fn kibibytes(number: &str) -> Option<Bytes> {
    number.parse().ok().map(|number: u64| Bytes(number.saturating_mul(1024)))
}

fn text(path: PathBuf) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(path).ok()?).trim_end_matches(['\0', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_in_bytes_and_is_unknown_without_its_line() {
        assert_eq!(allocated("MemFree: 5 kB\nNvMapMemUsed:      3 kB\n"), Some(Bytes(3072)));
        assert_eq!(allocated("MemFree: 5 kB\n"), None);
        assert_eq!(clients("CLIENT PROCESS PID SIZE\nuser my app 42 2K\ntotal 2K"), [(42, Bytes(2048))].into());
    }
}
