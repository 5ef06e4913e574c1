//! Shows the bytes, the rate and the time left of a move, from its container's owner.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use godwit_api::view::{OfferView, TransferView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::output::table::bytes;
use godwit_protocol::{Bytes, OfferId};
use indicatif::{HumanDuration, ProgressBar, ProgressStyle};

/// The interval at which the owner is asked.
const INTERVAL: Duration = Duration::from_millis(500);

/// The rate is that of this last stretch. A longer average would remember a cut, or the data that a retry has reused.
const WINDOW: Duration = Duration::from_secs(3);

/// Sets `is_owner_silent` while the owner gives no answer, as when this site may not ask it.
pub(super) async fn show_progress(
    api: &ApiClient,
    offer: OfferId,
    bar: &ProgressBar,
    is_owner_silent: &AtomicBool,
) -> ! {
    let (mut container, mut samples) = (None, Samples::default());
    while !bar.is_hidden() {
        tokio::time::sleep(INTERVAL).await;
        let Some(id) = &container else {
            let view = api.get::<OfferView>(&["v1", "offers", &offer.to_string()], &[]).await;
            container = view.ok().map(|view| view.container.to_string());
            continue;
        };
        let transfer = api.get::<Option<TransferView>>(&["v1", "containers", id, "transfer"], &[]).await;
        is_owner_silent.store(transfer.is_err(), Ordering::Relaxed);
        if transfer.is_err() {
            bar.set_prefix("no answer from its site");
            tokio::time::sleep(INTERVAL * 10).await;
        }
        if let Some(now) = transfer.ok().flatten().filter(|now| now.offer == offer) {
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {wide_bar} {bytes}/{total_bytes} {prefix}")
            {
                bar.set_style(style);
            }
            bar.set_prefix(samples.pace(Instant::now(), now.done_bytes, now.total_bytes));
            bar.set_length(now.total_bytes);
            bar.set_position(now.done_bytes);
        }
    }
    std::future::pending().await
}

/// The bytes that were done at each answer, oldest first.
#[derive(Default)]
struct Samples(VecDeque<(Instant, u64)>);

impl Samples {
    /// Adds an answer, and returns the rate and the time left in words.
    fn pace(&mut self, now: Instant, done: u64, total: u64) -> String {
        // The count begins anew with post-copy, and with another attempt.
        if self.0.back().is_some_and(|(_, before)| *before > done) {
            self.0.clear();
        }
        self.0.push_back((now, done));
        while self.0.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            self.0.pop_front();
        }
        let (took, sent) = (now - self.0[0].0, done - self.0[0].1);
        match sent.saturating_mul(1_000) / u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1) {
            _ if took < WINDOW / 2 => String::new(),
            // Keep-alives and empty rounds.
            0..1_000 => "waiting".to_owned(),
            rate => {
                let left = Duration::from_secs(total.saturating_sub(done).div_ceil(rate));
                format!("{}/s, {:#} left", bytes(Bytes(rate)), HumanDuration(left))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_forgets_reused_data_and_a_cut() {
        let (mut samples, began) = (Samples::default(), Instant::now());
        let done = [0, 20, 22, 24, 26, 26, 26, 26, 28, 30, 32, 1_u64];
        let pace = |(second, mib)| samples.pace(began + Duration::from_secs(second), mib << 20, 40 << 20);
        let shown: Vec<_> = (0..).zip(done).map(pace).collect();
        assert_eq!(
            [1, 4, 7, 10, 11].map(|second| shown[second].as_str()),
            ["", "2 MiB/s, 7s left", "waiting", "2 MiB/s, 4s left", ""]
        );
    }
}
