//! The authenticated caller of a request: a name, a role, and the tenant to which it is confined.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::{ApiProblem, Kind};
use super::view::ContainerView;

/// What a user may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UserRole {
    /// Reads.
    Viewer,
    /// Also deploys and operates containers.
    Deployer,
    /// Also manages the site, its users and the mesh.
    Admin,
}

impl std::fmt::Display for UserRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::Admin => "admin",
        })
    }
}

tokio::task_local! {
    /// The caller of the HTTP request that the current task serves.
    pub(super) static CALLER: Caller;
}

/// Who makes a request. The TCP listener's authentication adds it to each request; the UNIX socket's caller is root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The user's name, for the log of actions.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
    /// None if the caller sees all tenants.
    pub tenant: Option<String>,
}

impl Caller {
    /// The owner of the UNIX socket.
    #[must_use]
    pub fn local() -> Self {
        Self { name: "(socket)".to_owned(), role: UserRole::Admin, tenant: None }
    }

    /// The caller of the request that the current task serves. Outside a request it is the site itself.
    pub fn current() -> Self {
        CALLER.try_with(Self::clone).unwrap_or_else(|_| Self::local())
    }

    /// The tenant of something that the caller creates, given the tenant that the request names.
    pub(super) fn tenant_for(&self, named: Option<&str>) -> Result<Option<String>, ApiProblem> {
        match (&self.tenant, named) {
            (Some(own), Some(other)) if own != other => {
                Err(ApiProblem::new(Kind::Forbidden, format!("`{}` is confined to the tenant `{own}`", self.name))
                    .remedy("leave the tenant out"))
            }
            _ => Ok(self.tenant.clone().or(named.map(str::to_owned))),
        }
    }

    /// Whether the caller may know of a container.
    #[must_use]
    pub fn sees(&self, container: &ContainerView) -> bool {
        self.sees_tenant(container.tenant.as_deref(), container.foreign)
    }

    /// As [`Caller::sees`], given a container's `tenant` and `foreign`.
    #[must_use]
    pub fn sees_tenant(&self, tenant: Option<&str>, foreign: bool) -> bool {
        self.tenant.is_none() || (tenant == self.tenant.as_deref() && !foreign)
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(parts.extensions.get().cloned().unwrap_or_else(Self::local))
    }
}
