//! The table of every way in against every asker and every privilege.
//!
//! Each cell begins with real evidence: a user at a site with a signed mandate. A command is built as its sender builds it, and a
//! container is admitted and registered by its home. `tests/lab/admission.rs` drives the
//! ways through running sites.

use std::process::Command as Program;
use std::sync::LazyLock;

use godwit_config::{Config, Setting};
use godwit_containers::admission::Privilege;
use godwit_ledger::testing::{Mesh, container, key, register, site};
use godwit_protocol::bounded::List;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Hash, Message, Signed};
use serde_json::{Value, json};

use super::*;
use crate::remote::wire::Command;
use crate::spec;

/// The judging site, two more of its operator's of which the second may send no commands, another operator's, and an observer.
const HERE: u8 = 0;
const SISTER: u8 = 1;
const MUTE: u8 = 2;
const FOREIGN: u8 = 3;
const OBSERVER: u8 = 4;

/// The table's columns: a user's site, role and tenant.
const ASKERS: [(u8, UserRole, Option<&str>); 9] = [
    (HERE, UserRole::Admin, None),
    (HERE, UserRole::Deployer, None),
    (HERE, UserRole::Deployer, Some("acme")),
    (SISTER, UserRole::Admin, None),
    (SISTER, UserRole::Deployer, None),
    (SISTER, UserRole::Deployer, Some("acme")),
    (MUTE, UserRole::Admin, None),
    (FOREIGN, UserRole::Admin, None),
    (FOREIGN, UserRole::Deployer, Some("acme")),
];

/// A way's name, its variant of [`Way`], the daemon's files that take it, a cell for each asker, and how it is taken.
///
/// A cell says whose grants hold: `A` an admin's, `L` an admin's if `admins_from` lists the site and else a deployer's, `D` a
/// deployer's, `G` a guest's. `X` is always refused, and `-` has no route.
type Row = (&'static str, &'static str, &'static [&'static str], &'static str, fn(&mut Case) -> Result<(), Refusal>);

#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("API, Compose, command, restore from a store", "Deploy", &["commands/execute", "backup_commands/restore"], "ADG LDG G GG", |it| it.deploy(&Way::Deploy(it.principal()))),
    ("for a tenant", "Deploy", &[], "GGG GGG G GG", |it| it.for_tenant().deploy(&Way::Deploy(it.principal()))),
    ("MobilePod", "Deploy", &[], "DDX DDX G GG", |it| it.as_pod().deploy(&Way::Deploy(it.principal()))),
    ("Compose's check", "Check", &["commands/execute", "backup_commands/restore", "backup_commands/restore_checks"], "ADG LDG G GG", |it| it.judge().check_new(&Way::Check(it.principal()), &it.deploy)),
    ("backup", "Backup", &["deployments/mod", "lifecycle/admission"], "ADG --- - --", |it| it.deploy(&Way::Backup(it.caller.clone()))),
    ("service", "Service", &["services/hosting"], "DD- DD- G G-", |it| it.deploy(&it.service("app:1", false))),
    ("exec", "Exec", &["commands/exec", "commands/execute", "commands/set_aside", "backup_commands/restore"], "ADG LDG G GG", |it| it.enter(Way::Exec)),
    ("update", "Update", &["commands/execute", "commands/trust", "revisions/mod"], "ADG LDG G GG", |it| it.enter(Way::Update)),
    ("revision", "Update", &["commands/execute", "revisions/mod", "lifecycle/updates/mod"], "ADG LDG G GG", |it| it.deploy(&Way::Update(it.principal()))),
    ("revision after a job's run", "Update", &["revisions/waiting", "revisions/waiting"], "ADG LDG G GG", |it| it.deploy(&Way::Update(it.principal()))),
    ("fleet's definition", "Update", &["fleets/define"], "ADG --- - --", |it| it.deploy(&Way::Update(it.principal()))),
    ("fleet's member", "Deploy", &["fleets/supply"], "ADG LDG - GG", |it| it.deploy(&Way::Deploy(it.definer()))),
    ("handoff", "Handoff", &["handoff/target"], "ADG LDG G GG", |it| it.arrive(Way::Handoff)),
    ("standby's bid", "Standby", &["failover/readiness"], "ADG LDG G GG", |it| it.registered().judge().check(&Way::Standby(container(1)), &container(1))),
    ("standby's store", "Standby", &["failover/readiness"], "ADG LDG G GG", |it| it.arrive(Way::Standby)),
    ("takeover", "Takeover", &["failover/recover"], "ADG LDG G GG", |it| it.arrive(Way::Takeover)),
    ("abandon --restart", "Restart", &["failover/recover"], "ADG LDG G GG", |it| it.arrive(Way::Restart)),
];

