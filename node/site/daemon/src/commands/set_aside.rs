//! Lists, sends and removes this site's set-aside data, as far as a user may reach it.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::SetAsideAction;
use godwit_api::view::ExecInput;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::problem::stopping;
use godwit_daemon_core::remote::wire::Frame;
use godwit_space::{Owner, SetAside, Visible};
use tokio::sync::mpsc;
use tracing::info;

use super::{Commands, authority};

impl Commands {
    pub(super) async fn act_on_set_aside(
        &self,
        (action, by): (SetAsideAction, Principal),
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let (user, is_root) = match &by {
            Principal::Local(caller) => (caller.name.clone(), *caller == Caller::local()),
            Principal::Remote(sender, user) => (format!("{user} at {}", self.context.name_of(&sender.site)), false),
        };
        match action {
            SetAsideAction::List => {
                let name = self.context.name_of(&self.context.me);
                self.remote.answer(self.as_user(by, move |all, visible| Ok(all.list(name, visible))).await)
            }
            SetAsideAction::Remove { item } => {
                self.remote.answer(self.as_user(by, move |all, visible| all.remove(&item, visible, user)).await)
            }
            SetAsideAction::Read { item, path } => {
                let (directory, _hold) =
                    self.as_user(by, move |all, visible| all.read(&item, visible, is_root)).await?;
                info!(user, directory = %directory.display(), "sending set-aside data");
                self.send_files(&directory, path, inputs, out).await
            }
        }
    }

    async fn as_user<T: Send + 'static>(
        &self,
        by: Principal,
        work: impl FnOnce(&SetAside, Visible<'_>) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let context = Arc::clone(&self.context);
        let work = move || work(&context.disk.set_aside, &|owner| may_reach(&context, &by, owner));
        tokio::task::spawn_blocking(work).await.map_err(|_| stopping())?
    }
}

/// The admins of this site's operators reach all data. Others reach that of a container from which they may copy files now.
fn may_reach(context: &SiteContext, by: &Principal, owner: Option<&Owner>) -> bool {
    let is_users = |Owner { container, home }: &Owner| {
        let is_present = context.ledger.borrow().home(container).as_ref() == Some(home);
        is_present
            && authority::commands(context, by, Some(home))
            && context.admission().check(&Way::Exec(by.clone()), container).is_ok()
    };
    (by.is_admin() && authority::commands(context, by, None)) || owner.is_some_and(is_users)
}
