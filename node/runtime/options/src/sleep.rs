//! The option by which an idle container sleeps, and the options that rule sleep out.

use godwit_protocol::Millis;
use godwit_protocol::attributes::Tag;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::RunOptions;

/// The milliseconds without a packet for a container after which it sleeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct SleepAfter(pub u64);

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by nobody: it only decides when that container sleeps.
impl Tag for SleepAfter {
    const TAG: u16 = 98;
    const CRITICAL: bool = false;
}

impl SleepAfter {
    /// A site looks at its containers' traffic once a second.
    pub const LEAST: Self = Self(1_000);
    /// The time for a client's own member, unless its fleet has another: longer than a tunnel or a restart of the client takes.
    pub const OF_CLIENTS: Self = Self(60_000);
    /// The time of a container that sleeps only on command.
    pub const NEVER: Self = Self(0);

    /// The time, unless it never sleeps by itself.
    pub fn span(self) -> Option<Millis> {
        (self != Self::NEVER).then_some(Millis(self.0))
    }
}

impl RunOptions {
    /// The reason why a container with these options cannot sleep, to follow "because".
    pub fn sleep_obstacle(&self, is_stateless: bool) -> Option<String> {
        if self.pod.is_some() {
            Some("it belongs to a Pod".to_owned())
        } else if is_stateless {
            Some("it is stateless, and so is never checkpointed".to_owned())
        } else {
            self.pinned_because().map(|reason| reason.to_string())
        }
    }
}
