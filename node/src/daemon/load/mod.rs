//! Combines the monitor's measurements with each container's usage into the load input of the site state machine.

mod footprints;

use std::sync::Arc;

use godwit_protocol::Bytes;
use godwit_protocol::site::{Load, Observation, Use};
use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::kubernetes::NodeRequests;
use crate::monitor::SiteLoad;
use crate::runtime::traits::LifecycleOps;
use footprints::Footprints;

/// Adds the containers' usage to each sample of the monitor, until the receiver is dropped. GPUs count only if the
/// engine gives them to containers.
pub fn watch(
    mut site: watch::Receiver<SiteLoad>,
    runtime: Arc<dyn LifecycleOps>,
    gives_gpus: bool,
    requests: Option<watch::Receiver<NodeRequests>>,
) -> mpsc::Receiver<(Load, Vec<Observation>)> {
    // Queue only one sample while the event loop is busy: a backlog of old samples is useless.
    let (loads, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let (mut absent, mut footprints) = (false, Footprints::default());
        loop {
            let measured = *site.borrow_and_update();
            let (gpu, gpu_use) = if gives_gpus { (measured.gpu, measured.gpu_use) } else { Default::default() };
            let mut load = Load { cpu: measured.cpu, memory: measured.memory, gpu, ..Load::default() };
            match runtime.usage().await {
                Ok(usage) => {
                    // Measuring a writable layer takes a directory walk, so an offer's size estimate omits the layer.
                    load.containers = usage
                        .into_iter()
                        .map(|used| (used.container, Use { cpu: used.cpu, memory: used.memory, layer: Bytes(0) }))
                        .collect();
                    absent = false;
                }
                Err(error) => {
                    load.engine_absent = true;
                    if !std::mem::replace(&mut absent, true) {
                        warn!(%error, "the container engine does not answer: this site takes no containers");
                    }
                }
            }
            if let Some(requests) = &requests {
                requests.borrow().count_in(&mut load);
            }
            let mut observed = footprints.renew(&*runtime, &load.containers).await;
            observed.push(Observation::Gpu(gpu_use));
            if loads.send((load, observed)).await.is_err() || site.changed().await.is_err() {
                return;
            }
        }
    });
    receiver
}
