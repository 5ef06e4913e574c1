//! Records the names of a container's volumes in the ledger, beyond those that `Naming` has room for.

use godwit_ledger::state::State;
use godwit_protocol::application::{MAX_NAMED_VOLUMES, Naming};
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::version::RECOVERY_RULES;
use serde::{Deserialize, Serialize};

use crate::api::error::{ApiProblem, Kind};
use crate::options::{RunOptions, VOLUMES_MAX};

/// The most bytes of all names, which leaves room for the container's other attributes.
const NAMES_MAX: usize = 1024;

/// The named volumes of a container after the eighth. An attribute of its `Register`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct FurtherVolumes(List<Text<63>, VOLUMES_MAX>);

impl Tag for FurtherVolumes {
    const TAG: u16 = 48;
    const CRITICAL: bool = false;
}

/// Refuses mounts that a site of an earlier release could not make, while the mesh may have one.
pub(super) fn check(state: &State, options: &RunOptions) -> Result<(), ApiProblem> {
    let is_new = !options.volume_mounts.is_empty() || options.named_volumes.len() > MAX_NAMED_VOLUMES;
    if is_new && state.rules() < RECOVERY_RULES {
        let error = format!(
            "project paths, read-only or repeated mounts, and more than {MAX_NAMED_VOLUMES} volumes need rules {RECOVERY_RULES}"
        );
        return Err(ApiProblem::new(Kind::Conflict, error).remedy("run `godwit upgrade` first"));
    }
    if options.named_volumes.keys().map(String::len).sum::<usize>() > NAMES_MAX { Err(too_long()) } else { Ok(()) }
}

pub(super) fn attach(attributes: Attributes, options: &RunOptions) -> Result<Attributes, ApiProblem> {
    let names = List::first(options.named_volumes.keys().skip(MAX_NAMED_VOLUMES).map(|name| Text::clipped(name)));
    if names.is_empty() { Ok(attributes) } else { attributes.try_with(&FurtherVolumes(names)).map_err(|_| too_long()) }
}

/// All named volumes of a container with these attributes.
pub(super) fn of(attributes: &Attributes) -> Vec<String> {
    let (naming, further): (Naming, FurtherVolumes) =
        (attributes.get().unwrap_or_default(), attributes.get().unwrap_or_default());
    naming.volumes.iter().chain(further.0.iter()).map(ToString::to_string).collect()
}

fn too_long() -> ApiProblem {
    ApiProblem::new(Kind::Invalid, "the names of the container's volumes are too long in all")
        .remedy("give the project a shorter name, or mount fewer paths")
}
