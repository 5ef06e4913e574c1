//! Reports the keys of a service that a mesh does not honour, by their effect in `docker compose up`.

use super::Service;
use super::keys::Keys;

/// These change neither the container's isolation nor its behaviour.
const HARMLESS: &[(&str, &str)] = &[
    ("annotations", "the sites' runtimes read none"),
    ("attach", "`godwit logs` shows the output"),
    ("cpu_count", "it is for Windows; use `cpus`"),
    ("cpu_percent", "it is for Windows; use `cpus`"),
    ("credential_spec", "it is for Windows"),
    ("develop", "`godwit apply` watches no files"),
    ("expose", "it opens and closes no port"),
    ("isolation", "Linux has one kind"),
    ("mem_swappiness", "a container with a memory limit does not swap"),
    ("pull_refresh_after", "Compose ignores it too; use `pull_policy: every_12h`"),
];

/// The container runs without these, but not as in Compose.
const LOST: &[(&str, &str)] = &[
    ("blkio_config", "the service's disk traffic has no limit or weight"),
    ("domainname", "the service has no domain; put the full name into `hostname`"),
    ("mac_address", "the service gets another MAC address, which follows from its IPv4 address"),
    ("oom_kill_disable", "the kernel kills the service when it lacks memory"),
    ("oom_score_adj", "on a full site the containers without a memory limit are killed first, whatever this says"),
];

const NO_HOOKS: &str = "no hook is run; do its work in the entry point, or in a service that others wait for";
const NO_REAL_TIME: &str = "a site gives no real-time CPU budget";

/// No project runs with these.
const REFUSED: &[(&str, &str)] = &[
    ("cgroup_parent", "each site chooses the cgroup; use `cpus` and `mem_limit`"),
    ("cpu_rt_period", NO_REAL_TIME),
    ("cpu_rt_runtime", NO_REAL_TIME),
    ("models", "a site has no model runner; run one as a service"),
    ("post_start", NO_HOOKS),
    ("pre_start", NO_HOOKS),
    ("pre_stop", NO_HOOKS),
    ("provider", "a service must be a container"),
    ("storage_opt", "only guests have a disk limit, by the site's setting `guest_disk_mb`"),
    (
        "use_api_socket",
        "set `x-godwit.docker_api` to read the mesh, or bind /var/run/docker.sock, which pins the service",
    ),
];

const TERMINAL: [(&str, &str); 2] = [
    ("stdin_open", "the service has no input, so a program that reads it may exit at once; use `godwit exec`"),
    ("tty", "the service has no terminal, so a shell as its command exits at once; use `godwit exec`"),
];

/// Follows the readers of ports and of the health check.
pub(super) fn report(Service { deploy, .. }: &Service, keys: &mut Keys<'_>) {
    HARMLESS.iter().for_each(|(key, why)| keys.ignore(key, why));
    LOST.iter().for_each(|(key, lost)| keys.lose(key, lost));
    REFUSED.iter().for_each(|(key, why)| keys.refuse(key, why));
    // Here 0 is a CPU's number.
    if keys.text("cpuset").is_some_and(|cpus| !cpus.is_empty()) {
        keys.loss("cpuset", "the service runs on all CPUs of its site; use `cpus`");
    }
    report_logging(keys.child("logging"));

    // Many files ask for a terminal by habit, for a server that reads no input.
    let options = &deploy.options;
    let is_server = !deploy.ports.is_empty() || !options.network.any_ports.is_empty() || options.health.is_some();
    for (key, lost) in TERMINAL {
        match keys.flag(key) {
            Some(true) if is_server => keys.findings.unlikely_loss(&keys.path_of(key), lost),
            Some(true) => keys.loss(key, lost),
            _ => {}
        }
    }
}

fn report_logging(mut logging: Keys<'_>) {
    match logging.text("driver").as_deref() {
        None | Some("" | "json-file" | "local") => logging.ignore("options", "the site rotates the log"),
        Some("none") => logging.loss("", "the output is kept in a log, which travels with the container"),
        Some(driver) => logging.loss("", &format!("{driver} gets no output; only `godwit logs` has it")),
    }
    logging.take("options");
}

#[cfg(test)]
mod tests {
    use super::super::Project;
    use super::super::tests::load;

    fn with(keys: &str) -> Project {
        let file = format!(
            "services: {{ a: {{ image: i, {keys} }}, b: {{ image: i }} }}
volumes:
  memory: {{ driver_opts: {{ type: tmpfs, device: tmpfs }}, labels: [a=b] }}
  sized: {{ driver_opts: {{ size: 1 }} }}
  bound: {{ driver_opts: {{ o: 'bind,ro', device: /srv }} }}"
        );
        load(&[("compose.yaml", file.as_bytes())]).unwrap()
    }

    #[test]
    fn a_key_that_changes_what_runs_is_a_loss() {
        for (keys, lost) in [
            ("domainname: lan", "a.domainname"),
            ("cpuset: '0'", "a.cpuset"),
            ("tty: true", "a.tty"),
            ("logging: { driver: syslog, options: { tag: a } }", "a.logging"),
            ("deploy: { resources: { limits: { pids: 9 } } }", "limits.pids"),
            ("mem_limit: 1g, memswap_limit: 2g", "a.memswap_limit"),
            ("stop_grace_period: 1h", "a.stop_grace_period"),
            ("volumes: ['./a:/a:rshared']", "bind.propagation"),
            ("volumes: [{ type: volume, target: /a, read_only: true }]", "volumes.read_only"),
            ("volumes: ['memory:/a']", "memory.driver_opts"),
            ("volumes: ['sized:/a']", "sized.driver_opts.size"),
            ("volumes: ['bound:/a']", "bound.driver_opts.o"),
        ] {
            let losses = with(keys).losses;
            assert!(matches!(&losses[..], [one] if one.key.ends_with(lost) && !one.tolerated), "{keys}: {losses:?}");
        }
    }

    #[test]
    fn a_value_that_asks_for_nothing_is_no_loss() {
        let keys = "domainname: '', tty: false, pids_limit: -1, cpu_shares: 1024, oom_score_adj: 0, post_start: [], \
            mem_limit: 1g, memswap_limit: 1024m, logging: { driver: json-file, options: { max-size: 1m } }";
        assert_eq!(with(keys).losses, []);
    }

    #[test]
    fn nothing_is_said_of_a_service_that_does_not_run() {
        for off in ["profiles: [tools]", "scale: 0"] {
            let project =
                with(&format!("{off}, tty: true, environment: {{ A: 022 }}, volumes: ['./r:/r', 'memory:/m']"));
            assert_eq!((project.notes, project.losses), (vec![], vec![]), "{off}");
        }
    }

    #[test]
    fn a_tmpfs_can_be_read_only() {
        let project = with("volumes: [{ type: tmpfs, target: /a, read_only: true }]");
        assert_eq!(project.services[0].deploy.options.tmpfs["/a"], "ro");
    }
}
