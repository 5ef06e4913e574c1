//! Passes each API request that needs no step of the event loop to the part of the site that answers it.

use std::sync::Arc;

use super::membership::Governance;
use super::reads::Reads;
use super::services::Services;
use crate::api::query::Reader;
use crate::api::request::ApiRequest;

/// The parts of a site that run beside its event loop.
pub(super) struct Desk {
    pub reads: Reads,
    pub governance: Arc<Governance>,
    pub services: Arc<Services>,
}

impl std::fmt::Debug for Desk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Desk")
    }
}

impl Reader for Desk {
    fn answer(&self, request: ApiRequest) -> Option<ApiRequest> {
        match request {
            ApiRequest::Membership(request) => drop(tokio::spawn(Arc::clone(&self.governance).serve(*request))),
            ApiRequest::Service(request) => drop(tokio::spawn(Arc::clone(&self.services).serve(*request))),
            other => return self.reads.answer(other),
        }
        None
    }
}
