//! Runs the target's verifier at the source, so that a container which the target would refuse resumes at once.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::socket_bundle;
use godwit_checkpoint::inventory::{Obstacle, ObstacleKind, Remedy, Terms};
use godwit_options::capability_bits;
use godwit_verify::Fresh;
use oci_spec::runtime::Spec as Bundle;

use super::process::Init;
use crate::ErrorKind;

/// What the verifier compares a container's images with. It is gathered before the freeze.
pub(crate) struct Rehearsal {
    fresh: Fresh,
    /// Whether the target verifies. A test's build verifies every move, and only logs what it would refuse.
    is_enforced: bool,
    run: PathBuf,
}

impl Rehearsal {
    /// Blocks. `run` is the site's run directory.
    pub fn prepare(bundle: &Bundle, init: Init, terms: Terms, run: PathBuf) -> Result<Option<Self>, ErrorKind> {
        if !terms.is_verified && !cfg!(debug_assertions) {
            return Ok(None);
        }
        let sets = bundle.process().as_ref().and_then(|process| process.capabilities().as_ref());
        let bounding = sets.and_then(|sets| sets.bounding().as_ref()).into_iter().flatten();
        let capabilities = capability_bits(&Vec::from_iter(bounding.map(ToString::to_string)));
        let fresh =
            godwit_oci::verifier::describe_running(init.pid, bundle, capabilities.map_err(ErrorKind::Unsupported)?);
        let fresh = fresh.map_err(|error| ErrorKind::Unsupported(format!("cannot inspect the container: {error}")))?;
        Ok(Some(Self { fresh, is_enforced: terms.is_verified, run }))
    }

    /// Verifies the images of the frozen container. Blocks.
    pub fn check(&self, images: &Path) -> Result<(), ErrorKind> {
        let began = Instant::now();
        // The verifier reads the files that the target's CRIU will read.
        socket_bundle::unpack(images).map_err(ErrorKind::io("unpack the connections in", images))?;
        match godwit_verify::verify(images, &self.fresh) {
            Ok(_) => tracing::debug!(took = ?began.elapsed(), "containers.verified"),
            Err(refusal) if self.is_enforced => {
                let remedy = Remedy(ObstacleKind::Verifier, "use `migrate --restart`");
                return Err(Obstacle::of_container(format!("cannot take its memory there: {refusal}"), remedy).into());
            }
            Err(refusal) => tracing::info!(%refusal, "a site that verifies checkpoints would refuse this one"),
        }
        self.let_test_forge(images);
        Ok(())
    }

    /// In a test's build: if the run directory has the file `forge`, turns it into a link `forging` to the images, and waits
    /// until the test has removed that.
    fn let_test_forge(&self, images: &Path) {
        let link = self.run.join("forging");
        if cfg!(debug_assertions) && fs::remove_file(self.run.join("forge")).is_ok() {
            let _ = std::os::unix::fs::symlink(images, &link);
            while link.exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}
