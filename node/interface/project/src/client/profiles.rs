//! Looks up the profiles that deployments name.

use godwit_api::view::ProfileView;

use super::ApiClient;
use crate::terminal::error::CliError;

pub async fn list(api: &ApiClient) -> Result<Vec<ProfileView>, CliError> {
    Ok(api.get(&["v1", "profiles"], &[]).await?)
}

/// The profile that a deployment names: its tenant's own, or else the one without a tenant.
pub async fn named(api: &ApiClient, name: &str, tenant: Option<&str>) -> Result<ProfileView, CliError> {
    let me: godwit_api::view::IdentityView = api.get(&["v1", "auth", "me"], &[]).await?;
    let tenant = tenant.or(me.tenant.as_deref());
    let fits = |one: &ProfileView| {
        one.name == name && !one.foreign && (one.tenant.is_none() || one.tenant.as_deref() == tenant)
    };
    list(api).await?.into_iter().filter(fits).max_by_key(|one| one.tenant.is_some()).ok_or_else(|| CliError::Input {
        what: "--profile".to_owned(),
        reason: format!("there is no profile `{name}`"),
        remedy: "`godwit profile list` lists the profiles".to_owned(),
    })
}
