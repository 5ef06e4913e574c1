//! Finds who has made each revision, and when the first was deployed. Only their blocks have that.

use std::time::Duration;

use futures::StreamExt;
use godwit_api::view::{ActorView, ContainerView, FleetView, FoundRecord, RevisionView};
use godwit_os::deadline::scaled;
use godwit_project::client::{ApiClient, records};
use godwit_project::terminal::error::ApiError;
use godwit_project::terminal::output::Out;
use godwit_protocol::Message;
use godwit_protocol::record::fleet::{FleetChange, Target};
use godwit_protocol::record::revision::{FIRST_REVISION, RevisionChange};
use serde::Serialize;
use tokio::time::timeout;

/// The longest search. The site has no index for it, and reads its blocks backwards.
const SEARCH_WAIT: Duration = Duration::from_secs(3);

#[derive(Serialize)]
pub struct Authored {
    #[serde(flatten)]
    pub revision: RevisionView,
    pub actor: Option<ActorView>,
}

pub async fn of_container(api: &ApiClient, name: &str, out: Out) -> Result<Vec<Authored>, ApiError> {
    let revisions = api.get(&["v1", "containers", name, "revisions"], &[]).await?;
    let container = api.get::<ContainerView>(&["v1", "containers", name], &[]).await?.container;
    let made = |found: &FoundRecord, revision: &RevisionView| match &found.record.message {
        Message::Register(_) => revision.revision == FIRST_REVISION,
        Message::Revision(record) => {
            matches!(&record.change, RevisionChange::Begin(new) if new.body.number == revision.revision)
        }
        _ => false,
    };
    Ok(find(api, revisions, ("container", container.to_string()), made, out).await)
}

pub async fn of_fleet(api: &ApiClient, fleet: &FleetView, out: Out) -> Vec<Authored> {
    let made = |found: &FoundRecord, revision: &RevisionView| {
        let Message::Fleet(record) = &found.record.message else { return false };
        let is_new = matches!(&record.change, FleetChange::Define(new) if matches!(new.target, Target::New(_)));
        is_new && record.fleet == fleet.fleet && revision.time_ms == Some(found.time_ms)
    };
    find(api, fleet.revisions.clone(), ("kind", "define-fleet".to_owned()), made, out).await
}

/// Reads the records that meet a condition, until it has the one that has `made` each revision.
async fn find(
    api: &ApiClient,
    revisions: Vec<RevisionView>,
    condition: (&str, String),
    made: impl Fn(&FoundRecord, &RevisionView) -> bool,
    out: Out,
) -> Vec<Authored> {
    let mut all: Vec<_> = revisions.into_iter().map(|revision| Authored { revision, actor: None }).collect();
    let (conditions, mut left) = ([condition], all.len());
    let searching = async {
        let mut records = records::search(api, &conditions);
        while left > 0
            && let Some(Ok(found)) = records.next().await
        {
            if let Some(one) = all.iter_mut().find(|one| made(&found, &one.revision)) {
                one.revision.time_ms.get_or_insert(found.time_ms);
                (one.actor, left) = (found.record.actor, left - 1);
            }
        }
    };
    if timeout(scaled(SEARCH_WAIT), searching).await.is_err() {
        out.remark("note: the search for the users of older revisions took too long; `godwit log --all` has them");
    }
    all
}
