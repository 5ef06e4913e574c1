//! Finds the logins for an image in a Pod's `imagePullSecrets`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use serde::Deserialize;
use serde_json::{Value, json};

use super::sources::SourceObject;
use crate::Template;
use crate::cluster::{Cluster, Error};

/// The most Secrets that are read for one image, and the most logins that are tried.
const LOGINS_MAX: usize = 16;

/// An entry of Docker's configuration file.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct RegistryLogin {
    auth: String,
    username: String,
    password: String,
}

impl RegistryLogin {
    /// A containers-auth.json(5) with this login for the registry of a repository.
    #[must_use]
    pub fn auth_file(&self, repository: &str) -> String {
        let pair = ByteString(format!("{}:{}", self.username, self.password).into_bytes());
        let auth = if self.auth.is_empty() { json!(pair) } else { json!(self.auth) };
        let registry = repository.split('/').next().unwrap_or_default();
        json!({ "auths": { registry: { "auth": auth } } }).to_string()
    }
}

impl Cluster {
    /// The logins for a repository, such as `docker.io/library/redis`, and the names of the Secrets that are missing or malformed.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn registry_logins(
        &self,
        namespace: &str,
        template: &Template,
        repository: &str,
    ) -> Result<(Vec<RegistryLogin>, Vec<String>), Error> {
        let (mut logins, mut unusable) = (Vec::new(), Vec::new());
        for secret in template.spec.image_pull_secrets.as_deref().unwrap_or_default().iter().take(LOGINS_MAX) {
            match self.source_object(namespace, true, &secret.name).await?.and_then(|it| logins_in(&it, repository)) {
                Some(found) => logins.extend(found),
                None => unusable.push(secret.name.clone()),
            }
        }
        logins.truncate(LOGINS_MAX);
        Ok((logins, unusable))
    }
}

/// A Secret's logins for a repository, the most specific first.
fn logins_in(secret: &SourceObject, repository: &str) -> Option<Vec<RegistryLogin>> {
    let read = |key: &str| serde_json::from_slice::<Value>(secret.data.get(key)?).ok();
    let all = read(".dockerconfigjson").and_then(|file| file.get("auths").cloned()).or_else(|| read(".dockercfg"))?;
    let all: BTreeMap<String, RegistryLogin> = serde_json::from_value(all).ok()?;
    let mut found: Vec<_> = all.into_iter().filter(|(key, _)| covers(key, repository)).collect();
    found.sort_by_key(|(key, _)| Reverse(key.len()));
    Some(found.into_iter().map(|(_, login)| login).collect())
}

/// Whether a key such as `https://*.example.org:5000/team` covers a repository. A `*` stays within one label of the host's name.
fn covers(key: &str, repository: &str) -> bool {
    let key = key.split_once("://").map_or(key, |(_, rest)| rest);
    let [(pattern, prefix), (registry, path)] = [key, repository].map(|it| it.split_once('/').unwrap_or((it, "")));
    let pattern = if ["index.docker.io", "registry-1.docker.io"].contains(&pattern) { "docker.io" } else { pattern };
    let prefix = prefix.strip_prefix("v1/").or_else(|| prefix.strip_prefix("v2/")).unwrap_or(prefix);
    let [(pattern, wanted_port), (host, port)] = [pattern, registry].map(|it| it.split_once(':').unwrap_or((it, "")));
    let fits = |(pattern, label): (&str, &str)| match pattern.split_once('*') {
        Some((first, last)) => label.strip_prefix(first).is_some_and(|rest| rest.ends_with(last)),
        None => pattern == label,
    };
    wanted_port == port
        && path.starts_with(prefix)
        && pattern.split('.').count() == host.split('.').count()
        && pattern.split('.').zip(host.split('.')).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_only_to_its_registry() {
        for (key, repository, expected) in [
            ("https://index.docker.io/v1/", "docker.io/library/redis", true),
            ("*.example.org", "eu.example.org/app", true),
            ("*.example.org", "a.eu.example.org/app", false),
            ("example.org", "example.org.test/app", false),
            ("example.org", "example.org:5000/app", false),
            ("example.org:5000/team", "example.org:5000/team/app", true),
            ("example.org/team", "example.org/other/app", false),
        ] {
            assert_eq!(covers(key, repository), expected, "{key} {repository}");
        }
        let file = json!({ "auths": { "*.test": { "username": "a", "password": "b" }, "other": { "auth": "eDp5" } } });
        let data = [(".dockerconfigjson".to_owned(), file.to_string().into_bytes())].into();
        let logins = logins_in(&SourceObject { data, ..SourceObject::default() }, "one.test/app").unwrap();
        let files: Vec<_> = logins.iter().map(|login| login.auth_file("one.test/app")).collect();
        assert_eq!(files, [r#"{"auths":{"one.test":{"auth":"YTpi"}}}"#]);
    }
}