/// Options that need a grant, each with the end of the setting's name and the value that grants it.
fn privileged_options() -> Vec<(Value, &'static str, &'static str)> {
    let ulimit = |name: &str, hard: i64| json!({ "ulimits": { name: { "soft": 0, "hard": hard } } });
    let host = |key: &str, value: Value| json!({ "host": { key: value } });
    let bind = |read_only| host("binds", json!([{ "source": "/a", "target": "/a", "read_only": read_only }]));
    let device = json!([{ "source": "/dev/a", "target": "/dev/a", "permissions": "r" }]);
    let privileges = Privilege::ALL.into_iter().flat_map(|privilege| {
        let options = match privilege {
            Privilege::Realtime => vec![ulimit("rtprio", 99), ulimit("nice", 21)],
            Privilege::Ulimits => vec![ulimit("memlock", -1), ulimit("msgqueue", 819_201)],
            Privilege::HostPaths => vec![bind(true)],
            Privilege::Devices => vec![host("devices", device.clone()), host("device_rules", json!(["c 1:1 r"]))],
            Privilege::Privileged => vec![host("privileged", json!(true))],
            Privilege::HostNetwork => vec![host("namespaces", json!(["network"]))],
            Privilege::HostNamespaces => vec![host("namespaces", json!(["pid"]))],
            Privilege::Unconfined => vec![host("unconfined", json!(["seccomp"]))],
            Privilege::SharedIpc => vec![json!({ "group": { "name": "team", "provides_ipc": true } })],
            Privilege::DockerApi => Vec::new(),
            Privilege::Sysctls => vec![json!({ "sysctls": { "net.netfilter.nf_conntrack_max": "1" } })],
        };
        options.into_iter().map(move |options| (options, "privileges", privilege.name()))
    });
    ["ALL", "SYS_ADMIN"]
        .map(|name| (json!({ "cap_add": [name] }), "capabilities", name))
        .into_iter()
        .chain(privileges)
        .collect()
}

fn gate(settings: &[(&str, &str)]) -> Gate {
    let set = |(key, value): &(&str, &str)| Setting { flag: String::new(), key: (*key).into(), value: (*value).into() };
    let flags: Vec<Setting> = [("address", "192.0.2.9")].iter().chain(settings).map(set).collect();
    Gate::new(Config::load(Some("/dev/null".as_ref()), [], &flags).unwrap().admission)
}

/// The default settings with one image lent, and one more setting.
fn strict(key: &str, value: &str) -> Gate {
    gate(&[("guest_service_images", "app:1"), (key, value)])
}

/// One user's deployment, and the settings of the site that judges it.
#[derive(Clone)]
struct Case {
    state: State,
    at: u8,
    caller: Caller,
    deploy: Deploy,
    gate: Gate,
}

fn mesh() -> Mesh {
    let mut mesh = Mesh::new();
    let admit =
        godwit_protocol::record::membership::Change::Put(godwit_ledger::testing::member(OBSERVER, Role::Observer));
    mesh.say(0, mesh.membership(0, admit, &[0, 1, 2]));
    mesh
}

impl Case {
    fn new((at, role, tenant): (u8, UserRole, Option<&str>), options: &Value) -> Self {
        static DEFAULTS: LazyLock<(State, Gate)> = LazyLock::new(|| (mesh().state, gate(&[])));
        let (state, gate) = DEFAULTS.clone();
        let deploy = json!({ "image": "app:1", "cpu_m": 1, "memory_bytes": 1, "max_delay_ms": 1, "tenant": tenant, "options": options });
        let caller = Caller { name: "ana".into(), role, tenant: tenant.map(str::to_owned) };
        Self { state, at, caller, deploy: serde_json::from_value(deploy).unwrap(), gate }
    }

    fn for_tenant(&self) -> Self {
        Self { deploy: Deploy { tenant: Some(Text::clipped("acme")), ..self.deploy.clone() }, ..self.clone() }
    }

    fn as_pod(&self) -> Self {
        let (mut case, pod) = (self.clone(), json!({ "namespace": "a", "name": "a", "uid": "", "template": "" }));
        case.deploy.options.pod = serde_json::from_value(pod).unwrap();
        case
    }

