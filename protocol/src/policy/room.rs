//! A site's room for containers: its CPU, memory and GPUs against its thresholds.

use serde::{Deserialize, Serialize};

use crate::capacity::{Capacity, Share};
use crate::container::Profile;
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::units::{Bytes, MilliCpu, PerMille};

/// The use of all GPUs of a site. The totals are zero where it is not measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuUse {
    /// Busy time, in thousandths of one GPU.
    pub compute: Share<MilliCpu>,
    /// GPU memory.
    pub memory: Share<Bytes>,
}

/// The loads above which a site sheds containers and takes none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Thresholds {
    /// Of the CPUs.
    pub cpu: PerMille,
    /// Of memory.
    pub memory: PerMille,
    /// Of the GPUs' time.
    pub gpu: PerMille,
    /// Of the GPUs' memory.
    pub gpu_memory: PerMille,
}

/// The resources that one container takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Demand {
    /// CPU time.
    pub cpu: MilliCpu,
    /// Memory.
    pub memory: Bytes,
    /// Whole GPUs.
    pub gpus: u16,
    /// Busy time of those GPUs, in thousandths of one.
    pub gpu_compute: MilliCpu,
    /// Used memory of those GPUs.
    pub gpu_memory: Bytes,
}

impl Demand {
    /// This demand with the CPU, memory and number of GPUs that a container was registered with.
    #[must_use]
    pub const fn as_registered(self, profile: &Profile) -> Self {
        Self { cpu: profile.cpu, memory: profile.memory, gpus: profile.gpu, ..self }
    }

    /// This demand with the CPU, memory and number of GPUs of an offer.
    pub(crate) const fn as_offered(self, offer: &Offer) -> Self {
        Self { cpu: offer.cpu, memory: offer.memory, gpus: offer.gpu, ..self }
    }

    /// This demand, raised to what a container was registered with.
    #[must_use]
    pub fn at_least(self, profile: &Profile) -> Self {
        Self { cpu: self.cpu.max(profile.cpu), memory: self.memory.max(profile.memory), gpus: profile.gpu, ..self }
    }
}

/// A site's resources and thresholds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// CPU time.
    pub cpu: Share<MilliCpu>,
    /// Memory.
    pub memory: Share<Bytes>,
    /// Whole GPUs.
    pub gpus: Share<u16>,
    /// The GPUs' use.
    pub gpu: GpuUse,
    /// The thresholds.
    pub thresholds: Thresholds,
}

impl Room {
    /// The room of a site with this gossip.
    #[must_use]
    pub const fn new(capacity: &Capacity, gpu: GpuUse, thresholds: Thresholds) -> Self {
        Self { cpu: capacity.cpu, memory: capacity.memory, gpus: capacity.gpu, gpu, thresholds }
    }

    /// The load of the most used resource, with reservations.
    #[must_use]
    pub fn load(&self) -> PerMille {
        let (compute, memory) = self.gpu_loads(&Demand::default());
        self.load_with(&Demand::default()).max(compute).max(memory)
    }

    /// The load of the most used resource with one more container. GPUs count only for a container that uses them.
    #[must_use]
    pub fn load_with(&self, demand: &Demand) -> PerMille {
        let load = self.cpu.load_with(demand.cpu).max(self.memory.load_with(demand.memory));
        let (compute, memory) = self.gpu_loads(demand);
        if demand.gpus == 0 { load } else { load.max(compute).max(memory) }
    }

    /// Checks that one more container leaves every resource `margin` below its threshold.
    ///
    /// # Errors
    /// The resource that is short.
    pub fn check(&self, demand: &Demand, margin: PerMille) -> Result<(), Reason> {
        let passes = |load: PerMille, threshold: PerMille| load > threshold.minus(margin);
        let (compute, memory) = self.gpu_loads(demand);
        let is_gpu_busy = passes(compute, self.thresholds.gpu) || passes(memory, self.thresholds.gpu_memory);
        if self.gpus.free() < demand.gpus || (demand.gpus > 0 && is_gpu_busy) {
            Err(Reason::Gpu)
        } else if passes(self.memory.load_with(demand.memory), self.thresholds.memory) {
            Err(Reason::Memory)
        } else if passes(self.cpu.load_with(demand.cpu), self.thresholds.cpu) {
            Err(Reason::Cpu)
        } else {
            Ok(())
        }
    }

    /// Reserves a container's resources.
    pub fn reserve(&mut self, demand: &Demand) {
        self.cpu.reserved = self.cpu.reserved.plus(demand.cpu);
        self.memory.reserved = self.memory.reserved.plus(demand.memory);
        self.gpus.reserved = self.gpus.reserved.saturating_add(demand.gpus);
        self.gpu.reserve(demand);
    }

    /// The room if all reservations were released.
    #[must_use]
    pub fn unreserved(mut self) -> Self {
        (self.cpu.reserved, self.memory.reserved, self.gpus.reserved) = Default::default();
        (self.gpu.compute.reserved, self.gpu.memory.reserved) = Default::default();
        self
    }

    fn gpu_loads(&self, demand: &Demand) -> (PerMille, PerMille) {
        let GpuUse { compute, memory } = &self.gpu;
        (
            if compute.total.0 == 0 { PerMille(0) } else { compute.load_with(demand.gpu_compute) },
            if memory.total.0 == 0 { PerMille(0) } else { memory.load_with(demand.gpu_memory) },
        )
    }
}

impl GpuUse {
    /// Reserves a container's share.
    pub fn reserve(&mut self, demand: &Demand) {
        self.compute.reserved = self.compute.reserved.plus(demand.gpu_compute);
        self.memory.reserved = self.memory.reserved.plus(demand.gpu_memory);
    }
}
