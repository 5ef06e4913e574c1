//! Sends a notice for each new ending that any site reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_api::request::Notice;
use godwit_daemon_core::snapshot::{Snapshot, Snapshots};
use godwit_daemon_core::states::StateTable;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Epoch, Time};
use tokio::sync::{broadcast, watch};

/// Announces endings until the site stops.
pub(super) async fn announce(
    mut snapshots: Snapshots,
    mut tables: watch::Receiver<Arc<StateTable>>,
    notices: broadcast::Sender<Notice>,
) {
    let mut announcer = Announcer::new(now());
    while let Ok(snapshot) = snapshots.latest().await {
        let (table, height) = (Arc::clone(&tables.borrow_and_update()), snapshot.state.height());
        for notice in announcer.news(&snapshot, &table) {
            drop(notices.send(notice));
        }
        drop(snapshot);
        // A report may arrive before the block that gives its site the container.
        let has_grown = |new: &Option<Arc<Snapshot>>| new.as_ref().is_some_and(|new| new.state.height() != height);
        let goes_on = tokio::select! {
            changed = tables.changed() => changed.is_ok(),
            grown = snapshots.0.wait_for(has_grown) => grown.is_ok(),
        };
        if !goes_on {
            return;
        }
    }
}

/// The last ending that was announced for each container. Reports repeat theirs.
pub(super) struct Announcer {
    began: Time,
    announced: BTreeMap<ContainerId, (Epoch, Option<Time>)>,
}

impl Announcer {
    pub const fn new(began: Time) -> Self {
        Self { began, announced: BTreeMap::new() }
    }

    pub fn news(&mut self, snapshot: &Snapshot, table: &StateTable) -> Vec<Notice> {
        self.announced.retain(|id, _| snapshot.state.container(id).is_some());
        let mut news = Vec::new();
        for (site, id, ending) in table.endings().filter(|(.., ending)| ending.at >= Some(self.began)) {
            if self.announced.get(id) < Some(&(ending.epoch, ending.at))
                && let Some(known) = snapshot.state.container(id)
                && (known.owner, known.epoch) == (*site, ending.epoch)
            {
                self.announced.insert(*id, (ending.epoch, ending.at));
                news.push(Notice::Ended {
                    container: *id,
                    name: known.register.name.to_string(),
                    site: snapshot.history.site(site),
                    ending: Box::new(snapshot.explain_ending(id, known, ending, table)),
                });
            }
        }
        news
    }
}