    fn home(&self, at: u8) -> Home {
        let (operator, mandate) = (key(20 + u8::from(at == FOREIGN)), Mandate { site: site(at), commands: at != MUTE });
        let mandate = Signed::sign(&self.state.mesh(), &operator, mandate).unwrap().into_signed();
        Home { site: site(at), mandate: Some(mandate), tenant: self.deploy.tenant.clone() }
    }

    fn admission(&self, at: u8, gate: Gate) -> Admission {
        let operator = self.home(at).mandate.map(|mandate| mandate.author);
        Admission {
            me: site(at),
            operator,
            sources: None,
            hosting: Hosting::default(),
            gate,
            inherited: Inherited::default(),
            state: self.state.clone(),
        }
    }

    fn judge(&self) -> Admission {
        self.admission(HERE, self.gate.clone())
    }

    fn principal(&self) -> Principal {
        if self.at == HERE {
            return Principal::Local(self.caller.clone());
        }
        let (Home { mandate, tenant, .. }, user) = (self.home(self.at), command_user(&self.caller));
        let (addressee, nonce, operation) = (site(HERE), Hash::ZERO, List::default());
        Command { addressee, nonce, container: None, user, tenant, mandate, operation }.principal(site(self.at))
    }

    /// The user, as a fleet's revision records them.
    fn definer(&self) -> Principal {
        let way = Way::Update(Principal::Local(self.caller.clone()));
        let recorded = self.admission(self.at, self.gate.clone()).revised_as(&way, &self.deploy).unwrap();
        Principal::of_fleet(&self.home(self.at), &Attributes::default().with(&recorded))
    }

    fn service(&self, reference: &str, has_login: bool) -> Way {
        Way::Service(Box::new(self.home(self.at)), ServiceImage { reference: reference.into(), has_login })
    }

    fn spec(&self) -> godwit_containers::Deploy {
        let (name, address) = (register(1).name, register(1).address);
        spec::split(self.deploy.clone(), spec::Assigned { container: container(1), name, address, scope: Hash::ZERO }).0
    }

    fn deploy(&self, way: &Way) -> Result<(), Refusal> {
        let verdict = self.judge().admit_new(way, &self.deploy, &self.spec()).map(drop);
        assert_eq!(self.judge().check_new(way, &self.deploy), verdict);
        verdict
    }

    fn commit(&mut self, attributes: Attributes) {
        let (mut mesh, added) = (mesh(), self.deploy.options.added_capabilities());
        mesh.say(
            self.at,
            Message::Register(register(1)).with_attributes(attributes.with(&self.home(self.at)).with(&added)),
        );
        self.state = mesh.state;
    }

    /// Deploys the container at the user's own site, which grants everything.
    fn registered(&mut self) -> &mut Self {
        if self.state.container(&container(1)).is_none() {
            let privileges = Privilege::ALL.map(Privilege::name).join(",");
            let home =
                self.admission(self.at, gate(&[("guest_capabilities", "ALL"), ("guest_privileges", &privileges)]));
            let way = Way::Deploy(Principal::Local(self.caller.clone()));
            self.commit(home.admit_new(&way, &self.deploy, &self.spec()).unwrap().1);
        }
        self
    }

    fn arrive(&mut self, way: fn(ContainerId) -> Way) -> Result<(), Refusal> {
        self.registered().judge().admit(&way(container(1)), &self.spec(), None).map(drop)
    }

    /// Enters a container that this site's admin has deployed.
    fn enter(&mut self, way: fn(Principal) -> Way) -> Result<(), Refusal> {
        self.state = Self { at: HERE, caller: Caller::local(), ..self.clone() }.registered().state.clone();
        self.judge().check(&way(self.principal()), &container(1))
    }
}

