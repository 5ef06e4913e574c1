//! Puts the names of a container's volumes into its attributes, and words the ledger's objections to them.

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::refusal::VolumeObstacle;
use godwit_ledger::state::State;
use godwit_options::RunOptions;
use godwit_protocol::SiteId;
use godwit_protocol::attributes::Attributes;
pub use godwit_protocol::volume::names_in as of;
use godwit_protocol::volume::{stored_bytes, with_names};

/// The most bytes of all names as they are stored, which leaves room for the container's other attributes.
const NAMES_MAX: usize = 1280;

fn names(options: &RunOptions) -> Vec<String> {
    options.named_volumes.keys().cloned().collect()
}

/// Refuses names that are too long for the ledger.
pub fn check(options: &RunOptions) -> Result<(), ApiProblem> {
    if stored_bytes(&names(options)) > NAMES_MAX { Err(too_long()) } else { Ok(()) }
}

pub fn attach(attributes: Attributes, options: &RunOptions) -> Result<Attributes, ApiProblem> {
    with_names(attributes, &names(options)).map_err(|_| too_long())
}

fn too_long() -> ApiProblem {
    ApiProblem::new(Kind::Invalid, "the names of the container's volumes are too long in all")
        .remedy("give the project a shorter name, or mount fewer paths")
}

/// The problem of a volume that cannot be used at a site.
pub fn refused(state: &State, site: &SiteId, name: &str, obstacle: VolumeObstacle) -> ApiProblem {
    let name_of = |site: &SiteId| state.member(site).map_or_else(|| site.short(), |member| member.name.to_string());
    let here = name_of(site);
    let (error, remedy) = match obstacle {
        VolumeObstacle::UsedBy(user) => {
            let user = state.container(&user).map_or_else(|| user.short(), |known| known.register.name.to_string());
            (
                format!("the container {user} uses the volume `{name}`"),
                "give each its own, or deploy both with the same `--group`, so that they move together".to_owned(),
            )
        }
        VolumeObstacle::KeptAt(other) => (
            format!("the volume `{name}` is at {}, and the container would run at {here}", name_of(&other)),
            format!(
                "bring it there: `godwit volume move {name} --to {here}`; or start without its data: `godwit volume give-up {name}`"
            ),
        ),
        VolumeObstacle::LostAt(other) => (
            format!("the volume `{name}` was lost with {}", name_of(&other)),
            format!(
                "restore it with `godwit backup restore`, or start without its data: `godwit volume give-up {name}`"
            ),
        ),
        VolumeObstacle::AlsoAt(other) => (
            format!("{here} and {} each keep a volume `{name}`", name_of(&other)),
            format!("look at them with `godwit cp --volume --site`, and run `godwit volume choose {name} --site SITE`"),
        ),
        VolumeObstacle::NotAllowed => (
            format!("the sending site may not use the volume `{name}` at {here}"),
            format!("run the command at {here}, or at a site that gives its operator's commands"),
        ),
        other => (format!("the volume `{name}` {other}"), "see `godwit volume list`".to_owned()),
    };
    ApiProblem::new(Kind::Conflict, error).remedy(remedy)
}
