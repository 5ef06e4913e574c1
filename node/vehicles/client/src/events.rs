//! The changes of the client's status as events, and the UNIX socket that streams them as JSON lines.
//!
//! A reader first gets the events that lead to the present status. One that falls behind skips to the latest status, and holds
//! nothing up.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::sync::watch;

use crate::status::{self, Container, Status};

/// A change that a program in the vehicle may want to act on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The kind of change.
    pub event: Kind,
    /// The name of the container that it concerns. That of a vehicle's own member is its fleet's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<String>,
    /// The serving site, or the container's present site.
    pub site: String,
    /// The next site of a container that is about to move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The kinds of [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// A site serves the client.
    Attached,
    /// That site no longer does.
    Detached,
    /// A container is new, has woken, or was started.
    Running,
    /// A move is coming. It may still be called off.
    Moving,
    /// A container has another site.
    Moved,
    /// A container sleeps.
    Asleep,
    /// A container has exited.
    Stopped,
    /// A container no longer names the client.
    Removed,
}

fn state_of(container: &Container) -> Kind {
    match (container.stopped, container.asleep) {
        (true, _) => Kind::Stopped,
        (_, true) => Kind::Asleep,
        _ => Kind::Running,
    }
}

/// The events that lead from one status to another.
#[must_use]
pub fn between(before: Option<&Status>, now: &Status) -> Vec<Event> {
    let (served, had) = before.map_or((None, &[][..]), |its| (its.serving.as_ref(), &its.containers[..]));
    let own = |event, site: &String| Event { event, container: None, site: site.clone(), to: None };
    let about = |event, its: &Container| Event {
        container: Some(its.fleet.as_ref().unwrap_or(&its.name).clone()),
        ..own(event, &its.site)
    };
    let mut events = Vec::from_iter(match &now.serving {
        Some(site) => (served != Some(site)).then(|| own(Kind::Attached, site)),
        None => served.map(|site| own(Kind::Detached, site)),
    });
    let gone = had.iter().filter(|old| now.containers.iter().all(|new| new.name != old.name));
    events.extend(gone.map(|old| about(Kind::Removed, old)));
    for new in &now.containers {
        let old = had.iter().find(|old| (&old.name, old.address) == (&new.name, new.address));
        events.extend(old.filter(|old| old.site != new.site).map(|_| about(Kind::Moved, new)));
        events.extend((old.map(state_of) != Some(state_of(new))).then(|| about(state_of(new), new)));
        if new.moving_to.is_some() && old.is_none_or(|old| old.moving_to != new.moving_to) {
            events.push(Event { to: new.moving_to.clone(), ..about(Kind::Moving, new) });
        }
    }
    events
}

/// The socket of the events, which lies beside that of the status: `client.events` for `client.sock`.
#[must_use]
pub fn socket_beside(status: &Path) -> PathBuf {
    status.with_extension("events")
}

/// Streams the events at a socket, in place of one that a former run has left.
///
/// # Errors
/// If another client serves it, or it cannot be created.
pub fn serve(path: &Path, status: watch::Receiver<Status>) -> io::Result<()> {
    let listener = status::listen(path)?;
    tokio::spawn(async move {
        while let Ok((reader, _)) = listener.accept().await {
            tokio::spawn(stream(reader, status.clone()));
        }
    });
    Ok(())
}

async fn stream(mut reader: UnixStream, mut status: watch::Receiver<Status>) -> io::Result<()> {
    let mut told = None;
    // The status changes with each tick, so a reader that has gone is noticed without an event.
    while !reader.ready(Interest::WRITABLE).await?.is_write_closed() {
        let now = status.borrow_and_update().clone();
        for event in between(told.as_ref(), &now) {
            reader.write_all((serde_json::to_string(&event)? + "\n").as_bytes()).await?;
        }
        told = Some(now);
        status.changed().await.map_err(io::Error::other)?;
    }
    Ok(())
}