#[test]
fn every_way_gives_every_asker_exactly_what_the_settings_grant() {
    let plain = (json!({ "cap_add": ["CHOWN"], "ulimits": { "nofile": { "soft": 1, "hard": 9 } } }), "privileges", "");
    for (options, setting, value) in privileged_options().into_iter().chain([plain]) {
        let pins = value.parse().is_ok_and(Privilege::pins);
        let at_least = |cells| if value == "shared-ipc" { "ALD" } else { cells };
        // Each configuration with the cells that it admits.
        let configurations = [
            (strict("admins_from", ""), at_least("A")),
            (strict("admins_from", &site(FOREIGN).to_string()), at_least("A")),
            (strict("admins_from", "all"), at_least("AL")),
            (strict(&format!("deployer_{setting}"), value), "ALD"),
            (strict(&format!("guest_{setting}"), value), "ALDG"),
        ];
        for (name, way, _, cells, take) in TABLE {
            let mut cells = cells.replace(' ', "");
            if pins && ["Backup", "Service", "Handoff", "Standby", "Takeover", "Restart"].contains(way) {
                cells = cells.replace(char::is_alphabetic, "X");
            }
            assert_eq!(cells.len(), ASKERS.len(), "{name}");
            if pins && *way == "Deploy" {
                // The site does not obey the last three.
                let unasked = cells.split_off(ASKERS.len() - 3);
                cells += &unasked.replace(char::is_alphabetic, "X");
            }
            for (asker, cell) in ASKERS.into_iter().zip(cells.chars()).filter(|(_, cell)| *cell != '-') {
                let mut case = Case::new(asker, &options);
                for (gate, admitted) in &configurations {
                    case.gate = gate.clone();
                    let refusal = take(&mut case).err().map(|refusal| refusal.to_string());
                    let place = format!("{name}, {asker:?}, {options}, {gate:?}: {refusal:?}");
                    assert_eq!(
                        refusal.is_none(),
                        admitted.contains(cell) || value.is_empty() && cell != 'X',
                        "{place}"
                    );
                    let Some(refusal) = refusal.filter(|_| cell != 'X') else { continue };
                    let named = format!("`{}_{setting}`", if cell == 'G' { "guest" } else { "deployer" });
                    assert!(refusal.contains(&named) && refusal.len() <= 200, "{place}");
                    assert_eq!(refusal.contains("`admins_from`"), cell == 'L', "{place}");
                }
            }
        }
    }
}

#[test]
fn no_setting_gives_the_docker_api_to_another_operator_or_a_site_without_commands() {
    for asker @ (at, ..) in ASKERS.into_iter().chain([(MUTE, UserRole::Deployer, Some("acme"))]) {
        let mut case = Case::new(asker, &json!({ "host": { "docker_api": "/docker.sock" } }));
        case.gate = strict("guest_privileges", if at == FOREIGN { "docker-api" } else { "ulimits" });
        let verdicts = [case.deploy(&Way::Deploy(case.principal())), case.arrive(Way::Handoff)];
        assert_eq!(verdicts.map(|verdict| verdict.is_ok()), [at <= SISTER; 2], "{asker:?}");
    }
}

/// The runtime creates nothing without a proof, and the daemon gets one only by naming a [`Way`].
#[test]
fn every_way_that_the_daemon_takes_has_a_row() {
    let grep = |pattern: &str| {
        let mut git = Program::new("git");
        git.args([
            "grep",
            "--untracked",
            "--no-color",
            "-woE",
            pattern,
            "--",
            "core/src",
            "daemon/src",
            ":!core/src/admission",
        ]);
        let found = git.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/..")).output().unwrap();
        let below_src = |line: &str| line.split_once("/src/").unwrap().1.to_owned();
        let mut lines: Vec<String> = String::from_utf8(found.stdout).unwrap().lines().map(below_src).collect();
        lines.sort();
        lines
    };
    let rows =
        TABLE.iter().flat_map(|(_, way, files, ..)| files.iter().map(move |file| format!("{file}.rs:Way::{way}")));
    let mut rows: Vec<String> = rows.collect();
    rows.sort();
    assert_eq!(grep("Way::[A-Za-z]+"), rows, "each way in needs a row in `TABLE`");
    assert_eq!(grep("Asker"), [""; 0], "only `admission` chooses an asker");
}

#[test]
fn a_borrowed_mandate_or_a_users_name_makes_no_admin() {
    let case = |asker| Case { gate: strict("admins_from", "all"), ..Case::new(asker, &json!({ "cap_add": ["ALL"] })) };
    let mut deployer = case((SISTER, UserRole::Deployer, None));
    deployer.caller.name = format!("{ADMIN_MARK}ana");
    deployer.deploy(&Way::Deploy(deployer.principal())).unwrap_err();
    let borrowed = Box::new(Home { site: site(FOREIGN), ..deployer.home(SISTER) });
    deployer.deploy(&Way::Deploy(Principal::Remote(borrowed, command_user(&Caller::local())))).unwrap_err();
}

