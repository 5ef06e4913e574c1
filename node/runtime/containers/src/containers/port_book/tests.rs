//! The book, with a test double for the engine and for the ledger. As root: each test has a network namespace of its own.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use godwit_dataplane::nft;
use godwit_dataplane::zone::Zone;
use godwit_protocol::Hash;

use super::*;
use crate::containers::Containers;
use crate::containers::testing::containers;
use crate::spec::tests::spec;
use crate::{Protocol, State};

/// The id of the engine's container.
const OWN: u8 = 7;

/// A ledger that has the containers below 200, except those that a test removes. Those from 100 on are a tenant's.
#[derive(Clone, Default)]
struct Ledger {
    removed: Arc<Mutex<Vec<u8>>>,
}

impl PortOwners for Ledger {
    fn owner(&self, ContainerId([number, ..]): ContainerId) -> PortOwner {
        let is_tenants = (100..200).contains(&number);
        let zone = if is_tenants { Zone::Tenant(Hash([1; 32])) } else { Zone::Homeless };
        PortOwner { name: Some(format!("c{number}")), zone, is_sites_own: !is_tenants }
    }

    fn is_registered(&self, ContainerId([number, ..]): ContainerId) -> bool {
        number < 200 && !self.removed.lock().contains(&number)
    }

    fn publishes(&self, _: ContainerId, _: &Port, _: &[IpAddr]) -> bool {
        true
    }

    fn container_at(&self, address: Address) -> Option<ContainerId> {
        Some(id(address.0.octets()[3]))
    }

    fn is_godwits(&self, port: &Port) -> bool {
        port.site == 53
    }
}

const fn id(number: u8) -> ContainerId {
    ContainerId([number; 16])
}

fn address(number: u8) -> Address {
    Address(Ipv4Addr::new(192, 0, 2, number))
}

const fn port(site: u16) -> Port {
    Port { site, container: 80, protocol: Protocol::Tcp }
}

fn deploy(number: u8, ports: &[u16]) -> Deploy {
    let ports = ports.iter().copied().map(port).collect();
    Deploy { container: id(number), address: address(number), ports, ..spec().deploy }
}

fn is_free(port: u16) -> bool {
    // Another test's child process has a copy of each socket until its `exec`.
    (0..50).any(|_| {
        let is_free = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok();
        std::thread::sleep(Duration::from_millis(if is_free { 0 } else { 10 }));
        is_free
    })
}

struct Site {
    containers: Containers,
    book: Arc<PortBook>,
    ledger: Ledger,
}

impl Site {
    /// A daemon whose engine has the container [`OWN`] with port 8080 in this state, or none.
    fn start(directory: &Path, state: Option<State>) -> Self {
        let (mut containers, ledger) = (containers(directory, state.unwrap_or(State::Absent)), Ledger::default());
        containers.idle_mut().is_gone = state.is_none();
        let book = Arc::new(PortBook::open(&containers.config, Box::new(ledger.clone())));
        Self { containers: containers.with_port_book(Some(Arc::clone(&book))), book, ledger }
    }

    /// Ends the daemon, and starts one whose engine has no container.
    fn restart(self, directory: &Path, is_reboot: bool) -> Self {
        let ports: Vec<_> = self.book.state.lock().applied.iter().map(|row| row.port).collect();
        drop(self);
        assert!(ports.into_iter().all(is_free));
        if is_reboot {
            fs::remove_file(directory.join("ports.json")).unwrap();
        }
        Self::start(directory, None)
    }

    /// Sets the home and entry ports, each with its container's number.
    async fn want(&self, ports: &[(u8, u16)]) {
        let wanted = |&(number, site): &(u8, u16)| WantedPort {
            holder: id(number),
            port: port(site),
            addresses: Vec::new(),
            servers: Servers::Container(address(number)),
        };
        self.set(ports.iter().map(wanted).collect(), Vec::new()).await;
    }

    async fn set(&self, ports: Vec<WantedPort>, substitutes: Vec<Substitute>) {
        let wanted = WantedPorts { ports, substitutes, source: [198, 51, 100, 1].into(), hosts: BTreeSet::new() };
        self.containers.set_wanted_ports(wanted).await.unwrap();
    }

    async fn leave(&self, number: u8) {
        self.containers.keep_ports(id(number)).await.unwrap();
        self.containers.unbook_ports(id(number)).await.unwrap();
    }

    /// The kernel's rows, each as the number of the container that gets its new connections, and its port.
    fn rows(&self) -> Vec<(u8, u16)> {
        let rows = self.book.state.lock().applied.clone();
        rows.iter().map(|row| (row.pool.chosen.first().map_or(0, |server| server.container.0[0]), row.port)).collect()
    }

    /// What a container's first port waits for.
    fn conflict(&self, number: u8) -> Option<PortConflict> {
        self.book.lines().into_iter().find(|line| line.holder == id(number)).expect("it has a claim").conflict
    }

    async fn refusal(&self, deploy: Deploy) -> String {
        self.containers.book_ports(&deploy).await.unwrap_err().to_string()
    }

