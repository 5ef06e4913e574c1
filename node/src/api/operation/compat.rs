//! Translates operations into the released [`ApiRequest`]s, for a program that answers the routes through its own `SiteEnd`.
//!
//! The daemon does not use this adapter, and a new operation needs no entry here.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use super::{Operation, Target};
use crate::api::application::ApplicationRequest;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::{ApiRequest, SiteHandle};

pub(in crate::api) async fn ask(
    site: &SiteHandle,
    wait: Duration,
    target: Target,
    operation: Operation,
) -> Result<Value, ApiProblem> {
    use Target::{Container, Site, ThisSite};
    let application = |request| ApiRequest::Application(Box::new(request));
    match (target, operation) {
        (Container(id), Operation::Start) => json(site.ask(wait, |reply| ApiRequest::Start(id, reply)).await),
        (Container(id), Operation::Stop) => json(site.ask(wait, |reply| ApiRequest::Stop(id, reply)).await),
        (Container(container), Operation::Remove { force }) => {
            json(site.ask(wait, |reply| ApiRequest::Remove { container, force, reply }).await)
        }
        (Container(container), Operation::Migrate { prefer, .. }) => {
            json(site.ask(wait, |reply| ApiRequest::Migrate { container, prefer, reply }).await)
        }
        (Container(container), Operation::Bind { add, remove }) => {
            let (add, remove) = (add.into_inner(), remove.into_inner());
            json(site.ask(wait, |reply| ApiRequest::Bind { container, add, remove, reply }).await)
        }
        (Container(id), Operation::Check { inventory }) => {
            json(site.ask(wait, |reply| application(ApplicationRequest::Check(id, inventory, reply))).await)
        }
        (Container(id), Operation::Inspect) => {
            json(site.ask(wait, |reply| application(ApplicationRequest::Inspect(id, reply))).await)
        }
        (Container(id), Operation::Protect { on_site_loss, every }) => {
            json(site.ask(wait, |reply| application(ApplicationRequest::Protect(id, on_site_loss, every, reply))).await)
        }
        (ThisSite, Operation::Drain { on }) => json(site.ask(wait, |reply| ApiRequest::Drain { on, reply }).await),
        (Site(id), Operation::Drain { on }) => {
            json(site.ask(wait, |reply| ApiRequest::DrainSite { site: id, on, reply }).await)
        }
        (_, other) => Err(ApiProblem::new(Kind::Failed, format!("this server does not support `{}`", other.scope().0))),
    }
}

fn json(answer: Result<impl Serialize, ApiProblem>) -> Result<Value, ApiProblem> {
    serde_json::to_value(answer?).map_err(|error| ApiProblem::failed(&error))
}
