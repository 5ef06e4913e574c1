//! Who may call each route.
//!
//! Invariant: a route that is not listed is an admin's. A test holds the table against the OpenAPI document.

use axum::http::Method;

use super::caller::{Caller, UserRole};
use super::error::{ApiProblem, Kind};

/// The callers of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone, without credentials.
    Public,
    /// Users of at least this role. The route shows a tenant's user only what is the tenant's.
    Any(UserRole),
    /// Users of at least this role who have no tenant.
    Site(UserRole),
    /// Only the machine's root, on the UNIX socket.
    Root,
}

const VIEWER: Access = Access::Any(UserRole::Viewer);
const DEPLOYER: Access = Access::Any(UserRole::Deployer);
const SITE_VIEWER: Access = Access::Site(UserRole::Viewer);
const SITE_DEPLOYER: Access = Access::Site(UserRole::Deployer);
const ADMIN: Access = Access::Site(UserRole::Admin);

const ROUTES: &[(Access, &[&str])] = &[
    (
        Access::Public,
        &[
            "GET /v1/auth",
            "POST /v1/auth/invitation",
            "POST /v1/auth/login",
            "POST /v1/auth/oidc/begin",
            "POST /v1/auth/oidc/device",
            "POST /v1/auth/oidc/finish",
            "POST /v1/auth/oidc/token",
            "POST /v1/auth/redeem",
            "POST /v1/auth/register",
            "POST /v1/auth/token",
            "GET /v1/live",
        ],
    ),
    (
        VIEWER,
        &[
            "GET /v1/auth/me",
            "POST /v1/auth/logout",
            "POST /v1/auth/password",
            "GET /v1/backup-stores",
            "GET /v1/backups",
            "GET /v1/compose",
            "GET /v1/containers",
            "GET /v1/containers/{container}",
            "GET /v1/containers/{container}/check",
            "GET /v1/containers/{container}/logs",
            "GET /v1/containers/{container}/moves",
            "GET /v1/containers/{container}/revisions",
            "GET /v1/containers/{container}/stats",
            "GET /v1/containers/{container}/transfer",
            "GET /v1/containers/{container}/runs",
            "GET /v1/containers/{container}/usage",
            "GET /v1/events",
            "GET /v1/export/containers.csv",
            "GET /v1/export/handoffs.csv",
            "GET /v1/export/records.csv",
            "GET /v1/fleets",
            "GET /v1/fleets/{fleet}",
            "GET /v1/handoffs",
            "GET /v1/handoffs/{offer}",
            "GET /v1/images",
            "GET /v1/images/stored",
            "GET /v1/machines",
            "GET /v1/offers",
            "GET /v1/offers/{offer}",
            "GET /v1/offers/{offer}/explain",
            "GET /v1/offers/{offer}/timeline",
            "GET /v1/openapi.json",
            "GET /v1/overview",
            "GET /v1/overview/containers",
            "GET /v1/overview/events",
            "GET /v1/problems",
            "GET /v1/profiles",
            "GET /v1/projects",
            "POST /v1/proofs/check",
            "GET /v1/records",
            "GET /v1/records/{record}/proof",
            "GET /v1/sites",
            "GET /v1/sites/{site}/usage",
            "GET /v1/status",
            "GET /v1/tenants",
            "GET /v1/tokens",
            "POST /v1/tokens",
            "DELETE /v1/tokens/{token}",
            "GET /v1/vehicles",
            "GET /v1/vehicles/{client}",
            "GET /v1/volumes",
        ],
    ),
    (
        SITE_VIEWER,
        &[
            "GET /metrics",
            "GET /v1/availability",
            "GET /v1/blocks",
            "GET /v1/blocks/raw",
            "GET /v1/clients",
            "GET /v1/disk",
            "GET /v1/health",
            "GET /v1/hosting",
            "GET /v1/members",
            "GET /v1/mesh",
            "GET /v1/proposals",
            "GET /v1/reboots",
        ],
    ),
    (
        DEPLOYER,
        &[
            "POST /v1/containers",
            "DELETE /v1/containers/{container}",
            "POST /v1/containers/{container}/backups",
            "POST /v1/containers/{container}/checkpoint",
            "POST /v1/containers/{container}/exec",
            "POST /v1/containers/{container}/files",
            "POST /v1/containers/{container}/migrate",
            "POST /v1/containers/{container}/restart",
            "POST /v1/containers/{container}/sleep",
            "POST /v1/containers/{container}/wake",
            "POST /v1/containers/{container}/revisions",
            "POST /v1/containers/{container}/rollback",
            "GET /v1/containers/{container}/spec",
            "POST /v1/containers/{container}/start",
            "POST /v1/containers/{container}/stop",
            "POST /v1/containers/{container}/terminal",
            "POST /v1/containers/{container}/update",
            "POST /v1/deployments/check",
            "POST /v1/deployments/site",
            "POST /v1/fleets",
            "POST /v1/fleets/{fleet}",
            "DELETE /v1/fleets/{fleet}",
            "GET /v1/fleets/{fleet}/failures",
            "POST /v1/images/prune",
            "POST /v1/images/remove",
            "DELETE /v1/images/upload",
            "POST /v1/images/upload",
            "POST /v1/profiles",
            "DELETE /v1/profiles/{profile}",
            "POST /v1/project-restores",
            "GET /v1/project-runs",
            "GET /v1/project-runs/{run}",
            "POST /v1/projects/apply",
            "POST /v1/projects/plan",
            "POST /v1/projects/{project}/down",
            "GET /v1/projects/{project}/file",
            "POST /v1/restores",
            "GET /v1/set-aside",
            "DELETE /v1/set-aside/{item}",
            "POST /v1/set-aside/{item}/files",
            "POST /v1/terminals/{terminal}",
            "DELETE /v1/volumes/{volume}",
            "POST /v1/volumes/{volume}/backups",
            "POST /v1/volumes/{volume}/files",
            "POST /v1/volumes/{volume}/give-up",
            "POST /v1/volumes/{volume}/move",
        ],
    ),
    (
        SITE_DEPLOYER,
        &[
            "POST /v1/assignments",
            "POST /v1/images/pull",
            "GET /v1/projects/{project}/docker",
            "GET /v1/volumes/{volume}/docker",
        ],
    ),
    (Access::Root, &["POST /v1/recovery", "DELETE /v1/recovery", "POST /v1/recovery/accept"]),
    (
        ADMIN,
        &[
            "GET /v1/actions",
            "POST /v1/actions/export",
            "GET /v1/oidc",
            "POST /v1/oidc",
            "DELETE /v1/oidc",
            "POST /v1/users/{user}/disclose",
            "POST /v1/approvals",
            "POST /v1/backup-stores",
            "DELETE /v1/backup-stores/{store}",
            "DELETE /v1/backups/{backup}",
            "POST /v1/checkpoints",
            "POST /v1/clients",
            "DELETE /v1/clients/{client}",
            "GET /v1/client-tokens",
            "POST /v1/client-tokens",
            "DELETE /v1/client-tokens/{token}",
            "POST /v1/users/{user}/positions",
            "POST /v1/drain",
            "POST /v1/projects/{project}/docker",
            "POST /v1/volumes/{volume}/docker",
            "POST /v1/images",
            "GET /v1/invitations",
            "POST /v1/invitations",
            "DELETE /v1/invitations/{invitation}",
            "POST /v1/members",
            "POST /v1/mesh",
            "POST /v1/mesh/approvals",
            "POST /v1/operator/reload",
            "POST /v1/operator/revocations",
            "POST /v1/proposals",
            "POST /v1/proposals/{proposal}/approve",
            "POST /v1/proposals/{proposal}/reject",
            "POST /v1/hosting",
            "POST /v1/reboots",
            "DELETE /v1/reboots",
            "POST /v1/reclaims",
            "POST /v1/reclaims/approvals",
            "POST /v1/sites/{site}/drain",
            "GET /v1/sites/{site}/drain",
            "POST /v1/sites/{site}/drain-deadline",
            "GET /v1/sites/{site}/volumes",
            "POST /v1/tenants",
            "POST /v1/tenants/{tenant}",
            "DELETE /v1/tenants/{tenant}",
            "GET /v1/user-invitations",
            "POST /v1/user-invitations",
            "DELETE /v1/user-invitations/{id}",
            "GET /v1/users",
            "POST /v1/users",
            "POST /v1/users/{user}",
            "DELETE /v1/users/{user}",
            "POST /v1/users/{user}/approve",
            "POST /v1/users/{user}/reset",
            "GET /v1/validators/candidates",
            "POST /v1/validators/promote",
        ],
    ),
];

