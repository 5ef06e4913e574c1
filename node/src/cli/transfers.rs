//! Shows the bytes, the rate and the time left of running moves, as their containers' owners report them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_api::view::{OfferState, OfferView, TransferView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::ApiError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, cores};
use godwit_protocol::{Bytes, ContainerId, MilliCpu, OfferId};
use indicatif::{HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::{sleep, timeout};

use super::draining::{POLL, site_id};

/// The interval at which the owner of a single move is asked.
const INTERVAL: Duration = Duration::from_millis(500);

/// Without a terminal, the time until a move's first line, and between its lines.
const LINES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));

/// The time between two requests from which an owner can measure a rate.
const RATE_SPAN: Duration = Duration::from_millis(1_100);

/// The longest wait of [`snapshot`] for an answer. A move that hangs often has a silent owner.
const OWNER_WAIT: Duration = Duration::from_secs(2);

/// Whether an offer has a winner, and has not ended.
pub const fn is_under_way(state: OfferState) -> bool {
    matches!(state, OfferState::Awarded | OfferState::Ready | OfferState::Received)
}

async fn read(api: &ApiClient, container: ContainerId, offer: OfferId) -> Result<Option<TransferView>, ApiError> {
    let now: Option<TransferView> = api.get(&["v1", "containers", &container.to_string(), "transfer"], &[]).await?;
    Ok(now.filter(|now| now.offer == offer))
}

/// A move's progress with its rate; none if it has ended or its owner does not answer.
pub async fn snapshot(api: &ApiClient, container: ContainerId, offer: OfferId) -> Option<TransferView> {
    let ask = async || timeout(OWNER_WAIT, read(api, container, offer)).await.ok()?.ok()?;
    let first = ask().await?;
    if first.bytes_per_s.is_some() {
        return Some(first);
    }
    sleep(RATE_SPAN).await;
    ask().await.or(Some(first))
}

/// A move's progress in a line, and in another if its container is slowed down.
pub fn text(name: &str, now: &TransferView) -> String {
    let throttle = now.throttled_cpu_m.map(|limit| throttle_note(name, limit) + "\n");
    format!("{}\n{}", sent(now), throttle.unwrap_or_default())
}

fn sent(now: &TransferView) -> String {
    let pace = match (now.bytes_per_s, now.left_ms) {
        (Some(rate), Some(left)) => {
            format!(", {}/s, {:#} left", bytes(Bytes(rate)), HumanDuration(Duration::from_secs(left.0.div_ceil(1_000))))
        }
        (Some(_), None) => ", waiting".to_owned(),
        (None, _) => String::new(),
    };
    format!("sent {} of {}{pace}", bytes(Bytes(now.done_bytes)), bytes(Bytes(now.total_bytes)))
}

fn throttle_note(name: &str, limit: MilliCpu) -> String {
    let cause = "it writes memory faster than the link carries it";
    format!("{name} is slowed down to {} cores until its freeze: {cause}", cores(limit))
}

/// One move's progress on standard error: a bar on a terminal, and otherwise a line now and then.
struct Meter {
    out: Out,
    bar: ProgressBar,
    name: String,
    next_line: Instant,
    throttle: Option<MilliCpu>,
}

impl Meter {
    fn new(out: Out, bar: ProgressBar, name: String) -> Self {
        Self { out, bar, name, next_line: Instant::now() + LINES.0, throttle: None }
    }

    fn show(&mut self, now: &TransferView) {
        if let Some(limit) = now.throttled_cpu_m
            && self.throttle.replace(limit) != Some(limit)
        {
            self.out.remark(&throttle_note(&self.name, limit));
        }
        if !self.bar.is_hidden() {
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {wide_bar} {prefix}") {
                self.bar.set_style(style);
            }
            self.bar.set_prefix(sent(now));
            self.bar.set_length(now.total_bytes);
            self.bar.set_position(now.done_bytes);
        } else if Instant::now() >= self.next_line {
            self.next_line = Instant::now() + LINES.1;
            self.out.remark(&format!("{}: {}", self.name, sent(now)));
        }
    }
}

/// Shows one move. Sets `is_owner_silent` while the owner gives no answer, as when this site may not ask it.
pub async fn show_move(
    api: &ApiClient,
    offer: OfferId,
    bar: &ProgressBar,
    is_owner_silent: &AtomicBool,
    out: Out,
) -> ! {
    if out.json {
        std::future::pending::<()>().await;
    }
    let mut known = None;
    loop {
        sleep(INTERVAL).await;
        if known.is_none() {
            let view = api.get::<OfferView>(&["v1", "offers", &offer.to_string()], &[]).await;
            known = view.ok().map(|view| (view.container, Meter::new(out, bar.clone(), printable_name(&view))));
        }
        let Some((container, meter)) = &mut known else { continue };
        let transfer = read(api, *container, offer).await;
        is_owner_silent.store(transfer.is_err(), Ordering::Relaxed);
        match transfer {
            Ok(now) => now.iter().for_each(|now| meter.show(now)),
            Err(_) => {
                bar.set_prefix("no answer from its site");
                sleep(INTERVAL * 10).await;
            }
        }
    }
}

/// Shows the moves from a site, which is this one by default, until `work` ends.
pub async fn show_moves_from<T>(api: &ApiClient, site: Option<&str>, out: Out, work: impl Future<Output = T>) -> T {
    if out.json {
        return work.await;
    }
    let show = async {
        let (mut source, mut meters) = (None, BTreeMap::new());
        loop {
            sleep(POLL).await;
            if source.is_none() {
                source = site_id(api, site).await.ok().flatten();
            }
            let Ok(mut offers) = api.get::<Vec<OfferView>>(&["v1", "offers"], &[]).await else { continue };
            offers.retain(|offer| Some(offer.source) == source && is_under_way(offer.state));
            meters.retain(|id, _| offers.iter().any(|offer| offer.offer == *id));
            let transfers = join_all(offers.iter().map(|offer| read(api, offer.container, offer.offer))).await;
            for (offer, transfer) in offers.iter().zip(transfers) {
                let (name, Ok(Some(now))) = (printable_name(offer), transfer) else { continue };
                let meter = || Meter::new(out, out.progress(&name).with_finish(ProgressFinish::AndClear), name);
                meters.entry(offer.offer).or_insert_with(meter).show(&now);
            }
        }
    };
    tokio::select! { result = work => result, never = Box::pin(show) => never }
}

/// Removes control characters: the name comes from another site.
fn printable_name(offer: &OfferView) -> String {
    offer.container_name.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Millis;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_move_shows_what_its_owner_knows() {
        let released =
            json!({ "offer": OfferId([1; 32]), "is_postcopy": false, "done_bytes": 26 << 20, "total_bytes": 40 << 20 });
        let bare: TransferView = serde_json::from_value(released).unwrap();
        assert_eq!(text("db", &bare), "sent 26 MiB of 40 MiB\n");
        assert_eq!(text("db", &TransferView { bytes_per_s: Some(0), ..bare }), "sent 26 MiB of 40 MiB, waiting\n");
        let (bytes_per_s, left_ms, throttled_cpu_m) = (Some(2 << 20), Some(Millis(7_000)), Some(MilliCpu(125)));
        let slowed = text("db", &TransferView { bytes_per_s, left_ms, throttled_cpu_m, ..bare });
        assert!(
            slowed.starts_with("sent 26 MiB of 40 MiB, 2 MiB/s, 7s left\ndb is slowed down to 0.125 cores"),
            "{slowed}"
        );
    }
}
