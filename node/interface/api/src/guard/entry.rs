//! A request's entry in the log of actions, and the actor of the records that the request causes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::extract::Request;
use godwit_options::clock::now;
use godwit_protocol::actor::Actor;
use godwit_protocol::bounded::Text;

use super::{Notes, Visit, via_of};
use crate::caller::Caller;
use crate::users::Users;
use crate::view::{ActionView, via_parts};

/// An entry of the log of actions. Dropping it completes it, also if the caller has left.
pub(super) struct Entry {
    users: Users,
    notes: Arc<Notes>,
    pub action: ActionView,
    pub actor: Option<Actor>,
}

impl Entry {
    pub fn begin(users: &Users, request: &Request, visit: &Visit, caller: Option<&Caller>) -> Self {
        let mut action = ActionView {
            sequence: 0,
            time_ms: now(),
            user: caller.map(|caller| caller.name.clone()),
            from: visit.from.map_or_else(|| "socket".to_owned(), |from| from.to_canonical().to_string()),
            method: Text::<16>::clipped(request.method().as_str()).to_string(),
            path: Text::<256>::clipped(request.uri().path()).to_string(),
            detail: None,
            status: None,
            times: 1,
            via: visit.via.map(|via| via_parts(via).0.to_owned()),
            uid: visit.via.and_then(|via| via_parts(via).1),
            ledger_name: caller.map(|caller| users.ledger_name(&caller.name)),
            records: Vec::new(),
        };
        if caller.is_some() {
            users.begin_action(&mut action);
        }
        let actor = visit.via.and_then(|via| users.actor(&action, via));
        Self { users: users.clone(), notes: Arc::clone(&visit.notes), action, actor }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut action = ActionView { detail: self.notes.detail.get().cloned(), ..std::mem::take(&mut self.action) };
        if let Some(user) = self.notes.user.get().filter(|_| action.user.is_none()) {
            (action.user, action.via) = (Some(user.clone()), Some(via_parts(via_of(user, true)).0.to_owned()));
        }
        if action.user.is_some() || !self.notes.is_omitted.load(Ordering::Relaxed) {
            self.users.end_action(action);
        }
    }
}
