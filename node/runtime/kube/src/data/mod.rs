//! The environment and files that a stand-in's container gets from its ConfigMaps, Secrets and the downward API.
//!
//! The home cluster resolves them once, and they travel in the container's specification. So another cluster needs none of these
//! objects, and a file that is held open is the same at every site.
//!
//! Invariant: no value appears in a worker Pod, an error or `Debug`. No token of a service account and no registry login is resolved.

mod changes;
mod downward;
mod environment;
mod logins;
mod references;
mod service_links;
mod sources;
#[cfg(test)]
mod tests;
mod volumes;
mod worker;

pub use logins::RegistryLogin;
pub use sources::DataSources;
pub(crate) use volumes::is_data;

/// A relative path without `.` and needless slashes.
pub(crate) fn cleaned(path: &str) -> String {
    path.split('/').filter(|part| !["", "."].contains(part)).collect::<Vec<_>>().join("/")
}

/// A `mountPath` as the keys of `PodData::mounts` spell it.
pub(crate) fn mount_point(path: &str) -> String {
    format!("/{}", cleaned(path))
}
