//! The named volumes that hold the data of a Pod's claims. They are path volumes, so an empty one differs from a missing one.

use super::volumes::UNFILLED;
use super::{PodMember, RunOptions, VOLUMES_MAX, is_volume_name};

/// The beginning of the mesh's names for the data of claims.
pub const CLAIM_PREFIX: &str = "pvc+";

/// Kubernetes' limit for the name of an object.
const CLAIM_NAME_MAX: usize = 253;

pub fn is_claim_volume(name: &str) -> bool {
    name.starts_with(CLAIM_PREFIX) && is_volume_name(name)
}

impl RunOptions {
    /// Gives a Pod's member the volume of a claim that it mounts.
    pub fn add_claim(&mut self, claim: &str, volume: &str) {
        if let Some(member) = &mut self.pod_member {
            member.claims.insert(claim.to_owned(), volume.to_owned());
            self.named_volumes.insert(volume.to_owned(), format!("{UNFILLED}{volume}"));
        }
    }
}

impl PodMember {
    pub(super) fn check_claims(&self, options: &RunOptions) -> Result<(), String> {
        let is_valid = |(claim, volume): (&String, &String)| {
            claim.len() <= CLAIM_NAME_MAX && is_claim_volume(volume) && options.named_volumes.contains_key(volume)
        };
        if self.claims.len() > VOLUMES_MAX || !self.claims.iter().all(is_valid) {
            return Err(format!(
                "a container has at most {VOLUMES_MAX} claims, each with a named volume `{CLAIM_PREFIX}…`"
            ));
        }
        Ok(())
    }
}
