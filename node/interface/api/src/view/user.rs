//! Users, their credentials, tenants, and the log of actions.

use godwit_protocol::{Millis, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::caller::UserRole;

/// How new users get an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Registration {
    /// By invitation, or by a registration that an admin approves.
    Approval,
    /// By invitation only.
    Invitation,
}

/// What the sign-in page needs to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuthView {
    /// Whether a user has the role admin.
    pub has_admin: bool,
    /// How new users get an account.
    pub registration: Registration,
    /// The issuer of the operator's OpenID Connect provider, if there is one.
    #[serde(default)]
    pub oidc_issuer: Option<String>,
}

/// The caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IdentityView {
    /// The user's name; `(socket)` or `(token file)` without a user.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
    /// The tenant to which the user is confined.
    pub tenant: Option<String>,
    /// When the session or token expires, in ms since the Unix epoch.
    #[schema(value_type = Option<u64>)]
    pub expires_ms: Option<Time>,
}

/// A user's name and password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// The password.
    pub password: String,
}

/// A request for an API token in exchange for a password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenLogin {
    /// The user's name.
    pub name: String,
    /// The password.
    pub password: String,
    /// The token's purpose.
    pub label: String,
}

/// A change of the caller's password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangePassword {
    /// The password so far.
    pub current: String,
    /// The new password, of 10 to 1,024 characters.
    pub new: String,
}

/// The secret in an invitation's link.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationSecret {
    /// The part of the link after `#/invite/`.
    pub secret: String,
}

/// A request to use an invitation or a reset link.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Redeem {
    /// The part of the link after `#/invite/`.
    pub secret: String,
    /// The new user's name; not needed for a reset.
    #[serde(default)]
    pub name: Option<String>,
    /// The new password, of 10 to 1,024 characters.
    pub password: String,
}

/// A role, and the tenant to which it is confined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rights {
    /// The role.
    pub role: UserRole,
    /// The tenant; an admin has none.
    #[serde(default)]
    pub tenant: Option<String>,
}

/// A request to add a user.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddUser {
    /// Up to 63 characters: lower-case letters, digits and `._@-`.
    pub name: String,
    /// The role.
    pub role: UserRole,
    /// The tenant; an admin has none.
    #[serde(default)]
    pub tenant: Option<String>,
    /// Without a password the user can use only tokens.
    #[serde(default)]
    pub password: Option<String>,
}

/// A user of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserView {
    /// Whether the user sees the positions and signals of vehicles.
    #[serde(default)]
    pub positions: bool,
    /// The user's name.
    pub name: String,
    /// The user's role.
    pub role: UserRole,
    /// The tenant to which the user is confined.
    pub tenant: Option<String>,
    /// Whether the registration waits for an admin's approval.
    pub pending: bool,
    /// When the user was added, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub created_ms: Time,
}

/// An invitation of a user, or a link that resets a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserInvitationView {
    /// Its id.
    pub id: String,
    /// The user whose password it resets; null for an invitation.
    pub user: Option<String>,
    /// The role that it gives.
    pub role: UserRole,
    /// The tenant that it gives.
    pub tenant: Option<String>,
    /// The user who created it.
    pub created_by: String,
    /// When it expires, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub expires_ms: Time,
}

/// A new invitation or reset link. The site keeps only a hash of the secret.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewUserInvitation {
    /// Its id.
    pub id: String,
    /// The part of the link after `#/invite/`.
    pub secret: String,
    /// The link; null if the site has no `api_listen`.
    pub link: Option<String>,
    /// The SHA-256 fingerprint of the site's certificate, if it speaks TLS.
    pub fingerprint: Option<String>,
    /// When it expires, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub expires_ms: Time,
}

/// A request for an API token.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The token's purpose, in up to 63 characters.
    pub label: String,
    /// The user for whom it acts; the caller if absent. Only an admin may name another.
    #[serde(default)]
    pub user: Option<String>,
    /// Its lifetime; until it is revoked if absent.
    #[serde(default)]
    #[schema(value_type = Option<u64>)]
    pub ttl_ms: Option<Millis>,
    /// The caller's password. Without it, a token that another token creates ends at the latest with that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
}

impl std::fmt::Debug for CreateToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CreateToken").field("label", &self.label).field("user", &self.user).finish_non_exhaustive()
    }
}

/// An API token, without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TokenView {
    /// Its id.
    pub id: String,
    /// Its purpose.
    pub label: String,
    /// The user for whom it acts.
    pub user: String,
    /// When it was created, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub created_ms: Time,
    /// When it expires; null if never.
    #[schema(value_type = Option<u64>)]
    pub expires_ms: Option<Time>,
}

/// A new API token. The site keeps only a hash of the secret.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewToken {
    /// Its id.
    pub id: String,
    /// The value for `authorization: Bearer`.
    pub secret: String,
    /// When it expires, in ms since the Unix epoch; null if never.
    #[schema(value_type = Option<u64>)]
    pub expires_ms: Option<Time>,
}

/// Limits for the sum of a tenant's containers. Null means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Quota {
    /// CPU limits, in thousandths of a core.
    pub cpu_m: Option<u64>,
    /// Memory limits.
    pub memory_bytes: Option<u64>,
    /// GPUs.
    pub gpu: Option<u64>,
    /// Containers.
    pub containers: Option<u64>,
}

/// The sum of a tenant's containers in the whole mesh, stopped ones included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct QuotaUse {
    /// CPU limits, in thousandths of a core.
    pub cpu_m: u64,
    /// Memory limits.
    pub memory_bytes: u64,
    /// GPUs.
    pub gpu: u64,
    /// Containers.
    pub containers: u64,
}

/// A request to add a tenant.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AddTenant {
    /// Up to 63 lower-case letters, digits and hyphens.
    pub name: String,
    /// Its quota.
    #[serde(default)]
    pub quota: Quota,
}

/// A tenant of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TenantView {
    /// Its name.
    pub name: String,
    /// Its quota.
    pub quota: Quota,
    /// What its containers take of the quota.
    pub used: QuotaUse,
    /// Number of its users at this site.
    pub users: usize,
}

/// An entry of the log of actions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ActionView {
    /// Its number in the log.
    pub sequence: u64,
    /// When the request came, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub time_ms: Time,
    /// The user; null if the caller was not authenticated.
    pub user: Option<String>,
    /// The caller's IP address, or `socket`.
    pub from: String,
    /// The request's method.
    pub method: String,
    /// The request's path.
    pub path: String,
    /// The subject of the request, where the path does not name it.
    pub detail: Option<String>,
    /// The response's status; null while the request runs, and if the caller left before the response.
    pub status: Option<u16>,
    /// How often it occurred in a row.
    pub times: u32,
    /// The way in: `password`, `token`, `oidc` or `socket`.
    #[serde(default)]
    pub via: Option<String>,
    /// The user id of the process at the socket.
    #[serde(default)]
    pub uid: Option<u32>,
    /// The name by which records name the user, which may be a keyed hash.
    #[serde(default)]
    pub ledger_name: Option<String>,
    /// The ids of the first 256 records that the request has caused.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub records: Vec<godwit_protocol::RecordId>,
}

/// The key that shows whose a hashed name in the ledger is. It reveals no other user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Disclosure {
    /// The user's name.
    pub user: String,
    /// Whether the site still has a user of that name.
    pub exists: bool,
    /// The name in the ledger.
    pub ledger_name: String,
    /// The key with which the first hashes to the second.
    #[schema(value_type = String)]
    pub key: godwit_protocol::Hash,
}
