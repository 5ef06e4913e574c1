//! Gives a service its further containers, `PROJECT-SERVICE-2` and so on. All have the service's aliases. A service that
//! becomes a fleet does without them.

use godwit_protocol::bounded::Text;

use super::Service;
use super::keys::Findings;
use super::service::shortened;

/// The label of a further replica, with the name of its service's first container.
pub const REPLICA_OF: &str = "godwit.compose.replica-of";

/// The most further replicas in a project. Each holds a copy of its service's files.
const FURTHER_MAX: usize = 256;

/// The replicas after each service's first.
pub(super) fn further(project: &str, services: &[Service], findings: &Findings) -> Vec<Service> {
    let mut further = Vec::new();
    for first in services.iter().filter(|service| service.replicas > 1) {
        let fail = |reason: &str| findings.error(&format!("services.{}", first.name), reason);
        if further.len() + first.replicas - 1 > FURTHER_MAX {
            fail(&format!("a project has at most {FURTHER_MAX} replicas beyond each service's first"));
        } else if first.container_name() != shortened(format!("{project}-{}", first.name)) {
            fail("replicas cannot share a `container_name`");
        } else if first.deploy.options.network.lan_address.is_some() {
            fail("replicas cannot share a LAN address: give it to a proxy in front of them");
        } else if !first.shares_host_port() {
            further.extend((2..=first.replicas).map(|number| replica(project, first, number)));
        }
    }
    further
}

fn replica(project: &str, first: &Service, number: usize) -> Service {
    let mut replica = Service { replica_name: format!("{}-{number}", first.name), fixed_ports: None, ..first.clone() };
    let name = shortened(format!("{project}-{}", replica.replica_name));
    replica.deploy.name = Some(Text::clipped(&name));
    replica.deploy.options.volume_prefix = Some(name);
    replica.deploy.options.labels.insert(REPLICA_OF.to_owned(), first.container_name());
    replica
}
