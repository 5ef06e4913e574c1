//! Brings back the containers that a failed run has removed.

use std::io::{self, BufRead, Read, Write};

use data_encoding::BASE64;
use godwit_api::view::{ChangeOutcome, ContainerView, Deploy, FileAction};
use godwit_options::FILES_MAX;
use godwit_protocol::bounded::Text;

use super::conflicts::joins;
use super::containers::remove;
use super::plan::{CHECK, Deployed, Step};
use super::request;
use crate::client::{ApiClient, containers};
use crate::files::remote::RemoteFiles;
use crate::terminal::output::Out;

/// Reads the configs and secrets of a running container, which its specification does not reveal. One that cannot be read
/// stays empty.
pub(super) async fn save_files(api: &ApiClient, Deployed { view, spec }: &mut Deployed, out: Out) {
    let first_entry = |input: &mut dyn BufRead, _: &mut dyn Write| {
        let (mut archive, mut content) = (tar::Archive::new(input.take(2 * FILES_MAX as u64)), Vec::new());
        archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??.read_to_end(&mut content)?;
        Ok(BASE64.encode(&content))
    };
    let files = RemoteFiles::of_container(&view.container.to_string());
    for file in &mut spec.options.files {
        let (action, what) = (FileAction::Read { path: file.path.clone() }, format!("save {}", file.path));
        file.content = files.exchange(api, &action, &what, first_entry, out).await.unwrap_or_default();
    }
}

/// Has a container's site keep its image beyond its removal, by checking a deployment that names the image's id.
pub(super) async fn reserve_image(api: &ApiClient, old: &ContainerView, successor: &Deploy) {
    let image = Text::clipped(&format!("sha256:{}", old.image_id));
    let check = Deploy { image, site: Some(old.owner_name.clone()), ..successor.clone() };
    // The site reserves the image before it looks at ports and disk limits, which the old container may still occupy.
    drop(api.post_empty(CHECK, &check).await);
}

/// Runs each service as before whose container was removed and has no successor.
pub(super) async fn bring_back_all(api: &ApiClient, steps: &mut [Step<'_>], out: Out) {
    for index in in_the_way(steps).into_iter().rev() {
        let Some(successor) = &steps[index].successor else { continue };
        match remove(api, successor).await {
            Ok(()) => (steps[index].successor, steps[index].outcome) = (None, Some(ChangeOutcome::RolledBack)),
            Err(error) => eprintln!("note: the new {} cannot be removed again: {error}", successor.name),
        }
    }
    for step in steps.iter_mut().filter(|step| step.successor.is_none()) {
        if let Some(old) = step.removed.take() {
            step.outcome = Some(bring_back(api, old, &step.wanted, out).await);
        }
    }
}

/// The steps whose new containers have a port, a volume or a network that a returning one needs, in their order.
fn in_the_way(steps: &[Step<'_>]) -> Vec<usize> {
    let (mut kept, mut returning): (Vec<_>, Vec<_>) = (0..steps.len()).partition(|at| steps[*at].successor.is_some());
    let mut undone = Vec::new();
    while let Some(step) = returning.pop().map(|at| &steps[at]) {
        let must_go = |at: &mut usize| {
            let wanted = &steps[*at].wanted;
            step.removed.as_ref().is_some_and(|old| old.obstructs(wanted).is_some())
                || step.successor.as_ref().is_some_and(|new| joins(&wanted.options, &new.name))
        };
        let found: Vec<_> = kept.extract_if(.., must_go).collect();
        returning.extend(&found);
        undone.extend(found);
    }
    undone.sort_unstable();
    undone
}

pub(super) async fn bring_back(api: &ApiClient, old: Deployed, successor: &Deploy, out: Out) -> ChangeOutcome {
    let name = old.view.name.clone();
    let was_running = old.view.exit_code.is_none() || old.view.is_on_schedule();
    if let Some(former) = request::former(old, successor).filter(|_| was_running) {
        match containers::deploy(api, &former, out).await {
            Ok(_) => {
                eprintln!("note: {name} runs again with its former image and options");
                return ChangeOutcome::RolledBack;
            }
            Err(error) => eprintln!("note: {name} cannot run as before either: {error}"),
        }
    }
    eprintln!("note: the former {name} is removed; the next `apply` gives its volumes to a new one");
    ChangeOutcome::Failed
}
