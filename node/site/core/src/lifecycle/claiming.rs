//! Obtains a command's claim: waits, wakes the container, withdraws its offer or cancels its update, as the table of activities says.

use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;

use super::{Lifecycle, LifecycleHost};
use crate::activity::{Activity, Ask, Claim, Decision, Hindrance, Holder, Request, Step, decide};
use crate::loop_core::{self, Completion, LoopCore};
use crate::problem::unsaved;

const POLL: Duration = Duration::from_millis(50);

impl Lifecycle {
    /// A handle for one task of several steps. Its claims hinder all requests but those that are made through it.
    pub fn for_one_task(&self) -> Self {
        Self { holder: Some(Holder::unique()), ..self.clone() }
    }

    pub async fn claim(&self, container: ContainerId, request: Request) -> Result<Claim, ApiProblem> {
        self.claim_then(container, request, |_, _, claim| Ok(claim)).await
    }

    /// Claims a container, and runs `act` in the same event of the loop. A caller that disconnects cancels neither.
    pub async fn claim_then<T: Send + 'static>(
        &self,
        container: ContainerId,
        request: Request,
        mut act: impl FnOnce(&mut LifecycleHost, &mut LoopCore, Claim) -> Result<T, ApiProblem> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let (this, mut ask) = (self.clone(), Ask { holder: self.holder, ..request.of(container) });
        let attempts = async move {
            let (mut waited, mut taken) = (Duration::ZERO, Vec::new());
            loop {
                let (asked, began) = (ask.clone(), Instant::now());
                let attempt = this.event_loop.ask(move |host, core| {
                    make_way(core, &asked);
                    match core.try_claim(&asked) {
                        Ok(claim) => Ok(act(host, core, claim)),
                        Err(hindrance) => Err((act, hindrance, Box::new(hindrance.problem(core.ledger.state())))),
                    }
                });
                let (hindrance, problem);
                (act, hindrance, problem) = match attempt.await? {
                    Ok(result) => return result,
                    Err(hindered) => hindered,
                };
                match hindrance.decision {
                    // An offer that is open by now refuses the request.
                    Decision::First(Step::Withdraw) if waited > patience(request) => ask.waived.push(Step::Withdraw),
                    Decision::First(step) if !taken.contains(&hindrance) => {
                        taken.push(hindrance);
                        this.take_step(step, hindrance, &mut ask).await?;
                    }
                    Decision::First(_) | Decision::Wait if waited <= patience(request) => {
                        tokio::time::sleep(POLL).await;
                        waited += began.elapsed();
                        taken.clear();
                    }
                    _ => return Err(*problem),
                }
            }
        };
        Completion::spawn(attempts).wait().await
    }

    async fn take_step(
        &self,
        step: Step,
        Hindrance { container, .. }: Hindrance,
        ask: &mut Ask,
    ) -> Result<(), ApiProblem> {
        let is_stop = ask.request == Request::Stop;
        match step {
            Step::Wake => {
                let is_alone = self.context.ledger.borrow().group_members(&container).len() == 1;
                let woken = self.wake_here(ask.container).await;
                // These also end a container that cannot wake, which the runtime reports as a loss.
                let may_stop = is_alone || self.context.sleepers().stuck(&container).is_some();
                if woken.is_ok() || !(ask.request == Request::ForceRemove || is_stop && may_stop) {
                    return woken;
                }
            }
            Step::Cancel if is_stop => {
                // With the marker the old revision comes back stopped, also if its rollback has no task yet.
                self.context.stopped().set(&container).map_err(unsaved)?;
                self.cancel_update(container, false).await?;
            }
            Step::Cancel => return self.cancel_update(container, false).await,
            // `make_way` has begun the withdrawal.
            Step::Withdraw => return Ok(()),
        }
        ask.waived.push(step);
        Ok(())
    }
}

/// Withdraws a group's offer ahead of time and pauses new ones, if such an offer would hinder the request.
fn make_way(core: &mut LoopCore, ask: &Ask) {
    if decide(ask.request, Activity::EarlyOffer, true) == Decision::First(Step::Withdraw) {
        let effects = core.site.make_way(now(), &core.ledger.state().leader(&ask.container));
        core.queue.push_back(loop_core::Step::Effects(effects));
    }
}

/// The longest wait for activities to end, not counting a waking or a rollback. A command must answer within the API's 10 s.
const fn patience(request: Request) -> Duration {
    Duration::from_secs(match request {
        // It has no deadline, and a failure would waste its download.
        Request::Restore => 600,
        // It claims twice.
        Request::Migrate => 4,
        _ => 5,
    })
}
