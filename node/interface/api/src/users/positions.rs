//! The permission to see where vehicles are: their positions, and the signals from which those follow. Admins have it, and give it.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::Users;
use super::accounts::{Account, account, normal};
use super::store::Batch;
use crate::caller::{Caller, UserRole};
use crate::error::{ApiProblem, Kind};
use crate::view::{OverviewVehicle, UserView, VehicleView};

/// Removes positions from the answers to a caller who may not see them. It asks the store each time, so a stream follows a change.
pub(crate) struct PositionFilter {
    caller: Caller,
    users: Option<Users>,
}

impl<S: Sync> FromRequestParts<S> for PositionFilter {
    type Rejection = <Caller as FromRequestParts<S>>::Rejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        Ok(Self { caller: Caller::from_request_parts(parts, state).await?, users: parts.extensions.get().cloned() })
    }
}

impl PositionFilter {
    fn hides(&self) -> bool {
        let is_given = |users: &Users| account(&users.0.store, &self.caller.name).is_ok_and(|its| its.positions);
        self.caller.role != UserRole::Admin && !self.users.as_ref().is_some_and(is_given)
    }

    pub fn apply(&self, vehicles: &mut [VehicleView]) {
        if self.hides() {
            let note = "positions and signals need a permission, which an admin gives with `godwit user positions`";
            vehicles
                .iter_mut()
                .for_each(|one| (one.position, one.signals, one.note) = (None, Vec::new(), Some(note.to_owned())));
        }
    }

    pub fn apply_to_overview(&self, vehicles: &mut [OverviewVehicle]) {
        if !vehicles.is_empty() && self.hides() {
            vehicles.iter_mut().for_each(|one| one.position = None);
        }
    }
}

impl Users {
    pub(crate) async fn allow_positions(&self, name: &str, positions: bool) -> Result<UserView, ApiProblem> {
        let name = normal(name);
        self.change(move |store| {
            let account = Account { positions, ..account(store, &name)? };
            if account.rights.role == UserRole::Admin && !positions {
                return Err(ApiProblem::new(Kind::Conflict, "an admin always sees positions")
                    .remedy("give the user another role first"));
            }
            store.write(Batch::default().put(&name, &account)).map(|()| account.view(name))
        })
        .await
    }
}