#[test]
fn an_admins_container_gains_no_privilege_on_its_way() {
    let mut case = Case::new(ASKERS[0], &json!({}));
    case.registered().deploy.options.ulimits.insert("rtprio".into(), godwit_options::Ulimit { soft: 9, hard: 9 });
    assert!(case.arrive(Way::Handoff).unwrap_err().problem.contains("registered without"));
}

#[test]
fn guests_get_the_sites_limits_unless_its_own_operator_deployed_them_with_an_earlier_release() {
    let pids = |case: &Case| {
        let admission = case.admission(HERE, strict("guest_pids_limit", "50"));
        admission.admit(&Way::Handoff(container(1)), &case.spec(), None).unwrap().limits().pids
    };
    for asker @ (at, _, tenant) in ASKERS {
        let mut case = Case::new(asker, &json!({}));
        assert_eq!(pids(case.registered()), (at == FOREIGN || tenant.is_some()).then_some(50), "{asker:?}");
        case.commit(Attributes::default());
        assert_eq!(pids(&case), (at == FOREIGN).then_some(50), "{asker:?}");
    }
}

/// The judge after its first start with these settings. `has_run` says whether an earlier release has run there.
fn upgraded(case: &Case, has_run: bool, settings: &str) -> (Admission, tempfile::TempDir, Config) {
    let data = tempfile::tempdir().unwrap();
    let file = data.path().join("godwit.toml");
    std::fs::write(&file, format!("address = '192.0.2.9'\ndata_dir = '{}'\n{settings}", data.path().display()))
        .unwrap();
    if has_run {
        std::fs::write(data.path().join(godwit_config::storage::layout::BEGUN), "1").unwrap();
    }
    let config = Config::load(Some(&file), [], &[]).unwrap();
    let inherited = Inherited::open(&config, &case.state, site(HERE)).unwrap();
    (Admission { inherited, ..case.admission(HERE, Gate::new(config.admission.clone())) }, data, config)
}

#[test]
fn a_container_from_before_the_upgrade_keeps_what_the_former_defaults_granted_and_gains_nothing() {
    let mut case = Case::new((SISTER, UserRole::Deployer, None), &json!({ "cap_add": ["NET_ADMIN"] }));
    let arrives =
        |judge: &Admission, case: &Case| judge.admit(&Way::Takeover(container(1)), &case.spec(), None).is_ok();
    let (_, _data, config) = upgraded(&case, true, "");
    case.registered();
    let inherited = Inherited::open(&config, &case.state, site(HERE)).unwrap();
    assert!(!arrives(&Admission { inherited, ..case.judge() }, &case), "it was deployed after the upgrade");
    assert!(!arrives(&upgraded(&case, false, "").0, &case), "the site is new");
    assert!(!arrives(&upgraded(&case, true, "deployer_capabilities = []").0, &case), "the site has never granted it");

    let (judge, ..) = upgraded(&case, true, "");
    assert!(arrives(&judge, &case) && judge.check(&Way::Exec(case.principal()), &container(1)).is_err());
    case.deploy.options.cap_add = vec!["SYS_ADMIN".into()];
    assert!(!arrives(&judge, &case));
}

#[test]
fn a_guest_gets_no_gpu_unless_it_had_one_at_the_upgrade() {
    let arrives = |gpu_before, has_run, settings| {
        let mut case = Case::new((FOREIGN, UserRole::Admin, None), &json!({}));
        let (mut mesh, mut registered) = (mesh(), register(1));
        (registered.profile.gpu, case.deploy.gpu) = (gpu_before, 1);
        let attributes = Attributes::default().with(&case.home(FOREIGN));
        mesh.say(FOREIGN, Message::Register(registered).with_attributes(attributes));
        case.state = mesh.state;
        upgraded(&case, has_run, settings).0.admit(&Way::Handoff(container(1)), &case.spec(), None).is_ok()
    };
    assert!(arrives(1, true, "") && arrives(1, false, "guest_devices = ['nvidia.com/gpu']"));
    assert!(!arrives(1, false, "") && !arrives(0, true, "") && !arrives(1, true, "guest_devices = []"));
}

