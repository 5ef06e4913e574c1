//! Finds the ids of the vehicles and devices that a deployment names as its clients.

use godwit_api::resolve::{Candidate, one};
use godwit_api::view::ClientView;
use godwit_protocol::ClientId;

use super::ApiClient;
use crate::terminal::error::ApiError;

/// The clients with these ids, or with these enrolled names or id prefixes. A full id needs no enrolment.
pub async fn resolve(api: &ApiClient, names: &[String]) -> Result<Vec<ClientId>, ApiError> {
    if let Ok(ids) = names.iter().map(|name| name.parse::<ClientId>()).collect() {
        return Ok(ids);
    }
    let enrolled: Vec<ClientView> = api.get(&["v1", "clients"], &[]).await?;
    let enrolled: Vec<_> = enrolled.into_iter().map(|view| Candidate { id: view.client, name: view.name }).collect();
    let mut ids = Vec::new();
    for name in names {
        let id = name.parse().or_else(|_| one("client", name, &enrolled)).map_err(ApiError::Refused)?;
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}
