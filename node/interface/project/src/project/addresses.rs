//! Passes a container's address on to its successor, because clients such as nginx resolve a name only once.

use godwit_api::view::ContainerView;
use godwit_options::RunOptions;

use super::Action;
use super::plan::Step;

/// Has the first step ask for the address of its removed container, unless the file gives that to a service.
pub(super) fn ask_for_former(steps: &mut [Step<'_>]) {
    let has_own = |options: &RunOptions| options.group.as_ref().is_none_or(|group| group.network.is_none());
    let Some(old) = steps[0].removed.as_ref().filter(|old| has_own(&old.spec.options)) else { return };
    let address = Some(old.view.address.0);
    let is_given = steps.iter().any(|step| step.wanted.options.network.address == address);
    let options = &mut steps[0].wanted.options;
    if !is_given && has_own(options) {
        options.network.former_address = address;
    }
}

/// Names the dependents that run on, if the first step's container has got another address.
pub(super) fn note_change(steps: &[Step<'_>], new: &ContainerView) {
    if steps[0].removed.as_ref().is_none_or(|old| old.view.address == new.address) {
        return;
    }
    let running =
        steps.iter().filter(|step| step.old.is_some() && step.action != Action::Started && !step.change().restarts);
    let dependents = running.filter(|step| step.service.depends_on.iter().any(|(name, _)| *name == new.name));
    let names: Vec<_> = dependents.map(|step| step.service.container_name()).collect();
    let such_as = if names.is_empty() { String::new() } else { format!(", such as {}", names.join(", ")) };
    eprintln!("note: {} has a new address; restart the clients that may have cached the old one{such_as}", new.name);
}
