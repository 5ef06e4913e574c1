//! The option by which a container is shown a fixed processor and kernel.

use clap::ValueEnum;
use godwit_protocol::machine::{Baseline, Machine, Misfit};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The processor and the kernel that a container's programs are shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum BaselineChoice {
    /// SSE4.2 and Linux 6.1: nearly every x86-64 machine
    #[serde(rename = "x86-64-v2")]
    #[value(name = "x86-64-v2")]
    V2,
    /// AVX2, AES and Linux 6.1: Haswell, Zen and later
    #[serde(rename = "x86-64-v3")]
    #[value(name = "x86-64-v3")]
    V3,
    /// What all sites that may run it have when it starts
    Mesh,
    /// Those of each site that runs it
    #[default]
    Host,
}

impl BaselineChoice {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Self::from_str(text, false).map_err(|_| "expected x86-64-v2, x86-64-v3, mesh or host")
    }

    /// The baseline that it stands for; none for `host`.
    pub fn resolve(self, of_mesh: impl FnOnce() -> Baseline) -> Option<Baseline> {
        match self {
            Self::V2 => Some(Baseline::v2()),
            Self::V3 => Some(Baseline::v3()),
            Self::Mesh => Some(of_mesh()),
            Self::Host => None,
        }
    }

    /// Checks that a machine can start a container with it.
    pub fn check(self, machine: &Machine) -> Result<(), Misfit> {
        self.resolve(|| Baseline::shared_by(machine, [])).map_or(Ok(()), |it| machine.needs_under(it).map(drop))
    }
}
