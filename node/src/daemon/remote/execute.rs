//! Carries out a command at this site, mostly as the API request that it stands for.

use std::sync::Arc;

use godwit_protocol::ContainerId;
use serde::Serialize;
use tokio::sync::mpsc;

use super::wire::{Frame, Operation};
use super::{Order, QUEUE_MAX, Remote, Session};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::{ApiRequest, Reply};
use crate::api::view::{ExecInput, UsageView};
use crate::daemon::handlers::engine;
use crate::daemon::{LoopCommand, on_loop, stopping};

impl Remote {
    /// Runs an order in a task of its own.
    pub(super) fn spawn(self: &Arc<Self>, order: Order) -> Session {
        let ((out, frames), (input, inputs)) = (mpsc::channel(QUEUE_MAX), mpsc::channel(QUEUE_MAX));
        let (this, container, nonce) = (Arc::clone(self), order.container, order.nonce);
        tokio::spawn(async move {
            let last = tokio::select! {
                () = out.closed() => return,
                last = this.execute(order, inputs, &out) => last,
            };
            let last = last.unwrap_or_else(|problem| match problem.kind {
                Kind::Conflict if container.is_some_and(|id| this.is_elsewhere(&id)) => Frame::Moved,
                _ => Frame::Problem(problem),
            });
            drop(out.send(last).await);
        });
        Session { site: self.net.site(), nonce, frames, input }
    }

    /// Returns the command's last frame.
    async fn execute(
        &self,
        Order { container, operation, sender, nonce }: Order,
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let named = container.ok_or_else(|| ApiProblem::new(Kind::Invalid, "the command names no container"));
        match operation {
            Operation::Start => {
                let container = named?;
                self.answer(self.request(|reply| ApiRequest::Start(container, reply)).await?)
            }
            Operation::Stop => {
                let container = named?;
                self.answer(self.request(|reply| ApiRequest::Stop(container, reply)).await?)
            }
            Operation::Remove { force } => {
                let container = named?;
                self.answer(self.request(|reply| ApiRequest::Remove { container, force, reply }).await?)
            }
            Operation::Migrate { prefer } => {
                let container = named?;
                self.answer(self.request(|reply| ApiRequest::Migrate { container, prefer, reply }).await?)
            }
            Operation::Bind { add, remove } => {
                let (container, add, remove) = (named?, add.into_inner(), remove.into_inner());
                let _turn = self.binding.lock().await;
                self.answer(self.request(|reply| ApiRequest::Bind { container, add, remove, reply }).await?)
            }
            Operation::Protect { on_site_loss, every } => {
                self.answer(self.protect_here(named?, on_site_loss, every).await?)
            }
            Operation::Stats => self.answer(self.usage(named?).await?),
            Operation::Logs { tail } => self.send_log(named?, tail, out).await,
            Operation::Follow { tail, after } => self.send_followed_log(named?, tail, after, out).await,
            Operation::Exec(exec) => self.run_exec(named?, *exec, inputs, out).await,
            Operation::Deploy { deploy, image } => {
                self.answer(self.deploy_here(*deploy, image, sender, nonce, out).await?)
            }
            Operation::Usage(container) => self.answer(self.usage.container(&container)),
            Operation::Resolve(image) => {
                self.answer(self.runtime.obtain_image(image.to_string()).await.map_err(engine)?)
            }
            Operation::Serve(serve) => {
                let services = on_loop(&self.commands, |host| Arc::clone(&host.desk.services)).await?;
                self.answer(services.host_request(serve).await?)
            }
            Operation::Check { inventory } => self.answer(self.check_here(named?, inventory).await?),
            Operation::Inspect => self.answer(self.inspect_here(named?).await?),
            Operation::Volumes(of) => self.answer(self.runtime.kept_volumes(of.scope).await.map_err(engine)?),
            Operation::RemoveVolume(of, name) => {
                self.answer(self.runtime.remove_volume(of.scope, name).await.map_err(engine)?)
            }
            Operation::Drain { on } => self.answer(self.request(|reply| ApiRequest::Drain { on, reply }).await?),
        }
    }

    /// Has the event loop handle a request here. Dropping the future abandons the request.
    pub async fn request<T>(&self, build: impl FnOnce(Reply<T>) -> ApiRequest) -> Result<T, ApiProblem> {
        let (reply, answer) = Reply::channel();
        let request = build(reply);
        drop(self.commands.send(LoopCommand::Call(Box::new(move |host| host.answer_or_defer(request)))));
        answer.await.unwrap_or_else(|_| Err(stopping()))
    }

    fn answer(&self, value: impl Serialize) -> Result<Frame, ApiProblem> {
        let value = serde_json::to_value(value).map_err(|error| ApiProblem::failed(&error))?;
        Ok(Frame::Answer { height: self.ledger.borrow().height().0, value })
    }

    async fn usage(&self, container: ContainerId) -> Result<Option<UsageView>, ApiProblem> {
        on_loop(&self.commands, move |host| {
            let used = host.load.containers.get(&container);
            let usage = used.map(|used| UsageView { cpu_m: used.cpu, memory_bytes: used.memory });
            if host.owns(&container) { Ok(usage) } else { Err(host.elsewhere(&container)) }
        })
        .await?
    }

    fn is_elsewhere(&self, container: &ContainerId) -> bool {
        self.ledger.borrow().container(container).is_some_and(|known| known.owner != self.net.site())
    }
}
