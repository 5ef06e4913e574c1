//! Lets a tenant name the image of one of its containers by its id, as `apply` does to bring a removed container back.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use godwit_api::caller::Caller;
use godwit_containers::image::book::RESERVATION;
use godwit_containers::image::parse_id;
use godwit_protocol::ImageId;
use parking_lot::Mutex;

use crate::context::SiteContext;

/// The time at which each tenant last named an id while it had a container of that image.
#[derive(Debug, Default)]
pub struct OwnIds(Mutex<BTreeMap<(String, ImageId), Instant>>);

impl OwnIds {
    /// Whether a reference is the id of an image that the caller's tenant runs, or ran when it asked within [`RESERVATION`].
    pub fn admits(&self, context: &SiteContext, caller: &Caller, reference: &str) -> bool {
        let (Some(tenant), Some(image)) = (&caller.tenant, parse_id(reference)) else { return false };
        let state = context.ledger.borrow().clone();
        let users = state.containers().filter(|(_, known)| known.register.image.id == image);
        let runs_it = users.filter_map(|(id, _)| state.home(id)).any(|home| {
            home.tenant.as_ref().is_some_and(|name| name.as_str() == tenant) && context.has_operator_of(&home)
        });
        let mut asked = self.0.lock();
        asked.retain(|_, at| at.elapsed() < Duration::from_millis(RESERVATION.0));
        if runs_it {
            asked.insert((tenant.clone(), image), Instant::now());
        }
        asked.contains_key(&(tenant.clone(), image))
    }
}
