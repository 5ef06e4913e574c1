//! The helpers for gossip and direct messages that sites and observers share.

use std::fs;
use std::path::Path;

use ed25519_dalek::SigningKey;
use godwit_config::storage::layout::BEGUN;
use godwit_net::{Endpoint, PublishError};
use godwit_options::error::chain;
use godwit_os::file::WriteOptions;
use godwit_protocol::attributes::Tag;
use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::version::{Announcement, NEWEST_RULES, Software};
use godwit_protocol::{Malformed, Millis, Signed, SiteId, Time};
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

/// The gossip sequence numbers reserved for each run of the daemon: enough for months at the default interval.
const GOSSIP_MAX: u64 = 1 << 20;

/// Every site gossips at least every ten seconds, so a site that has run for this long has heard all that are up.
pub const SETTLED: Millis = Millis(15_000);

/// The attribute by which a validator announces that it does not vote: its ledger was rebuilt, or it takes part in a recovery.
#[derive(Serialize, Deserialize)]
pub struct Abstains;

// Asserted by any validator, about itself.
// Checked by nobody: a lie only changes the margin that other sites show.
impl Tag for Abstains {
    const TAG: u16 = 233;
    const CRITICAL: bool = false;
}

/// This release, as sites announce it.
pub fn software() -> Software {
    Software { version: Text::clipped(env!("CARGO_PKG_VERSION")), newest_rules: NEWEST_RULES }
}

/// Returns this run's first gossip sequence number. It exceeds those of all earlier runs, even if the clock was set
/// back, because peers refuse lower ones.
pub fn first_sequence(data: &Path, now: Time) -> u64 {
    let path = data.join(BEGUN);
    let before: Option<u64> = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    let begun = before.map_or(now.0, |before| now.0.max(before.saturating_add(1)));
    if let Err(error) = godwit_os::file::write(&path, format!("{begun}\n"), WriteOptions::DURABLE) {
        warn!(
            error = chain(&error),
            "cannot save the gossip sequence: a clock set back may make peers ignore this site"
        );
    }
    begun.saturating_mul(GOSSIP_MAX)
}

/// Signs an announcement and gossips it in the background.
pub fn announce(net: &Endpoint, key: &SigningKey, announcement: Announcement) -> Result<(), Malformed> {
    let announcement = Signed::sign(&net.mesh(), key, announcement)?;
    publish(net, move |net| async move { net.publish_announcement(&announcement).await });
    Ok(())
}

/// Gossips in the background, without retries.
pub fn publish<F>(net: &Endpoint, publish: impl FnOnce(Endpoint) -> F)
where
    F: Future<Output = Result<(), PublishError>> + Send + 'static,
{
    let published = publish(net.clone());
    tokio::spawn(async move {
        if let Err(error) = published.await {
            debug!(%error, "cannot gossip");
        }
    });
}

/// Sends a direct message in the background, without retries. The caller repeats a message that must arrive.
pub fn send_direct(net: &Endpoint, to: SiteId, message: DirectMessage) {
    let net = net.clone();
    tokio::spawn(async move {
        if let Err(error) = net.send_word(to, &message).await {
            debug!(to = %to.short(), %error, "cannot send a direct message");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_begins_above_all_that_was_said_before_also_by_a_clock_that_was_ahead() {
        let data = tempfile::tempdir().unwrap();
        let begins = |now| first_sequence(data.path(), Time(now));
        let ahead = begins(9_000_000);
        let said = ahead + GOSSIP_MAX - 1;
        let right = begins(1_000);
        assert!(right > said && begins(1_000) > right);
        assert_eq!(begins(9_500_000), 9_500_000 * GOSSIP_MAX, "the clock has caught up");
    }
}
