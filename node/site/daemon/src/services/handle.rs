//! Answers the API's requests about profiles and services. A change goes on if its caller disconnects.

use std::sync::Arc;

use godwit_api::handles::ServiceApi;
use godwit_api::pending::Pending;
use godwit_api::view::{AddProfile, Assign, AssignmentView, ProfileView};
use godwit_protocol::ProfileId;

use super::Services;

pub struct ServiceHandle(pub Arc<Services>);

#[deny(clippy::missing_trait_methods)]
impl ServiceApi for ServiceHandle {
    fn profiles(&self) -> Pending<Vec<ProfileView>> {
        let this = Arc::clone(&self.0);
        Pending::spawn(async move { Services::profiles(&this).await })
    }

    fn add_profile(&self, add: AddProfile) -> Pending<ProfileView> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Services::add_profile(&this, add).await })
    }

    fn remove_profile(&self, profile: ProfileId) -> Pending<()> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Services::remove_profile(&this, profile).await })
    }

    fn assign(&self, assign: Assign) -> Pending<AssignmentView> {
        let this = Arc::clone(&self.0);
        Pending::detach(async move { Services::assign(&this, &assign).await })
    }
}
