//! Keeps Docker's list of running containers between two samples of their usage, for as long as nothing suggests a change.
//!
//! | change | notice |
//! | --- | --- |
//! | Godwit starts a container | the call itself |
//! | another program starts one | the modification time of containerd's directory of bundles |
//! | a container exits | its cgroup has no figures |
//! | dockerd exits | it closes an idle connection |
//!
//! Docker's stream of events is not used: an open stream delays dockerd's exit, and hides it meanwhile.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tokio::net::UnixStream;

use super::wait::BUNDLES;

/// The longest time between two lists. A dockerd that hangs gives no notice.
const TRUSTED: Duration = Duration::from_secs(10);

/// The time after a notice in which no list is kept, because Docker's list may lag behind.
const SETTLING: Duration = Duration::from_secs(3);

/// The running containers, by the engine's ids.
pub(super) type Running = HashMap<String, ContainerId>;

/// The last list, and the sources of the notices.
pub(super) struct Listing {
    socket: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The list, and when it was asked for.
    kept: Option<(Running, Instant)>,
    noticed: Option<Instant>,
    bundles: [Option<SystemTime>; 2],
    /// A connection to dockerd on which nothing is sent.
    idle: Option<UnixStream>,
}

impl Listing {
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, state: Mutex::default() }
    }

    /// Notes that the running containers may have changed.
    pub fn invalidate(&self) {
        let mut state = self.state.lock();
        (state.kept, state.noticed) = (None, Some(Instant::now()));
    }

    /// The last list, if it still holds.
    pub fn current(&self) -> Option<Running> {
        let bundles = BUNDLES.map(|directory| std::fs::metadata(directory).and_then(|it| it.modified()).ok());
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.bundles, bundles) != bundles {
            (state.kept, state.noticed) = (None, Some(Instant::now()));
        }
        state.idle.take_if(|idle| !idle.try_read(&mut [0]).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock));
        if state.idle.is_none() {
            state.kept = None;
        }
        state.kept.as_ref().filter(|(_, asked)| asked.elapsed() < TRUSTED).map(|(running, _)| running.clone())
    }

    /// Asks Docker for a new list, and keeps it unless a notice has come lately.
    pub async fn renew<E>(&self, list: impl Future<Output = Result<Running, E>>) -> Result<Running, E> {
        let is_connected = {
            let mut state = self.state.lock();
            state.kept = None;
            state.idle.is_some()
        };
        if !is_connected {
            let idle = UnixStream::connect(&self.socket).await.ok();
            self.state.lock().idle = idle;
        }
        let asked = Instant::now();
        let running = list.await?;
        let mut state = self.state.lock();
        if state.noticed.is_none_or(|at| at + SETTLING < asked) {
            state.kept = Some((running.clone(), asked));
        }
        Ok(running)
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    /// Renews the list, long after the last notice.
    async fn settle(listing: &Listing) {
        listing.current();
        listing.state.lock().noticed = None;
        listing.renew(async { Ok::<_, ()>(Running::new()) }).await.unwrap();
        assert!(listing.state.lock().kept.is_some());
    }

    #[tokio::test]
    async fn a_list_holds_until_a_start_the_engines_exit_or_its_age() {
        let dir = tempfile::tempdir().unwrap();
        let listing = Listing::new(dir.path().join("engine"));
        let engine = UnixListener::bind(&listing.socket).unwrap();
        settle(&listing).await;
        assert_eq!(listing.current(), Some(Running::new()));

        listing.state.lock().kept.as_mut().unwrap().1 -= TRUSTED;
        assert_eq!(listing.current(), None);

        let starting_meanwhile = async {
            listing.invalidate();
            Ok::<_, ()>(Running::new())
        };
        listing.renew(starting_meanwhile).await.unwrap();
        assert_eq!(listing.current(), None);

        settle(&listing).await;
        drop(engine.accept().await.unwrap());
        let idle = listing.state.lock().idle.take().unwrap();
        idle.readable().await.unwrap();
        listing.state.lock().idle = Some(idle);
        assert_eq!(listing.current(), None);
    }
}
