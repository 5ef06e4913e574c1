//! Checks that the host's accelerators are described by CDI and measured, and says how their state moves.

use std::path::Path;

use godwit_protocol::device::GPU;

use super::Check;
use crate::config::EngineKind;
use crate::monitor::{devices, gpu, jetson};

const GENERATE: &str =
    "install NVIDIA's container toolkit, and run `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`";

pub(super) async fn checks(kind: &EngineKind, criu: &Path) -> Vec<Check> {
    let list = tokio::task::spawn_blocking(devices::rescan).await.unwrap_or_default();
    let again = "generate the file again, or delete it; NVIDIA's nvidia-cdi-refresh.service does that at each boot";
    let mut checks = Vec::from_iter(list.problems.iter().map(|problem| Check::advice("CDI", false, problem, again)));
    let described = Vec::from_iter(list.devices.iter().filter(|it| it.cdi.is_some()).map(|it| &it.device));
    if !described.is_empty() {
        let names =
            Vec::from_iter(described.iter().map(|device| format!("{}={}", device.kind, device.name))).join(", ");
        let pods =
            matches!(kind, EngineKind::Kubernetes(_)).then_some("; Pods need a device plugin that returns CDI names");
        checks.push(Check::new("devices", true, names + pods.unwrap_or_default(), ""));
    }
    let gpus = Vec::from_iter(described.iter().filter(|device| device.kind.as_str() == GPU));
    if gpus.iter().any(|gpu| gpu.load.is_none()) {
        let remedy = "install the driver's libnvidia-ml.so.1; until then a busy GPU sheds no container";
        checks.push(Check::advice("GPU load", false, "unknown", remedy));
    }
    let has_driver = described.len() < list.devices.len() || Path::new("/proc/driver/nvidia").exists();
    checks.push(match gpu::state(criu).await {
        _ if gpus.is_empty() && jetson::is_present() => {
            Check::advice("GPUs", false, "no container gets this Jetson's GPU: it has no CDI specification", GENERATE)
        }
        _ if gpus.is_empty() && has_driver => {
            let found = "they have no CDI specification: only Docker starts their containers, which move only by a restart";
            Check::advice("GPUs", false, found, GENERATE)
        }
        _ if gpus.is_empty() => Check::new("GPUs", true, gpu::Lacking::Gpus.to_string(), ""),
        Ok(()) => Check::new("GPUs", true, "the driver can checkpoint their state", ""),
        Err(gpu::Lacking::Gpus) => Check::new("GPUs", true, "a container that holds one moves by hooks or a restart", ""),
        Err(lacking) => {
            let remedy = "to move GPU state, install a current driver, cuda-checkpoint and Godwit's CRIU; hooks need none of them";
            Check::advice("GPUs", false, lacking.to_string(), remedy)
        }
    });
    checks
}
