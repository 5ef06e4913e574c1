//! Defers a request to migrate, stop or remove a container until its offer ahead of time is withdrawn.

use godwit_protocol::{ContainerId, Millis, Time};

use crate::api::request::ApiRequest;
use crate::clock::now;
use crate::daemon::{Fatal, Host};

/// A withdrawal takes a block or two. After this time the request is answered as for any open offer, before its caller gives up.
const LONGEST: Millis = Millis(5_000);

/// Further requests are answered at once.
const MAX_DEFERRED: usize = 256;

impl Host {
    pub(in crate::daemon) fn answer_or_defer(&mut self, request: ApiRequest) -> Result<(), Fatal> {
        if let Some(container) = displaces(&request) {
            let effects = self.site.make_way(now(), &container);
            self.apply_effects(effects)?;
        }
        self.answer_by(now().after(LONGEST), request)
    }

    pub(in crate::daemon) fn answer_deferred(&mut self) -> Result<(), Fatal> {
        std::mem::take(&mut self.deferred).into_iter().try_for_each(|(until, request)| self.answer_by(until, request))
    }

    fn answer_by(&mut self, until: Time, request: ApiRequest) -> Result<(), Fatal> {
        let now = now();
        let waits = displaces(&request).is_some_and(|container| self.site.is_offered_ahead(now, &container));
        if waits && now < until && self.deferred.len() < MAX_DEFERRED {
            self.deferred.push((until, request));
            return Ok(());
        }
        self.answer_request(request)
    }
}

/// The container that a request needs without an open offer.
const fn displaces(request: &ApiRequest) -> Option<ContainerId> {
    match request {
        ApiRequest::Migrate { container, .. }
        | ApiRequest::Stop(container, _)
        | ApiRequest::Remove { container, .. } => Some(*container),
        _ => None,
    }
}
