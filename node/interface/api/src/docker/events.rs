//! Docker's stream of events, which follows from the differences between two lists of the containers.

use std::collections::BTreeMap;

use axum::response::Response;
use futures::{StreamExt, stream};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::catalog::{Entry, FRESH, Holder};
use super::filters::{self, Filters};
use super::{Parameters, json_lines, until};
use crate::error::ApiProblem;

/// A site keeps no earlier events, so `since` has no effect.
pub(super) async fn respond(holder: Holder, query: &Parameters) -> Result<Response, ApiProblem> {
    let (filters, end) = (Filters::read(query, &filters::OF_EVENTS)?, query.time("until")?);
    let first = holder.before_events().await?;
    let changes = stream::unfold((holder, first), |(holder, before)| async move {
        tokio::time::sleep(FRESH * 2).await;
        // The stream ends with an error, and its client lists the containers again.
        let (after, _) = holder.known().await.ok()?;
        Some((stream::iter(between(&before, &after)), (holder, after)))
    });
    let events = changes.flatten().filter_map(move |(entry, action)| {
        std::future::ready(filters.admit_event(&entry, &action).then(|| event(&entry, &action)))
    });
    Ok(json_lines(events.take_until(until(end))))
}

/// The actions that lead from one list to the next.
pub(super) fn between(before: &[Entry], after: &[Entry]) -> Vec<(Entry, String)> {
    let mut earlier = BTreeMap::from_iter(before.iter().map(|entry| (entry.view.container, entry)));
    let mut events = Vec::new();
    for new in after {
        let old = earlier.remove(&new.view.container);
        let has_restarted = old.is_some_and(|old| {
            // A move begins the count of restarts anew.
            new.view.restarts > old.view.restarts && new.view.epoch == old.view.epoch || has_other_routes(old, new)
        });
        let (ran, runs) = (old.is_some_and(Entry::is_running), new.is_running());
        let health = new.health().filter(|health| *health != "starting" && old.and_then(Entry::health) != Some(health));
        let actions = [
            old.is_none().then(|| "create".to_owned()),
            (ran && (!runs || has_restarted)).then(|| "die".to_owned()),
            (runs && (!ran || has_restarted)).then(|| "start".to_owned()),
            health.map(|health| format!("health_status: {health}")),
        ];
        events.extend(actions.into_iter().flatten().map(|action| (new.clone(), action)));
    }
    for gone in earlier.into_values() {
        let actions = gone.is_running().then_some("die").into_iter().chain(["destroy"]);
        events.extend(actions.map(|action| (gone.clone(), action.to_owned())));
    }
    events
}

/// Whether a revision has changed what a proxy or a collector of logs has read. Docker would have replaced the container.
fn has_other_routes(old: &Entry, new: &Entry) -> bool {
    let (before, after) = (&old.details, &new.details);
    (&before.labels, &before.networks, &before.exposed) != (&after.labels, &after.networks, &after.exposed)
        || old.view.address != new.view.address
}

fn event(entry: &Entry, action: &str) -> Value {
    let (Entry { view, name, status, .. }, mut attributes, now) = (entry, entry.labels(), Timestamp::now());
    attributes.extend([("name".to_owned(), name.clone()), ("image".to_owned(), view.image.clone())]);
    attributes.extend((action == "die").then(|| ("exitCode".to_owned(), status.exit_code.unwrap_or(0).to_string())));
    json!({
        "Type": "container",
        "Action": action,
        "Actor": { "ID": view.container, "Attributes": attributes },
        "scope": "local",
        "time": now.as_second(),
        "timeNano": i64::try_from(now.as_nanosecond()).unwrap_or_default(),
        "status": action,
        "id": view.container,
        "from": view.image,
    })
}