/// The entry of a method and a route's pattern.
pub fn listed(method: &Method, route: &str) -> Option<Access> {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let is_it = |entry: &&str| entry.split_once(' ') == Some((method, route));
    ROUTES.iter().find(|(_, routes)| routes.iter().any(is_it)).map(|(access, _)| *access)
}

impl Access {
    /// The callers of a method and a route's pattern.
    pub fn of(method: &Method, route: &str) -> Self {
        listed(method, route).unwrap_or(ADMIN)
    }

    pub fn check(self, caller: &Caller) -> Result<(), ApiProblem> {
        match (self, &caller.tenant) {
            (Self::Any(role) | Self::Site(role), _) if caller.role < role => {
                let error = format!("this needs the role {role}, and `{}` has the role {}", caller.name, caller.role);
                Err(ApiProblem::new(Kind::Forbidden, error).remedy("ask an admin of this site"))
            }
            (Self::Root, _) if *caller != Caller::local() => {
                Err(ApiProblem::new(Kind::Forbidden, "only the root of this site's machine may do this")
                    .remedy("run the command on that machine, without a login"))
            }
            (Self::Site(_), Some(tenant)) => {
                let error = format!("this concerns all tenants, and `{}` is confined to `{tenant}`", caller.name);
                Err(ApiProblem::new(Kind::Forbidden, error).remedy("ask an admin of this site"))
            }
            _ => Ok(()),
        }
    }
}
