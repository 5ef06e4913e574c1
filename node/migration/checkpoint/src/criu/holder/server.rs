//! The holder process: a state machine around one dump, served on a Unix socket.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, accept4, bind, connect, getsockopt, listen, socket, sockopt,
};
use nix::unistd::geteuid;

use super::super::{Criu, Dump, Dumper, Error, Held, Ready};
use super::wire::{Call, Operation, Phase, Reply};
use crate::criu::socket::{hear, readable, say};

/// A holder that holds no dump exits after this long without a client.
const LINGER: Duration = Duration::from_secs(600);

/// Upper bound on the timeout that a client may set for one request.
const WITHIN_MAX: Duration = Duration::from_secs(3600);

/// The listen backlog. The holder serves one client at a time, and the others wait until it disconnects.
const BACKLOG: i32 = 4;

enum State {
    /// No dump has begun. After `Prepare`, this has the CRIU process that waits for its request.
    Idle(Option<Dumper>),
    /// The dump is paused before the freeze.
    Ready(Ready),
    Held(Box<Held>),
    Committed,
    Aborted,
}

/// The holder's main loop: listens at `socket`, and serves one client at a time. Returns on a request to quit, or after 10
/// minutes with no client and no held dump. Run it in a dedicated process, after [`harden`](crate::pages::guard::harden).
///
/// # Errors
/// If the socket cannot be created, or another holder already listens on it.
pub fn run(socket: &Path) -> Result<(), Error> {
    let listener = listen_at(socket).map_err(|source| Error::Listen { socket: socket.into(), source })?;
    let mut state = State::Idle(None);
    while let Some(client) = next_client(&listener, &state) {
        if !serve(&client, &mut state) {
            break;
        }
    }
    let _ = std::fs::remove_file(socket);
    Ok(())
}

fn listen_at(path: &Path) -> io::Result<OwnedFd> {
    let address = UnixAddr::new(path)?;
    let new = || socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None);
    if connect(new()?.as_raw_fd(), &address).is_ok() {
        return Err(io::ErrorKind::AddrInUse.into());
    }
    // Remove the stale socket of a dead holder.
    let _ = std::fs::remove_file(path);
    let listener = new()?;
    bind(listener.as_raw_fd(), &address)?;
    listen(&listener, Backlog::new(BACKLOG)?)?;
    Ok(listener)
}

/// Accepts the next client that runs as root or as our user. `None` if no dump is held and no client connects within `LINGER`.
fn next_client(listener: &OwnedFd, state: &State) -> Option<OwnedFd> {
    loop {
        let limit = if let State::Held(_) = state { None } else { Some(Instant::now() + scaled(LINGER)) };
        match readable(listener, limit) {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => {
                tracing::error!(%error, "the holder cannot poll its socket");
                std::thread::sleep(Duration::from_secs(1));
                continue;
            }
        }
        let Ok(client) = accept4(listener, SockFlag::SOCK_CLOEXEC) else { continue };
        match getsockopt(&client, sockopt::PeerCredentials) {
            Ok(peer) if peer.uid() == 0 || peer.uid() == geteuid().as_raw() => return Some(client),
            _ => tracing::warn!("the holder refused a connection from another user"),
        }
    }
}

/// Serves one client until it disconnects. Returns false if the holder should exit.
fn serve(client: &OwnedFd, state: &mut State) -> bool {
    loop {
        let call = match hear::<Call>(client.as_fd(), None) {
            Ok(Some(call)) => call,
            Ok(None) => return true,
            Err(error) => {
                tracing::warn!(%error, "the holder received an invalid request");
                return true;
            }
        };
        let quits = matches!(call.operation, Some(Operation::Quit(()))) && !matches!(state, State::Held(_));
        let deadline = Instant::now() + Duration::from_millis(call.within_ms).min(scaled(WITHIN_MAX));
        let answer = match call.operation {
            Some(operation) => answer(operation, state, deadline).map_err(|error| chain(&error)),
            None => Err("the holder does not support this request".into()),
        };
        if say(client.as_fd(), &reply(state, answer.err())).is_err() {
            return true;
        }
        if quits {
            return false;
        }
    }
}

fn answer(operation: Operation, state: &mut State, deadline: Instant) -> Result<(), Error> {
    match (operation, &mut *state) {
        (Operation::Status(()), _)
        | (Operation::Commit(()), State::Committed)
        | (Operation::Abort(()), State::Aborted)
        | (Operation::Quit(()), State::Idle(_) | State::Ready(_) | State::Committed | State::Aborted) => Ok(()),
        (Operation::Prepare(program), State::Idle(dumper)) => {
            *dumper = Some(Criu::from(program).dumper()?);
            Ok(())
        }
        (Operation::Ready(call), State::Idle(dumper)) => {
            let dumper = dumper.take().ok_or_else(|| refused("dump: CRIU was not prepared"))?;
            *state = State::Ready(dumper.ready(Dump::from(call), deadline)?);
            Ok(())
        }
        (Operation::Freeze(()), State::Ready(ready)) => ready.freeze(deadline),
        (Operation::Hold(()), State::Ready(_)) => {
            let State::Ready(ready) = std::mem::replace(state, State::Idle(None)) else { return Ok(()) };
            let mut held = ready.hold(deadline)?;
            held.pin();
            *state = State::Held(Box::new(held));
            Ok(())
        }
        (Operation::Commit(()), State::Held(held)) => {
            held.kill(deadline)?;
            *state = State::Committed;
            Ok(())
        }
        (Operation::Abort(()), State::Held(held)) if !held.killed() => abort(state, deadline),
        (Operation::Prepare(_) | Operation::Ready(_), _) => Err(refused("dump: this holder has already been used")),
        (Operation::Freeze(()) | Operation::Hold(()), _) => Err(refused("hold: no dump is ready")),
        (Operation::Commit(()), _) => Err(refused("commit: nothing is held")),
        (Operation::Abort(()), _) => Err(refused("abort: no live tasks are held")),
        (Operation::Quit(()), State::Held(_)) => Err(refused("quit: a dump is held")),
    }
}

/// Aborts the held dump. The tasks resume even if this returns an error.
fn abort(state: &mut State, deadline: Instant) -> Result<(), Error> {
    match std::mem::replace(state, State::Aborted) {
        State::Held(held) => held.abort(deadline),
        _ => Ok(()),
    }
}

fn reply(state: &State, failure: Option<String>) -> Reply {
    let mut reply = Reply { failure: failure.unwrap_or_default(), ..Reply::default() };
    let phase = match state {
        State::Idle(_) | State::Ready(_) => Phase::Idle,
        State::Held(held) => {
            reply.pids = held.tree().pids().collect();
            reply.criu_lives = held.criu_lives();
            if held.killed() { Phase::Killed } else { Phase::Held }
        }
        State::Committed => Phase::Committed,
        State::Aborted => Phase::Aborted,
    };
    reply.set_phase(phase);
    reply
}

fn refused(reason: &str) -> Error {
    Error::Holder { reason: reason.into() }
}

/// An error with its causes, in one line.
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        text = format!("{text}: {cause}");
        next = cause.source();
    }
    text
}
