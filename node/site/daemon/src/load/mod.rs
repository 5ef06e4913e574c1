//! Combines the monitor's measurements with each container's usage into the load input of the site state machine.

mod file_sizes;
mod footprints;
mod image_sizes;

use std::sync::Arc;

use file_sizes::FileSizes;
use footprints::Footprints;
use godwit_containers::containers::DeviceOps;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::monitor::{SiteLoad, gpu};
use godwit_containers::traits::LifecycleOps;
use godwit_protocol::Bytes;
use godwit_protocol::device::HostDevices;
use godwit_protocol::site::{Load, Observation, Use};
use image_sizes::ImageSizes;
pub(crate) use tokio::sync::{mpsc, watch};
use tracing::warn;

use super::kubernetes::NodeRequests;

/// Adds the containers' usage to each sample of the monitor, until the receiver is dropped.
pub fn watch(
    mut site: watch::Receiver<SiteLoad>,
    runtime: Arc<LazyRuntime>,
    requests: Option<watch::Receiver<NodeRequests>>,
) -> mpsc::Receiver<(Load, Vec<Observation>)> {
    // Queue only one sample while the event loop is busy: a backlog of old samples is useless.
    let (loads, receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let (mut absent, mut footprints) = (false, Footprints::default());
        let (mut files, mut images, mut devices) =
            (FileSizes::default(), ImageSizes::default(), HostDevices::default());
        loop {
            let measured = *site.borrow_and_update();
            let mut load = Load { cpu: measured.cpu, memory: measured.memory, ..Load::default() };
            match runtime.usage().await {
                Ok(usage) => {
                    devices = runtime.host_devices().await.unwrap_or(devices);
                    // `FileSizes` reports the layer.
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
            let (gpus, gpu_use) = gpu::sums(devices.devices.iter());
            load.gpu = gpus;
            if let Some(requests) = &requests {
                requests.borrow().count_in(&mut load);
            }
            let mut observed = footprints.renew(&*runtime, &load.containers).await;
            observed.extend([Observation::Gpu(gpu_use), Observation::Devices(devices.clone())]);
            runtime.end_unsupervised();
            observed.push(Observation::Needs(runtime.process_needs().await));
            observed.extend(files.renew(&runtime, &load.containers));
            if !load.engine_absent {
                observed.extend(images.renew(&runtime, &load.containers));
            }
            if loads.send((load, observed)).await.is_err() || site.changed().await.is_err() {
                return;
            }
        }
    });
    receiver
}
