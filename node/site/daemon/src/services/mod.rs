//! Profiles, and the containers that sites start for requests with a deadline.
//!
//! ```text
//! API, ingress ─► assign: decides by gossip ══ Serve ══► hosting: decides by its own figures, starts, displaces
//!                    ▲─────────────── the site's exact figures, if it declines ───┘
//! ```
//!
//! Invariant: only a container's owner books requests to it, and a site starts one container at a time.

mod assign;
mod candidates;
pub mod handle;
mod hosting;
mod ingress;
mod profiles;

use std::sync::Arc;

use anyhow::Context;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::lifecycle::Lifecycle;
use godwit_daemon_core::loop_core::LoopHandle;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::Snapshots;
use parking_lot::Mutex;
use tokio::net::TcpListener;

/// Shared state for assigning service requests to sites, and for hosting service containers at this site.
pub(super) struct Services {
    context: Arc<SiteContext>,
    event_loop: LoopHandle,
    remote: Arc<Remote>,
    lifecycle: Lifecycle,
    snapshots: Snapshots,
    bookings: Mutex<hosting::Bookings>,
    /// Held while this site starts a container.
    starting: tokio::sync::Mutex<()>,
}

impl Services {
    /// Starts the HTTP ingress, if it has an address, and the removal of idle containers.
    pub async fn start(
        context: Arc<SiteContext>,
        event_loop: LoopHandle,
        remote: Arc<Remote>,
        lifecycle: Lifecycle,
        snapshots: Snapshots,
    ) -> anyhow::Result<Arc<Self>> {
        let (ingress, stopping, (bookings, starting)) =
            (context.config.ingress, context.stopping.clone(), Default::default());
        let this = Arc::new(Self { context, event_loop, remote, lifecycle, snapshots, bookings, starting });
        if let Some(address) = ingress {
            let listener = TcpListener::bind(address).await;
            let listener = listener.with_context(|| format!("listen on {address}, which `ingress_listen` names"))?;
            tokio::spawn(ingress::serve(Arc::clone(&this), listener, stopping));
        }
        Arc::clone(&this).remove_idle();
        Ok(this)
    }
}
