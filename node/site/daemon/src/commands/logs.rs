//! The reader's and the owner's side of `godwit logs`.
//!
//! A follower reads from the container's owner until that says `Moved`, and then asks the new owner for the lines after its
//! [`Cursor`]. The log of a stateful container moves with it. A stateless container begins a new log at each site, so its old
//! one is read to the end first.

use std::sync::Arc;
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::cursor::{Cursor, Search, Skip};
use godwit_api::operation::{Operation, Target, unexpected};
use godwit_api::request::LOG_LINES_MAX;
use godwit_api::view::{LogItem, LogLine};
use godwit_containers::containers::pod::PodOps;
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_containers::{Answer, LogStream, Logs};
use godwit_daemon_core::activity::Activity;
use godwit_daemon_core::problem::engine;
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::remote::{Remote, Session};
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::container::Kind as ContainerKind;
use godwit_protocol::{ContainerId, Epoch, SiteId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Commands;
use super::lines::{Lines, pass_on};

/// The delay between attempts to continue a followed log.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a follower waits for an owner that is unreachable, for example while it restarts.
const OWNER_WAIT: Duration = Duration::from_secs(60);

impl Commands {
    /// Requests a container's log from its owner, and returns the lines. With `follow`, it continues across migrations.
    pub async fn logs(
        self: Arc<Self>,
        container: ContainerId,
        caller: Caller,
        tail: Option<u32>,
        follow: bool,
        is_timed: bool,
    ) -> Result<mpsc::Receiver<LogItem>, ApiProblem> {
        let mut reader =
            Reader { remote: Arc::clone(&self.remote), container, caller, tail, follow, is_timed, after: None };
        let (session, first) =
            self.remote.start(Target::Container(container), &reader.caller, reader.operation()).await?;
        if first != Frame::Started {
            return Err(unexpected());
        }
        let (lines, receiver) = mpsc::channel(LOG_LINES_MAX);
        tokio::spawn(async move {
            let read = tokio::select! {
                () = lines.closed() => return,
                read = reader.read(session, &lines) => read,
            };
            if let Err(problem) = read {
                drop(lines.send(LogItem::Cut(problem)).await);
            }
        });
        Ok(receiver)
    }

    fn output(&self, container: ContainerId, logs: Logs, is_timed: bool) -> Answer<'_, LogStream> {
        if is_timed {
            self.context.runtime.timed_logs(container, logs)
        } else {
            self.context.runtime.logs(container, logs)
        }
    }

    /// Streams the log of a container of this site, until the engine ends it.
    async fn local_log(
        &self,
        container: ContainerId,
        logs: Logs,
        is_timed: bool,
    ) -> Result<mpsc::Receiver<LogItem>, ApiProblem> {
        self.event_loop.core(move |core| core.check_owned(&container)).await??;
        let output = self.output(container, logs, is_timed).await.map_err(engine)?;
        let (lines, receiver) = mpsc::channel(LOG_LINES_MAX);
        tokio::spawn(pass_on(output, lines));
        Ok(receiver)
    }

    /// The owner's side of a log that is not followed.
    pub(super) async fn send_log(
        &self,
        container: ContainerId,
        tail: Option<u32>,
        is_timed: bool,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let mut lines = self.local_log(container, Logs { follow: false, tail }, is_timed).await?;
        drop(out.send(Frame::Started).await);
        while let Some(item) = lines.recv().await {
            match item {
                LogItem::Line(line) => drop(out.send(Frame::Line(line)).await),
                LogItem::Cut(problem) => return Ok(Frame::Problem(problem)),
            }
        }
        Ok(Frame::End)
    }

    /// The owner's side of a followed log.
    pub(super) async fn send_followed_log(
        &self,
        container: ContainerId,
        tail: Option<u32>,
        after: Option<(SiteId, Cursor)>,
        is_timed: bool,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        let me = self.context.me;
        let known = self.context.ledger.borrow().container(&container).filter(|known| known.owner == me).cloned();
        let Some(known) = known else { return Ok(Frame::Moved) };
        let (stay, is_stateful) =
            (Stay(container, known.epoch), known.register.profile.kind == ContainerKind::Stateful);
        let search = match after {
            Some((site, cursor)) => (is_stateful || site == me).then(|| Search::after(cursor)),
            None => tail.map(Search::tail),
        };
        drop(out.send(Frame::Started).await);
        let read = tokio::select! {
            read = self.send_lines(stay, search, is_timed, out) => read,
            () = self.await_ledger(|state| stay.has_moved(state)), if is_stateful => return Ok(Frame::Moved),
        };
        let (unfinished, failure) = match read {
            Ok(Some(unfinished)) => (unfinished, None),
            Ok(None) => return Ok(Frame::Again),
            Err(error) => (Vec::new(), Some(engine(error))),
        };
        let last = self.end_of_output(stay, failure).await;
        // Send the partial lines only if the follower will not get them whole from its next request.
        if last != Frame::Again && !(last == Frame::Moved && is_stateful) {
            for line in unfinished {
                drop(out.send(Frame::Line(line)).await);
            }
        }
        Ok(last)
    }

    /// Sends lines until the engine has no more. Returns the unfinished ones, or none if the log was rotated at the start.
    async fn send_lines(
        &self,
        stay @ Stay(container, _): Stay,
        search: Option<Search>,
        is_timed: bool,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Option<Vec<LogLine>>, godwit_containers::Error> {
        // The log of an arriving container is complete once it runs.
        while self.holds(|state| stay.is_offered(state))
            && self.context.runtime.state(container).await? == godwit_containers::State::Prepared
        {
            sleep(PAUSE).await;
        }
        let mut start = Cursor::default();
        if let Some(mut search) = search {
            let mut lines = Lines::new(self.output(container, Logs { follow: false, tail: None }, is_timed).await?);
            while let Some(line) = lines.next().await? {
                search.see(&line.without_time(is_timed));
            }
            start = search.finish();
        }
        drop(out.send(Frame::Position(start.clone())).await);
        let mut skip = Skip::new(start);
        let mut lines = Lines::new(self.output(container, Logs { follow: true, tail: None }, is_timed).await?);
        while let Some(line) = lines.next().await? {
            match skip.passes(&line.without_time(is_timed)) {
                Some(true) => drop(out.send(Frame::Line(line)).await),
                Some(false) => {}
                None => return Ok(None),
            }
        }
        Ok(Some(lines.unfinished()))
    }

    /// Finds out why the engine has ended a followed log: the container has moved, runs again, or has exited.
    async fn end_of_output(&self, stay @ Stay(container, _): Stay, failure: Option<ApiProblem>) -> Frame {
        self.await_ledger(|state| !stay.is_offered(state)).await;
        loop {
            if self.holds(|state| stay.has_moved(state)) {
                return Frame::Moved;
            }
            if self.holds(|state| state.container(&container).is_none()) {
                return Frame::End;
            }
            // The next revision continues the log.
            if self.event_loop.core(move |core| core.owns(&container) && core.has(&container, Activity::Update)).await
                == Ok(true)
            {
                sleep(PAUSE).await;
                if matches!(self.context.runtime.state(container).await, Ok(godwit_containers::State::Running)) {
                    return Frame::Again;
                }
                continue;
            }
            // A stateless container starts again after an aborted handoff.
            if self.event_loop.core(move |core| core.has(&container, Activity::Frozen)).await != Ok(true) {
                break;
            }
            sleep(PAUSE).await;
        }
        if let Some(problem) = failure {
            return Frame::Problem(problem);
        }
        match self.context.runtime.state(container).await {
            Ok(godwit_containers::State::Running) => Frame::Again,
            Ok(_) => Frame::End,
            Err(error) => Frame::Problem(engine(error)),
        }
    }

    fn holds(&self, condition: impl FnOnce(&State) -> bool) -> bool {
        condition(&self.context.ledger.borrow())
    }

    async fn await_ledger(&self, condition: impl FnMut(&State) -> bool) {
        // An error means that the site is stopping.
        drop(self.context.ledger.clone().wait_for(condition).await);
    }
}

/// A container's stay at this site, by its epoch.
#[derive(Clone, Copy)]
struct Stay(ContainerId, Epoch);

impl Stay {
    fn has_moved(self, state: &State) -> bool {
        state.container(&self.0).is_some_and(|known| known.epoch != self.1)
    }

    fn is_offered(self, state: &State) -> bool {
        state.container(&self.0).is_some_and(|known| known.epoch == self.1 && known.open.is_some())
    }
}

/// Reads a container's log from each of its successive owners.
struct Reader {
    remote: Arc<Remote>,
    container: ContainerId,
    caller: Caller,
    tail: Option<u32>,
    follow: bool,
    is_timed: bool,
    after: Option<(SiteId, Cursor)>,
}

impl Reader {
    fn operation(&self) -> Operation {
        let (follow, tail, after) = (self.follow, self.tail, self.after.clone());
        match (self.is_timed, follow) {
            (true, _) => Operation::TimedLogs { follow, tail, after },
            (false, true) => Operation::Follow { tail, after },
            (false, false) => Operation::Logs { tail },
        }
    }

    async fn read(&mut self, mut session: Session, lines: &mpsc::Sender<LogItem>) -> Result<(), ApiProblem> {
        loop {
            match session.next().await {
                Ok(Frame::Position(cursor)) => self.after = Some((session.site, cursor)),
                Ok(Frame::Line(line)) => {
                    if let Some((_, cursor)) = &mut self.after {
                        cursor.advance(&line.without_time(self.is_timed));
                    }
                    drop(lines.send(LogItem::Line(line)).await);
                }
                Ok(Frame::End) => return Ok(()),
                Ok(Frame::Moved | Frame::Again) | Err(ApiProblem { kind: Kind::Unavailable, .. }) if self.follow => {
                    let Some(next) = self.resume().await? else { return Ok(()) };
                    session = next;
                }
                Ok(_) => return Err(unexpected()),
                Err(problem) => return Err(problem),
            }
        }
    }

    /// Requests the rest of the log from the current owner; `None` if the container was removed.
    async fn resume(&self) -> Result<Option<Session>, ApiProblem> {
        let until = Instant::now() + scaled(OWNER_WAIT);
        loop {
            sleep(PAUSE).await;
            match self.remote.start(Target::Container(self.container), &self.caller, self.operation()).await {
                Ok((session, Frame::Started)) => return Ok(Some(session)),
                Ok(_) => return Err(unexpected()),
                Err(problem) if problem.kind == Kind::NotFound => return Ok(None),
                Err(problem) if problem.kind == Kind::Unavailable && Instant::now() < until => {}
                Err(problem) => return Err(problem),
            }
        }
    }
}
