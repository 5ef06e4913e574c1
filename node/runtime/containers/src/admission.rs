//! The [`Gate`] that holds the engine to the verdict of the admission [`Policy`].
//!
//! Invariant: a site's runtime creates a container only while an [`Admitted`] for exactly that specification exists, and only
//! [`Gate::admit`] makes one.

use std::sync::{Arc, Weak};

pub use godwit_admission::*;
pub use godwit_options::Refusal;
use parking_lot::Mutex;

use super::{Deploy, ErrorKind};

/// The site's policy, and the specifications that are admitted at present. Clones share them.
#[derive(Clone)]
pub struct Gate {
    policy: Arc<Policy>,
    admitted: Arc<Mutex<Vec<Weak<Verdict>>>>,
}

struct Verdict {
    deploy: Deploy,
    limits: SiteLimits,
}

/// The proof that a specification was admitted. Hold it until the runtime has created the container.
#[must_use = "the runtime refuses the container once this is dropped"]
pub struct Admitted {
    verdict: Arc<Verdict>,
}

impl Admitted {
    pub fn limits(&self) -> &SiteLimits {
        &self.verdict.limits
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("policy", &self.policy).finish_non_exhaustive()
    }
}

impl Gate {
    pub fn new(policy: Policy) -> Self {
        Self { policy: Arc::new(policy), admitted: Arc::default() }
    }

    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Judges the specification that the engine is to be given.
    pub fn admit(&self, request: &Request, deploy: &Deploy) -> Result<Admitted, Refusal> {
        self.policy.admit_devices(request, &deploy.options.host.device_needs(deploy.gpu))?;
        self.policy.admit_lan_address(request, deploy.options.network.lan_address)?;
        let limits = self.policy.admit(request, self.policy.demands(&deploy.options))?;
        let limits = SiteLimits { verifies_checkpoint: request.verifies_checkpoint, ..limits };
        let verdict = Arc::new(Verdict { deploy: deploy.clone(), limits });
        let mut admitted = self.admitted.lock();
        admitted.retain(|earlier| earlier.strong_count() > 0);
        admitted.push(Arc::downgrade(&verdict));
        Ok(Admitted { verdict })
    }

    /// The proof for a specification that is about to be created.
    pub fn proof_of(&self, deploy: &Deploy) -> Result<Admitted, ErrorKind> {
        let admitted = self.admitted.lock();
        let verdict = admitted.iter().filter_map(Weak::upgrade).find(|verdict| verdict.deploy == *deploy);
        let unjudged = || ErrorKind::Unsupported("this site has not admitted the specification".into());
        verdict.map(|verdict| Admitted { verdict }).ok_or_else(unjudged)
    }
}

impl Deploy {
    /// The deployment with a value for each limit that has a ceiling, so that it inherits no higher one from its engine.
    pub fn within(&self, limits: &SiteLimits) -> Self {
        let mut deploy = self.clone();
        if let Some((cpu, memory)) = limits.ceiling {
            deploy.cpu = if deploy.cpu.0 == 0 { cpu } else { deploy.cpu };
            deploy.memory = if deploy.memory.0 == 0 { memory } else { deploy.memory };
        }
        for (name, ulimit) in limits.default_ulimits() {
            deploy.options.ulimits.entry(name.clone()).or_insert(ulimit);
        }
        deploy
    }
}
