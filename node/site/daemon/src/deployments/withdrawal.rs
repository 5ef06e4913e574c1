//! Ends a container's service without a failed request: first no site sends it new connections, then the open ones get their time.

use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{FleetQuestion, Operation, Target};
use godwit_containers::State;
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_dataplane::ports::flows::has_clients;
use godwit_options::RunOptions;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use godwit_protocol::fleet::Rule;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::Deployments;

/// The longest wait for a site to confirm that it follows the ledger.
const CONFIRMATION: Duration = Duration::from_secs(5);

/// The time for the handshakes that are on their way, and for the sites of a large mesh that are not connected to this one.
const IN_FLIGHT: Duration = Duration::from_secs(1);

/// The interval at which the open connections are counted. Each count reads the whole conntrack table.
const POLL: Duration = Duration::from_millis(500);

impl Deployments {
    /// Waits until a container that is out of service has no clients, or for its grace period.
    pub async fn withdraw(&self, container: ContainerId) {
        let (context, state, caller) = (&self.context, self.context.ledger.borrow().clone(), &Caller::local());
        let (Some(known), Ok(State::Running)) = (state.container(&container), context.runtime.state(container).await)
        else {
            return;
        };
        // No other member would take the clients.
        if state
            .fleet_of(&container)
            .is_some_and(|fleet| fleet.is_removed || fleet.terms.is_stopped || fleet.terms.rule == Rule::EachClient)
        {
            return;
        }
        let others =
            context.net.connected().into_iter().filter(|site| state.is_eligible(site) && !context.net.is_silent(site));
        let question = Operation::Fleet(FleetQuestion::Balanced(state.height().0));
        let ask = |site| timeout(scaled(CONFIRMATION), self.remote.start(Target::Site(site), caller, question.clone()));
        join_all(others.chain([context.me]).map(ask).collect::<Vec<_>>()).await;
        sleep(scaled(IN_FLIGHT)).await;
        let grace_s = context.runtime.inspect(container).await.ok().and_then(|spec| spec.deploy.options.stop_timeout_s);
        let (until, address) = (
            Instant::now() + Duration::from_secs(grace_s.unwrap_or(RunOptions::STOP_TIMEOUT_S).into()),
            known.register.address,
        );
        let range = context.range;
        while Instant::now() < until
            && !matches!(spawn_blocking(move || has_clients(range, address)).await, Ok(Ok(false)))
        {
            sleep(POLL).await;
        }
    }

    /// Withdraws, stops and removes a container. The stop comes first, because a retired container has no route for its last answers.
    pub async fn dismiss(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.withdraw(container).await;
        // The removal reports what is wrong, and also ends a container that the engine has lost.
        drop(self.lifecycle.stop(container).await);
        self.lifecycle.remove(container, true).await
    }
}
