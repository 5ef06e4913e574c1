//! Waits until a container that was just started is healthy or has completed.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::ContainerView;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::compose::Condition;
use godwit_project::project::{TIMEOUT, check_condition};
use godwit_project::terminal::error::ApiError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::span;
use indicatif::ProgressFinish;

const POLL: Duration = Duration::from_millis(250);

/// The time after a start in which this site may still show the failure of the former process at another site.
const GOSSIP_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn await_goal(
    api: &ApiClient,
    view: &ContainerView,
    goal: Condition,
    out: Out,
) -> Result<(), ApiError> {
    let _bar = out.progress(&format!("wait for {}", view.name)).with_finish(ProgressFinish::AndClear);
    let (api, id, began) = (api.retrying(), view.container.to_string(), Instant::now());
    let reason = loop {
        let now: ContainerView = api.get(&["v1", "containers", &id], &[]).await?;
        match check_condition(&api, &now, goal, false).await? {
            ControlFlow::Break(None) => return Ok(()),
            ControlFlow::Break(Some(reason)) if began.elapsed() > scaled(GOSSIP_DELAY) => break reason.to_string(),
            _ if began.elapsed() > Duration::from_millis(TIMEOUT.0) => {
                break format!("is not ready after {}", span(TIMEOUT));
            }
            _ => tokio::time::sleep(POLL).await,
        }
    };
    let problem = ApiProblem::new(Kind::Failed, format!("another service depends on it, and it {reason}"));
    Err(ApiError::Refused(problem.remedy(format!("see `godwit logs {}`", view.name))))
}