    /// A review after this time.
    async fn review(&self, later: Duration) {
        self.book.state.lock().settle(Instant::now() + later);
        self.book.commit().await.unwrap();
    }
}

fn apart(test: impl AsyncFnOnce(&Path) + Send) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            godwit_dataplane::testing::ip("link set lo up");
            let directory = tempfile::tempdir().unwrap();
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap()
                .block_on(test(directory.path()));
        });
    });
}

#[test]
fn a_row_stays_the_same_while_its_container_leaves_and_returns() {
    apart(async |directory| {
        let site = Site::start(directory, None);
        site.want(&[]).await;
        // The first port has its home here.
        site.containers.book_ports(&deploy(20, &[9000, 9001])).await.unwrap();
        let table = site.book.state.lock().table();
        let is_unchanged = || site.book.state.lock().table() == table;
        site.want(&[(20, 9000)]).await;
        site.containers.keep_ports(id(20)).await.unwrap();
        assert!(is_unchanged());
        site.containers.unbook_ports(id(20)).await.unwrap();
        assert!(is_unchanged() && !is_free(9001));
        site.containers.book_ports(&deploy(20, &[9000, 9001])).await.unwrap();
        site.containers.confirm_ports(id(20));
        assert!(is_unchanged());
        assert!(nft::run(&["list", "ruleset"], "").await.unwrap().contains("9001"));

        site.containers.unbook_ports(id(20)).await.unwrap();
        assert_eq!(site.rows(), [(20, 9000)]);
        site.ledger.removed.lock().push(20);
        site.containers.close_stale_ports(address(20)).await;
        assert!(site.rows().is_empty() && is_free(9000) && is_free(9001));
    });
}

#[test]
fn a_home_port_stays_with_its_holder_over_a_reboot_and_a_refusal_names_that_to_its_owner() {
    apart(async |directory| {
        let site = Site::start(directory, None);
        site.want(&[(21, 9000)]).await;
        let site = site.restart(directory, true);
        assert!(!is_free(9000), "it is reserved before the engine and the ledger are heard");
        site.want(&[(20, 9000), (21, 9000)]).await;
        assert_eq!(site.rows(), [(21, 9000)]);
        assert_eq!(site.conflict(20), Some(PortConflict::Container { holder: id(21), reason: Reason::Wanted }));
        assert!(site.refusal(deploy(200, &[9000])).await.contains("by c21, whose home"));
        assert!(site.refusal(deploy(100, &[9000])).await.contains("by another container"));
        site.want(&[(20, 9000)]).await;
        assert_eq!(site.rows(), [(20, 9000)]);
    });
}

#[test]
fn a_former_port_is_forwarded_until_a_reboot_and_kept_for_its_tenant_beyond_it() {
    apart(async |directory| {
        let site = Site::start(directory, None);
        site.want(&[]).await;
        site.containers.book_ports(&deploy(100, &[9000, 9001, 9002])).await.unwrap();
        site.leave(100).await;
        // An arrival that is aborted gives the port back.
        site.containers.book_ports(&deploy(101, &[9000])).await.unwrap();
        assert_eq!(site.rows()[0], (101, 9000));
        site.containers.unbook_ports(id(101)).await.unwrap();

        let site = site.restart(directory, false);
        site.want(&[]).await;
        assert_eq!(site.rows(), [(100, 9000), (100, 9001), (100, 9002)]);
        let site = site.restart(directory, true);
        site.want(&[]).await;
        assert!(site.rows().is_empty() && is_free(9000));
        assert!(site.refusal(deploy(20, &[9000])).await.contains("another container, which has moved away"));
        site.containers.reserve_for_standby(&deploy(20, &[9000])).await.unwrap_err();
        site.containers.book_ports(&deploy(101, &[9001])).await.unwrap();
        site.containers.book_ports(&deploy(200, &[9002])).await.unwrap();
        assert!(site.refusal(deploy(102, &[53])).await.contains("port 53"));
    });
}

#[test]
fn a_program_of_the_host_fails_a_deployment_and_a_takeover_gets_the_port_later() {
    apart(async |directory| {
        let (site, program) = (Site::start(directory, None), TcpListener::bind("127.0.0.1:9001").unwrap());
        site.want(&[]).await;
        assert_eq!(site.book.conflict(id(20), port(9001), &[]), Some(PortConflict::HostProgram));
        assert_eq!(site.refusal(deploy(20, &[9000, 9001])).await, "port 9001 is already used on this site");
        assert!(is_free(9000) && site.book.lines().is_empty());

        let taken_over = deploy(20, &[9001, 9002]);
        site.containers.reserve_for_standby(&taken_over).await.unwrap_err();
        assert!(site.rows().is_empty() && !is_free(9002));
        assert!(site.refusal(deploy(21, &[9002])).await.contains("by c20, whose standby"));
        site.containers.takeovers().insert(id(20), directory.to_owned());
        site.containers.book_ports(&taken_over).await.unwrap();
        assert_eq!((site.rows(), site.conflict(20)), (vec![(20, 9002)], Some(PortConflict::HostProgram)));
        // An update of something else does not fail for that port.
        site.containers.rebook_ports(&taken_over, false).await.unwrap();
        drop(program);
        assert!(is_free(9001));
        site.review(Duration::ZERO).await;
        assert_eq!(site.rows(), [(20, 9001), (20, 9002)]);
    });
}

