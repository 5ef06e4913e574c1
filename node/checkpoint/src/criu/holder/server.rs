//! The holder process: a state machine around one dump, served on a Unix socket.

use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_deadline::scaled;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, UnixAddr, accept4, bind, connect, getsockopt, listen, socket, sockopt,
};
use nix::unistd::geteuid;

use super::super::{Criu, Dump, Dumper, Error, Held, Ready};
use super::wire::{Call, Operation, Phase, Reply};
use crate::criu::socket::{hear, readable, say};

/// Nothing is held: a holder that nobody talks to for so long is not needed any more.
const LINGER: Duration = Duration::from_secs(600);

/// Whatever its user says, one question takes no longer.
const WITHIN_MAX: Duration = Duration::from_secs(3600);

/// A holder has one user; another one waits until that one has hung up.
const BACKLOG: i32 = 4;

enum State {
    /// With a CRIU that waits for its request, once it was prepared.
    Idle(Option<Dumper>),
    /// With a dump that has only to be gone through with.
    Ready(Ready),
    Held(Box<Held>),
    Committed,
    Aborted,
}

/// Listens at `socket`, serves one user after another, and returns when it is told to quit, or when nothing is held and
/// nobody has come for 10 minutes. Its process does nothing else; call [`harden`](crate::pages::guard::harden) first in it.
///
/// # Errors
/// That the socket cannot be made, or that another holder listens there already.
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
    // What a dead holder has left.
    let _ = std::fs::remove_file(path);
    let listener = new()?;
    bind(listener.as_raw_fd(), &address)?;
    listen(&listener, Backlog::new(BACKLOG)?)?;
    Ok(listener)
}

/// The next user who may command: our own, or root. `None` when nobody comes and nothing is held.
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
        let Ok(client) = accept4(listener.as_raw_fd(), SockFlag::SOCK_CLOEXEC) else { continue };
        // SAFETY: accept4 has just made this descriptor, and nobody else knows it.
        let client = unsafe { OwnedFd::from_raw_fd(client) };
        match getsockopt(&client, sockopt::PeerCredentials) {
            Ok(peer) if peer.uid() == 0 || peer.uid() == geteuid().as_raw() => return Some(client),
            _ => tracing::warn!("the holder refused a connection from another user"),
        }
    }
}

/// Serves one user until it hangs up; false when it is time to end.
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
        (Operation::Hold(()), _) => Err(refused("hold: no dump is ready")),
        (Operation::Commit(()), _) => Err(refused("commit: nothing is held")),
        (Operation::Abort(()), _) => Err(refused("abort: no live tasks are held")),
        (Operation::Quit(()), State::Held(_)) => Err(refused("quit: a dump is held")),
    }
}

/// Whatever error there is, the tasks run afterwards.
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
