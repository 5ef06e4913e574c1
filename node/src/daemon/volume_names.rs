//! Records the names of a container's volumes in the ledger, beyond those that `Naming` has room for.

use godwit_ledger::state::State;
use godwit_protocol::application::{MAX_NAMED_VOLUMES, Naming};
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::version::RECOVERY_RULES;
use serde::{Deserialize, Serialize};

use crate::api::error::{ApiProblem, Kind};
use crate::options::{RunOptions, VOLUMES_MAX};

/// The most bytes of all names as they are stored, which leaves room for the container's other attributes.
const NAMES_MAX: usize = 1280;

/// The named volumes of a container after the eighth. An attribute of its `Register`.
///
/// Each is the number of bytes that it shares with the one before, and the rest.
#[derive(Debug, Default, Serialize, Deserialize)]
struct FurtherVolumes(List<(u8, Text<63>), VOLUMES_MAX>);

impl FurtherVolumes {
    fn of(options: &RunOptions) -> Self {
        let mut last = "";
        Self(List::first(options.named_volumes.keys().skip(MAX_NAMED_VOLUMES).map(|name| {
            let pairs = std::mem::replace(&mut last, name).bytes().zip(name.bytes());
            let shared = u8::try_from(pairs.take_while(|(a, b)| a == b && a.is_ascii()).count()).unwrap_or(0);
            (shared, Text::clipped(&name[usize::from(shared)..]))
        })))
    }

    fn names(&self) -> impl Iterator<Item = String> {
        self.0.iter().scan(String::new(), |name, (shared, rest)| {
            *name = format!("{}{rest}", name.get(..usize::from(*shared))?);
            Some(name.clone())
        })
    }
}

impl Tag for FurtherVolumes {
    const TAG: u16 = 48;
    const CRITICAL: bool = false;
}

/// Refuses mounts that a site of an earlier release could not make, while the mesh may have one.
pub fn check(state: &State, options: &RunOptions) -> Result<(), ApiProblem> {
    let is_new = !options.volume_mounts.is_empty() || options.named_volumes.len() > MAX_NAMED_VOLUMES;
    if is_new && state.rules() < RECOVERY_RULES {
        let error = format!(
            "project paths, read-only or repeated mounts, and more than {MAX_NAMED_VOLUMES} volumes need rules {RECOVERY_RULES}"
        );
        return Err(ApiProblem::new(Kind::Conflict, error).remedy("run `godwit upgrade` first"));
    }
    let first: usize = options.named_volumes.keys().take(MAX_NAMED_VOLUMES).map(String::len).sum();
    let further: usize = FurtherVolumes::of(options).0.iter().map(|(_, rest)| 2 + rest.as_str().len()).sum();
    if first + further > NAMES_MAX { Err(too_long()) } else { Ok(()) }
}

pub fn attach(attributes: Attributes, options: &RunOptions) -> Result<Attributes, ApiProblem> {
    let names = FurtherVolumes::of(options);
    if names.0.is_empty() {
        Ok(attributes.without::<FurtherVolumes>())
    } else {
        attributes.try_with(&names).map_err(|_| too_long())
    }
}

/// All named volumes of a container with these attributes.
pub fn of(attributes: &Attributes) -> Vec<String> {
    let (naming, further): (Naming, FurtherVolumes) =
        (attributes.get().unwrap_or_default(), attributes.get().unwrap_or_default());
    naming.volumes.iter().map(ToString::to_string).chain(further.names()).collect()
}

fn too_long() -> ApiProblem {
    ApiProblem::new(Kind::Invalid, "the names of the container's volumes are too long in all")
        .remedy("give the project a shorter name, or mount fewer paths")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_volumes_fit_if_their_long_names_begin_alike() {
        let named_volumes = (0..VOLUMES_MAX).map(|number| (format!("shop+{number:050}"), String::new())).collect();
        let options = RunOptions { named_volumes, ..RunOptions::default() };
        let stored = of(&attach(Attributes::default(), &options).unwrap());
        assert!(stored.iter().eq(options.named_volumes.keys().skip(MAX_NAMED_VOLUMES)));
    }
}
