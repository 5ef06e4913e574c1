//! Pulls images from registries with skopeo, which finds credentials, mirrors and certificates in the standard places
//! (containers-registries.conf(5), containers-auth.json(5)).

use std::io;
use std::path::Path;
use std::process::Stdio;

use godwit_protocol::ImageId;
use sha2::{Digest, Sha256};
use tokio::process::Command;

use super::Runc;
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::image::archive::Archive;

/// A registry that is busy is asked again so many times.
const RETRIES: &str = "3";

/// Only this needs it.
const MISSING: &str =
    "it is needed to pull images, and is not installed: apt-get install skopeo, or load the image from an archive";

/// The logins that a pull may use.
#[derive(Clone, Copy)]
pub(crate) enum Logins<'a> {
    Hosts,
    InFile(&'a Path),
    None,
}

impl Runc {
    /// Pulls an image into the store.
    pub(crate) async fn pull_as(&self, reference: &str, logins: Logins<'_>) -> Result<ImageId, ErrorKind> {
        // What holds no container is cleared away there when the site starts.
        let directory =
            tempfile::tempdir_in(&self.containers).map_err(ErrorKind::io("create a directory in", &self.containers))?;
        let [blobs, converted] = ["image", "image.tar"].map(|name| directory.path().join(name));
        // Only `dir:` takes an image as it is. Before skopeo 1.14 `docker-archive:` refuses zstd layers, and an OCI layout
        // rewrites Docker's configuration, which changes the image's id.
        pull(reference, logins, directory.path(), format!("dir:{}", blobs.display())).await?;
        let archive = match Archive::open_directory(&blobs) {
            // An image of Docker's first schema has no configuration until skopeo converts it.
            Err(ErrorKind::Archive { .. }) => {
                pull(reference, logins, directory.path(), format!("docker-archive:{}", converted.display())).await?;
                Archive::open(&converted)?
            }
            opened => opened?,
        };
        let (images, name) = (self.images.clone(), reference.to_owned());
        on_thread(move || images.take(&archive).and_then(|image| images.call(image, &name).map(|()| image))).await
    }
}

fn skopeo() -> Command {
    let mut command = Command::new("skopeo");
    // skopeo finds Docker's stored logins below HOME, which a system service lacks.
    command.envs(std::env::home_dir().map(|home| ("HOME", home))).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Whether a registry gives this very image under a reference, without a login. An image's id is its configuration's digest.
pub(super) async fn is_public(reference: &str, image: ImageId) -> bool {
    let source = format!("docker://{}", without_tag(reference));
    let output = skopeo().args(["inspect", "--no-creds", "--config", "--raw", &source]).output().await;
    output.is_ok_and(|output| output.status.success() && ImageId(Sha256::digest(&output.stdout).into()) == image)
}

/// Copies an image to a destination of skopeo's. `beside` is where it keeps what is on its way.
///
/// # Errors
/// [`ErrorKind::Pull`] with skopeo's reason, [`ErrorKind::Program`] without skopeo.
async fn pull(reference: &str, logins: Logins<'_>, beside: &Path, destination: String) -> Result<(), ErrorKind> {
    let refused = |reason: String| ErrorKind::Pull { reference: reference.to_owned(), reason };
    let mut command = skopeo();
    command.arg("--tmpdir").arg(beside).args(["copy", "--quiet", "--retry-times", RETRIES]);
    match logins {
        Logins::Hosts => &mut command,
        Logins::InFile(file) => command.arg("--src-authfile").arg(file),
        Logins::None => command.arg("--src-no-creds"),
    };
    command.arg(format!("docker://{}", without_tag(reference))).arg(destination);
    let output = command.output().await.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => ErrorKind::Program { program: "skopeo", reason: MISSING.into() },
        _ => refused(format!("skopeo: {error}")),
    })?;
    if output.status.success() { Ok(()) } else { Err(refused(why(&String::from_utf8_lossy(&output.stderr)))) }
}

/// Drops the tag beside a digest. Docker ignores it, and skopeo refuses it.
fn without_tag(reference: &str) -> String {
    let Some((tagged, digest)) = reference.split_once('@') else { return reference.to_owned() };
    let name = tagged.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).map_or(tagged, |(name, _)| name);
    format!("{name}@{digest}")
}

/// The last thing that skopeo says, without time and level.
fn why(stderr: &str) -> String {
    let last = stderr.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("skopeo gave no reason");
    last.split_once(" msg=").map_or(last, |(_, message)| message.trim_matches('"')).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_replaces_the_tag() {
        assert_eq!(without_tag("host:5000/db:17@sha256:00"), "host:5000/db@sha256:00");
        ["host:5000/db@sha256:00", "db:17"].iter().for_each(|kept| assert_eq!(without_tag(kept), *kept));
    }

    #[test]
    fn a_reason_is_told_without_what_surrounds_it() {
        let stderr = "time=\"2026-12-17T20:00:00Z\" level=fatal msg=\"initializing source: connection refused\"\n\n";
        assert_eq!(why(stderr), "initializing source: connection refused");
        assert_eq!(why("killed\n"), "killed");
        assert_eq!(why(""), "skopeo gave no reason");
    }
}
