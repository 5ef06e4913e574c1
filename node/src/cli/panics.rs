//! Ends the daemon when any of its tasks or threads panics, so that its service manager restarts it.
//!
//! Without this, tokio would catch the panic, and the site would run on without that task's feature.
//!
//! Invariant: the process ends by SIGKILL before anything unwinds. That is the crash from which a site recovers at every step:
//! no destructor touches a container, no exit handler can hang, and no core file gets the site's keys.

use std::sync::{Arc, Weak};

use nix::sys::signal::{Signal, raise};

/// The thread that catches its own panics: the sender of a pre-copy turns one into the failure of that pre-copy.
const CATCHING_THREAD: &str = "precopy-send";

/// Makes panics fatal until it is dropped. Afterwards the async runtime shuts down, at which a thread that uses it may panic.
#[must_use]
pub(super) struct FatalPanics {
    _armed: Arc<()>,
}

impl FatalPanics {
    pub fn arm() -> Self {
        let (armed, print) = (Arc::new(()), std::panic::take_hook());
        let guard: Weak<()> = Arc::downgrade(&armed);
        std::panic::set_hook(Box::new(move |panic| {
            print(panic);
            if guard.strong_count() > 0 && std::thread::current().name() != Some(CATCHING_THREAD) {
                tracing::error!("godwit ends because of a bug, and its containers keep running: {panic}");
                let _ = raise(Signal::SIGKILL);
                // The first process of a PID namespace ignores its own SIGKILL.
                std::process::abort();
            }
        }));
        Self { _armed: armed }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;
    use std::{env, thread};

    use super::*;

    const PLACE: &str = "GODWIT_TEST_PANIC";

    fn panic_in(place: &str) {
        let _fatal = (place != "shutdown").then_some(FatalPanics::arm());
        let (runtime, bug): (_, fn()) = (tokio::runtime::Runtime::new().unwrap(), || panic!("a planted bug"));
        match place {
            "task" => drop(runtime.block_on(runtime.spawn(async move { bug() }))),
            "blocking task" => drop(runtime.block_on(runtime.spawn_blocking(bug))),
            name => drop(thread::Builder::new().name(name.to_owned()).spawn(bug).unwrap().join()),
        }
    }

    /// The test runs itself in a child process for each place.
    #[test]
    fn a_panic_ends_the_process_unless_it_is_expected() {
        if let Ok(place) = env::var(PLACE) {
            return panic_in(&place);
        }
        for (place, is_fatal) in
            [("task", true), ("blocking task", true), ("thread", true), (CATCHING_THREAD, false), ("shutdown", false)]
        {
            let mut child = Command::new(env::current_exe().unwrap());
            let ended = child.args(["a_panic_ends_the_process", "--nocapture"]).env(PLACE, place).output().unwrap();
            assert!(String::from_utf8_lossy(&ended.stderr).contains("a planted bug"), "{place}: {ended:?}");
            assert_eq!(ended.status.signal(), is_fatal.then_some(Signal::SIGKILL as i32), "{place}");
        }
    }
}
