//! Checks a deployment's limits and reservation.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::config::EngineKind;

/// The engines' quota is per 100 ms, and the kernel refuses one below 1 ms.
const MIN_CPU_M: u32 = 10;

/// Checks that the limits are in range.
pub(super) fn check(deploy: &Deploy) -> Result<(), ApiProblem> {
    godwit_containers::Deploy::check_memory(deploy.memory_bytes)
        .map_err(|bad| ApiProblem::new(Kind::Invalid, bad.to_string()))
}

/// Refuses a CPU limit that this site's engine would refuse.
pub fn check_cpu(engine: &EngineKind, deploy: &Deploy) -> Result<(), ApiProblem> {
    let (wanted, most) = (deploy.cpu_m.0, godwit_options::engine::machine_cpu().0);
    let is_refused = match engine {
        EngineKind::Docker(_) => (1..MIN_CPU_M).contains(&wanted) || wanted > most,
        EngineKind::Runc => (1..MIN_CPU_M).contains(&wanted),
        EngineKind::Kubernetes(_) => false,
    };
    if is_refused {
        let error = format!("the CPU limit must be from 0.01 to the site's {} cores", most / 1000);
        return Err(ApiProblem::new(Kind::Invalid, error).remedy("change `cpus`, or choose another site"));
    }
    Ok(())
}