#[test]
fn a_site_without_an_operator_gives_other_sites_containers_no_ceiling() {
    let mut case = Case::new((FOREIGN, UserRole::Admin, None), &json!({}));
    let judge = case.registered().judge();
    let limits =
        |judge: &Admission| judge.admit(&Way::Handoff(container(1)), &case.spec(), None).unwrap().limits().clone();
    let without = limits(&Admission { operator: None, ..judge.clone() });
    assert!(limits(&judge).ceiling.is_some() && without.ceiling.is_none() && without.pids.is_some());
}

#[test]
fn another_operators_service_gets_only_the_images_that_the_site_lends_and_an_observers_none() {
    let runs = |at, patterns: &str, image: &str, has_login| {
        let gate = gate(&[("guest_service_images", patterns)]);
        let case = Case { gate, ..Case::new((at, UserRole::Admin, None), &json!({})) };
        case.deploy(&case.service(image, has_login)).is_ok()
    };
    assert!(runs(FOREIGN, "*", "app:1", false) && runs(FOREIGN, "r.example/open/*", "r.example/open/app", true));
    assert!(!runs(FOREIGN, "", "app:1", false) && !runs(FOREIGN, "*", "r.example/app", true));
    for private in ["tenants.invalid/acme/app", "tenants%2einvalid/acme/app", "x/../0808", "sha256:08", "0808"] {
        assert!(!runs(FOREIGN, "*,x/*", private, false), "{private}");
    }
    assert!(runs(SISTER, "", "r.example/app", true) && !runs(OBSERVER, "*", "app:1", false));
}

#[test]
fn entering_a_member_needs_the_privileges_of_its_whole_group() {
    let mut mesh = Mesh::new();
    let mut case = Case { state: mesh.state.clone(), ..Case::new((HERE, UserRole::Deployer, None), &json!({})) };
    let group = godwit_protocol::group::GroupMember { name: Text::clipped("web"), leader: container(1), network: None };
    for (n, asker, privilege) in [(1, Asker::Deployer, None), (2, Asker::Admin, Some(Privilege::Privileged))] {
        let (mut member, recorded) = (register(n), AdmittedAs { asker, privileges: privilege.into_iter().collect() });
        member.name = Text::clipped(&n.to_string());
        let attributes = Attributes::default().with(&case.home(HERE)).with(&group).with(&recorded);
        mesh.say(HERE, Message::Register(member).with_attributes(attributes));
        case.state = mesh.state.clone();
        let is_refused = case.judge().check(&Way::Exec(case.principal()), &container(1)).is_err();
        assert_eq!([is_refused, case.judge().is_admins(&container(1))], [privilege.is_some(); 2]);
    }
}

#[test]
fn only_a_site_with_commands_has_an_update_use_the_stored_logins() {
    for (at, tenant) in [SISTER, MUTE, FOREIGN].into_iter().flat_map(|at| [(at, None), (at, Some("acme"))]) {
        let case = Case::new((at, UserRole::Deployer, tenant), &json!({}));
        let image = ServiceImage { reference: "r.example/app".into(), has_login: true };
        assert_eq!(case.judge().may_look_up(&Way::Update(case.principal()), image), at == SISTER, "{at} {tenant:?}");
    }
}

/// A standby keeps its role when the container gets another owner, so the author of each checkpoint is judged again.
#[test]
fn memory_is_restored_only_from_listed_sites_of_agreed_operators() {
    let mut judge = Case::new(ASKERS[0], &json!({})).judge();
    assert!(judge.check_memory_source(&site(FOREIGN), false).is_ok());
    judge.sources = Some([site(SISTER)].into());
    assert!(judge.check_memory_source(&site(SISTER), false).is_ok());
    assert!(judge.check_memory_source(&site(FOREIGN), false).unwrap_err().contains("`restore_from`"));
    (judge.sources, judge.hosting.operator, judge.hosting.is_by_agreement) = (None, judge.operator, true);
    assert!(judge.check_memory_source(&site(FOREIGN), false).unwrap_err().contains("takes no memory"));
    assert!(judge.check_memory_source(&site(HERE), false).is_ok());
}

#[test]
fn a_strangers_fleet_gets_no_access_to_the_host_that_tenants_may_have() {
    let deploy = |asker| {
        let case = Case::new(asker, &json!({ "host": { "privileged": true } }));
        let case = Case { gate: strict("guest_privileges", "privileged"), ..case };
        case.deploy(&Way::Deploy(case.definer()))
    };
    assert!(deploy((SISTER, UserRole::Deployer, Some("acme"))).is_ok());
    assert!(deploy((FOREIGN, UserRole::Admin, None)).is_err());
}
