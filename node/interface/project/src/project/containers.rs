//! Reads and removes a project's present containers.

use std::collections::BTreeMap;

use futures::future::join_all;
use godwit_api::view::{ContainerState, ContainerView, SpecView};
use godwit_protocol::ContainerId;
use reqwest::Method;

use crate::client::ApiClient;
use crate::terminal::error::{ApiError, CliError};

/// The most containers that are read, changed or removed side by side. A stop mostly waits for its process to exit.
pub const AT_ONCE: usize = 8;

/// The answers to [`spec_of`].
pub type Specs = BTreeMap<ContainerId, Result<SpecView, ApiError>>;

/// The named tenant or else the user's, and its containers.
pub async fn tenants_containers(
    api: &ApiClient,
    tenant: Option<&str>,
) -> Result<(Option<String>, Vec<ContainerView>), CliError> {
    let mut all: Vec<ContainerView> = api.get(&["v1", "containers"], &[]).await?;
    let own = users_tenant(api).await?;
    let tenant = tenant.or(own.as_deref());
    all.retain(|one| one.tenant.as_deref() == tenant && (!one.foreign || one.tenant.is_none() && one.local));
    Ok((tenant.map(str::to_owned), all))
}

/// The tenant to which the user is confined.
pub(super) async fn users_tenant(api: &ApiClient) -> Result<Option<String>, ApiError> {
    let me: serde_json::Value = api.get(&["v1", "auth", "me"], &[]).await?;
    Ok(me["tenant"].as_str().map(str::to_owned))
}

pub(super) async fn is_admin(api: &ApiClient) -> Result<bool, ApiError> {
    Ok(api.get::<serde_json::Value>(&["v1", "auth", "me"], &[]).await?["role"] == "admin")
}

pub async fn containers_of(
    api: &ApiClient,
    project: &str,
    tenant: Option<&str>,
) -> Result<Vec<ContainerView>, CliError> {
    let (_, all) = tenants_containers(api, tenant).await?;
    Ok(all.into_iter().filter(|one| one.project.as_deref() == Some(project)).collect())
}

pub async fn spec_of(api: &ApiClient, container: &ContainerView) -> Result<SpecView, ApiError> {
    api.get(&["v1", "containers", &container.container.to_string(), "spec"], &[]).await
}

/// Reads specifications side by side.
pub async fn specs_of(api: &ApiClient, containers: Vec<&ContainerView>) -> Specs {
    let mut specs = Specs::new();
    for some in containers.chunks(AT_ONCE) {
        specs
            .extend(some.iter().map(|one| one.container).zip(join_all(some.iter().map(|one| spec_of(api, one))).await));
    }
    specs
}

/// Puts the containers that have joined another's network namespace first, because that one cannot be removed before them.
/// Returns their specifications.
pub(super) async fn joiners_first(api: &ApiClient, containers: &mut [ContainerView]) -> Specs {
    let specs = specs_of(api, containers.iter().collect()).await;
    let has_joined = |spec: &SpecView| spec.options.group.as_ref().is_some_and(|group| group.network.is_some());
    containers.sort_by_key(|one| !specs[&one.container].as_ref().is_ok_and(has_joined));
    specs
}

/// Asks a container to stop first.
pub async fn remove(api: &ApiClient, container: &ContainerView) -> Result<(), ApiError> {
    let id = container.container.to_string();
    if container.state != ContainerState::Failed {
        api.act(Method::POST, &["v1", "containers", &id, "stop"], &[]).await?;
    }
    api.act(Method::DELETE, &["v1", "containers", &id], &[("force", true.to_string())]).await
}
