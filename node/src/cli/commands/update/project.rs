//! `godwit update PROJECT --on-site-loss`: sets the protection of all services of a Compose project.
//!
//! Invariant: the refusal of one service keeps no other from its change.

use godwit_api::view::{ChangeFleet, ContainerView, OnSiteLoss, Update, Updated};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_protocol::container::Kind;

use crate::cli::container_text::done;
use crate::cli::fleet_changes::{WaitArgs, change_service};
use crate::cli::several::Failures;
use crate::cli::subjects::{self, Parts};

pub(super) async fn protect(
    api: &ApiClient,
    project: &Parts,
    update: &Update,
    wait: WaitArgs,
    out: Out,
) -> Result<(), CliError> {
    let mut failures = Failures::default();
    failures.name_each();
    let what = |action| match action {
        Some(OnSiteLoss::Wait) => "has no standby, and waits for its site",
        Some(OnSiteLoss::Restart) => "restarts at a standby",
        Some(OnSiteLoss::Resume) => "resumes at a standby",
        Some(OnSiteLoss::Rewind) => "resumes at a standby from its last checkpoint",
        None => "updated",
    };
    for members in subjects::groups(project.containers.iter().filter(|one| one.fleet.is_none())) {
        let (on_site_loss, id) = (action_for(members[0], update), members[0].leader().to_string());
        let path = ["v1", "containers", &id, "update"];
        let answer: Result<Updated, _> = api.post(&path, &Update { on_site_loss, ..update.clone() }).await;
        if failures.check(&members[0].name, answer)?.is_some() {
            members.iter().try_for_each(|member| done(out, &member.name, what(on_site_loss)))?;
        }
    }
    for fleet in &project.fleets {
        let member = project.containers.iter().find(|one| one.fleet.as_ref() == Some(&fleet.name));
        let on_site_loss = member.map_or(update.on_site_loss, |member| action_for(member, update));
        let request =
            ChangeFleet { on_site_loss, checkpoint_every_ms: update.checkpoint_every_ms, ..ChangeFleet::default() };
        if failures.check(&fleet.name, change_service(api, fleet, &request, wait, out).await)?.is_some() {
            done(out, &fleet.name, what(on_site_loss))?;
        }
    }
    failures.finish()
}

/// A stateless container has no memory to resume.
fn action_for(container: &ContainerView, update: &Update) -> Option<OnSiteLoss> {
    match update.on_site_loss {
        Some(OnSiteLoss::Resume | OnSiteLoss::Rewind) if container.kind == Kind::Stateless => Some(OnSiteLoss::Restart),
        action => action,
    }
}
