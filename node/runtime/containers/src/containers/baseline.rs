//! Chooses the baseline with which a container starts: its own, its group's, or the site's default.

use std::collections::HashMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::sync::{Arc, OnceLock, Weak};

use godwit_options::BaselineChoice;
use godwit_protocol::ContainerId;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::container::Kind;
use godwit_protocol::machine::{Baseline, Machine, ProcessNeeds};
use parking_lot::Mutex;

use super::{Config, Containers};
use crate::ErrorKind;
use crate::disk::{read_json, write_json_synced};
use crate::engine::Container;
use crate::monitor::machine::ThisMachine;

/// Lists the machines of the sites that may run a container, with `None` for each that has not been heard. The constraints are
/// those of a container that the ledger does not have yet.
type AllowedMachines = dyn Fn(ContainerId, Option<&Constraints>) -> Vec<Option<Machine>> + Send + Sync;

/// The site's knowledge for the choice of baselines.
#[derive(Default)]
pub struct Baselines {
    /// The site's default, and its view of the mesh.
    site: OnceLock<(BaselineChoice, Box<AllowedMachines>)>,
    deploying: Mutex<HashMap<ContainerId, Weak<Constraints>>>,
}

impl std::fmt::Debug for Baselines {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Baselines").finish_non_exhaustive()
    }
}

impl Baselines {
    /// Precedes the first start.
    pub fn set_site(&self, default: BaselineChoice, allowed: Box<AllowedMachines>) {
        self.site.get_or_init(|| (default, allowed));
    }

    /// Notes the constraints of a container that starts before its registration, for as long as the result lives.
    #[must_use]
    pub fn deploying(&self, container: ContainerId, constraints: Constraints) -> Arc<Constraints> {
        let (constraints, mut deploying) = (Arc::new(constraints), self.deploying.lock());
        deploying.retain(|_, noted| noted.strong_count() > 0);
        deploying.insert(container, Arc::downgrade(&constraints));
        constraints
    }

    /// The baseline `mesh`. After a power cut a container starts before the other sites are heard, so its last one stands for them.
    fn of_mesh(&self, config: &Config, container: ContainerId, here: &Machine) -> Baseline {
        let constraints = self.deploying.lock().get(&container).and_then(Weak::upgrade);
        let machines =
            self.site.get().map(|(_, allowed)| allowed(container, constraints.as_deref())).unwrap_or_default();
        let (directory, heard) = (config.files_dir(container), Baseline::shared_by(here, machines.iter().flatten()));
        let file = directory.join("baseline.json");
        let last: Option<Baseline> = read_json(&file).ok().flatten();
        let baseline = last.filter(|_| machines.contains(&None)).map_or(heard, |last| last.common(heard));
        if last != Some(baseline) {
            let _ = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
            if let Err(cause) = write_json_synced(&file, &baseline) {
                tracing::warn!(%container, %cause, "cannot keep the container's baseline for its next start");
            }
        }
        baseline
    }
}

impl Containers {
    pub(crate) fn with_baselines(self, baselines: &Arc<Baselines>) -> Self {
        Self { baselines: Arc::clone(baselines), ..self }
    }

    /// The needs of a container that is about to start, if it gets a baseline. At a site that cannot apply one it starts without:
    /// a move or a takeover may have brought it here, and it must run.
    pub(super) async fn needs_at_start(&self, found: &Container) -> Result<Option<ProcessNeeds>, ErrorKind> {
        let Some(deploy) = found.spec().ok().map(|spec| spec.deploy).filter(|_| !self.engine.has_pods()) else {
            return Ok(None);
        };
        let own = deploy.options.host.baseline.or_else(|| self.baseline_of_group(&deploy));
        let has_devices = deploy.gpu > 0 || !deploy.options.host.device_kinds.is_empty();
        let takes_default = deploy.kind == Kind::Stateful && deploy.options.pinned_because().is_none() && !has_devices;
        let default = self.baselines.site.get().map(|(default, _)| *default).filter(|_| takes_default);
        let Some(choice) = own.or(default).filter(|choice| *choice != BaselineChoice::Host) else { return Ok(None) };
        // Only our OCI runtime starts a supervisor.
        match self.engine.can_reenter(found).await {
            Err(ErrorKind::Unsupported(_)) if own.is_none() => return Ok(None),
            checked => checked?,
        }
        let (container, here) = (deploy.container, ThisMachine::with(&self.config.criu).await.machine());
        let baseline = choice.resolve(|| self.baselines.of_mesh(&self.config, container, &here));
        let warn =
            |misfit: &_| tracing::warn!(%container, "a container starts without its baseline: this site {misfit}");
        Ok(baseline.and_then(|baseline| here.needs_under(baseline).inspect_err(warn).ok()))
    }
}
