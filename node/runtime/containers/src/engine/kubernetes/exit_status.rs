//! Reads a container's exit from the status file of containerd's CRI plugin, which needs neither the kubelet nor the API server.

use std::fs;
use std::path::{Path, PathBuf};

use godwit_kube::PodState;
use serde::Deserialize;
use tokio::time::sleep;

use crate::disk::read_json;
use crate::engine::runc::container_dir::LOOK;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CriStatus {
    finished_at: i64,
    exit_code: i32,
    reason: String,
}

/// The status file of a container that has not exited: its bundle links to `ROOT/io.containerd.runtime.v2.task/k8s.io/ID`.
pub(super) fn locate(bundle: &Path) -> Option<PathBuf> {
    let work = fs::read_link(bundle.join("work")).ok()?;
    let containers = work.ancestors().nth(3)?.join("io.containerd.grpc.v1.cri/containers");
    Some(containers.join(work.file_name()?).join("status"))
}

/// Waits for the exit; none if the file is gone, or has another format.
pub(super) async fn await_exit(file: Option<&Path>) -> Option<PodState> {
    loop {
        match read_json::<CriStatus>(file?).ok()?? {
            CriStatus { finished_at: 0, .. } => sleep(LOOK * 10).await,
            CriStatus { exit_code, reason, .. } if reason == "OOMKilled" => {
                return Some(PodState::OomKilled(exit_code));
            }
            CriStatus { exit_code, .. } => return Some(PodState::Exited(exit_code)),
        }
    }
}
