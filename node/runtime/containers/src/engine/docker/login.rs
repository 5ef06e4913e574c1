//! Finds the login that `docker login` has stored for an image's registry. It goes to this site's Docker, and nowhere else.

use std::fs::File;
use std::path::PathBuf;

use bollard::auth::DockerCredentials;
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use nix::unistd::{Uid, User};

/// The key of Docker Hub in Docker's configuration.
const HUB: &str = "https://index.docker.io/v1/";

/// The login for a reference, if there is one. Blocks, because a credential helper may be run.
pub(super) fn find(reference: &str) -> Option<DockerCredentials> {
    let directory = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from).or_else(|| Some(home()?.join(".docker")))?;
    let server = registry(reference);
    let mut login = DockerCredentials { serveraddress: Some(server.to_owned()), ..DockerCredentials::default() };
    match get_credential_from_reader(File::open(directory.join("config.json")).ok()?, server) {
        Ok(DockerCredential::IdentityToken(token)) => login.identitytoken = Some(token),
        Ok(DockerCredential::UsernamePassword(user, password)) => {
            (login.username, login.password) = (Some(user), Some(password))
        }
        Err(CredentialRetrievalError::NoCredentialConfigured) => return None,
        // The error may quote a helper's output.
        Err(_) => {
            tracing::warn!(server, "cannot read Docker's stored login: pulling without one");
            return None;
        }
    }
    Some(login)
}

/// Whether Docker, or skopeo for the other engines, has a login for a reference's registry. Blocks as `find` does.
pub fn has_login(reference: &str) -> bool {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let directories = [variable("XDG_RUNTIME_DIR"), variable("XDG_CONFIG_HOME"), home().map(|it| it.join(".config"))];
    let files = directories.into_iter().flatten().map(|directory| directory.join("containers/auth.json"));
    let others = [variable("REGISTRY_AUTH_FILE"), Some(format!("/run/containers/{}/auth.json", Uid::current()).into())];
    let host = Some(registry(reference)).filter(|server| *server != HUB).unwrap_or("docker.io");
    // A key of these files is the registry, with or without a scheme and a namespace.
    let names_host = |file: PathBuf| std::fs::read_to_string(file).is_ok_and(|logins| logins.contains(host));
    files.chain(others.into_iter().flatten()).any(names_host) || find(reference).is_some()
}

/// A system service has no `HOME`.
fn home() -> Option<PathBuf> {
    std::env::home_dir().or_else(|| Some(User::from_uid(Uid::current()).ok()??.dir))
}

/// The first part of a reference names a registry if it has a dot or a port, or is `localhost`.
fn registry(reference: &str) -> &str {
    match reference.split_once('/') {
        Some(("docker.io" | "index.docker.io", _)) => HUB,
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => first,
        _ => HUB,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_goes_only_to_the_registry_of_the_reference() {
        for hub in ["redis:7", "team/app", "docker.io/library/redis", "team/evil.example/app"] {
            assert_eq!(registry(hub), HUB);
        }
        assert_eq!(["localhost/app", "r.example:5000/a/b:1"].map(registry), ["localhost", "r.example:5000"]);
    }
}