#[test]
fn an_entry_port_leaves_a_program_of_the_host_time_to_restart() {
    apart(async |directory| {
        let (site, program) = (Site::start(directory, None), TcpListener::bind("0.0.0.0:9000").unwrap());
        site.want(&[(20, 9000)]).await;
        // The program is last seen in the future, so that a slow machine does not let the time pass.
        site.review(Duration::from_secs(600)).await;
        drop(program);
        site.review(Duration::ZERO).await;
        assert!(site.rows().is_empty() && is_free(9000));
        site.review(Duration::from_secs(620)).await;
        assert_eq!(site.rows(), [(20, 9000)]);
    });
}

#[test]
fn a_stopped_container_keeps_its_port_and_refuses_clients_until_it_starts() {
    apart(async |directory| {
        let (site, own) = (Site::start(directory, Some(State::Ended { code: 0 })), spec().deploy.address);
        site.want(&[]).await;
        assert!(site.refusal(deploy(200, &[8080])).await.contains("by c7, which is here"));
        let is_refused = async || {
            site.containers.review_residents(&site.book, &HashSet::new(), true).await.unwrap();
            site.book.state.lock().table().unwrap().refused.contains(&own.0)
        };
        assert!(is_refused().await);
        let starting = site.containers.admit_clients(own).await;
        assert!(!is_refused().await);
        drop(starting);
        assert!(is_refused().await);
        site.containers.set_frozen(id(OWN), true).unwrap();
        assert!(!is_refused().await, "the clients of a container that moves wait");
    });
}

#[test]
fn a_substitute_keeps_its_connections_until_it_is_removed() {
    apart(async |directory| {
        let site = Site::start(directory, Some(State::Running));
        let members = || site.book.state.lock().applied[0].pool.members.len();
        site.set(Vec::new(), vec![Substitute { of: id(OWN), container: id(20), address: address(20) }]).await;
        assert_eq!((site.rows(), members()), (vec![(20, 8080)], 2));
        site.want(&[]).await;
        assert_eq!((site.rows(), members()), (vec![(OWN, 8080)], 2));
        site.ledger.removed.lock().push(20);
        site.want(&[]).await;
        assert_eq!(members(), 1);
    });
}

#[test]
fn the_ports_of_an_earlier_release_are_taken_over_without_a_gap_also_after_a_crash() {
    apart(async |directory| {
        let state = directory.join("state");
        fs::create_dir_all(state.join("withheld")).unwrap();
        let json = |site| serde_json::json!(port(site));
        let files = [
            (
                "entry-ports.json".to_owned(),
                serde_json::json!([{ "container": id(20), "address": address(20), "port": json(9000) }]),
            ),
            (
                "former-ports.json".to_owned(),
                serde_json::json!([{ "container": id(100), "address": address(100), "port": ["tcp", 9001] }]),
            ),
            (format!("withheld/{}", id(22)), serde_json::json!({ "ports": [json(9003)], "taken": [json(9003)] })),
        ];
        files.iter().for_each(|(name, text)| fs::write(state.join(name), text.to_string()).unwrap());
        let proxy = TcpListener::bind("0.0.0.0:9003").unwrap();
        let attached = || {
            let site = Site::start(directory, None);
            let found =
                |number, is_running| Found { deploy: deploy(number, &[9003]), is_running, is_engine_bound: true };
            site.book.attach(
                vec![found(21, false), found(22, true), found(23, true)],
                |_| false,
                &[(address(24), port(9002))],
            );
            site
        };
        drop(attached());
        assert!(is_free(9000) && is_free(9002));
        let site = attached();
        site.want(&[(20, 9000), (25, 9000)]).await;
        let rows = [(20, 9000), (24, 9002), (23, 9003)];
        assert_eq!(site.rows(), rows);
        let proxied = || site.book.state.lock().table().unwrap().proxied;
        assert_eq!(proxied(), [(Protocol::Tcp, 9003)].into());
        assert!(site.refusal(deploy(26, &[9001])).await.contains("moved away"));
        assert!(files.iter().all(|(name, _)| !state.join(name).exists()));

        // Docker's proxy may end after its container.
        site.containers.unbook_ports(id(21)).await.unwrap();
        site.containers.unbook_ports(id(22)).await.unwrap();
        site.leave(23).await;
        assert!(proxied().is_empty());
        assert_eq!(site.rows(), rows);
        drop(proxy);
        assert!(is_free(9003));
        site.review(Duration::ZERO).await;
        assert!(site.rows() == rows && !is_free(9003));
    });
}

#[test]
fn a_site_opens_a_thousand_ports() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    apart(async |directory| {
        let (site, ports) = (Site::start(directory, None), Vec::from_iter((10_000..11_000).map(|port| (20, port))));
        site.want(&ports).await;
        let site = site.restart(directory, false);
        site.want(&ports).await;
        assert_eq!(site.rows(), ports);
    });
}
