//! Today's program starts on the disks of a mesh that a release ran, upgrades the mesh, and uses every store on the disks.
//!
//! The mesh has the validators s1 to s4, and s4 is lost. Each container prints its argument and three random notes: one
//! from its volume, one from its writable layer and one from its memory.

// The released image holds a program for this architecture.
#![cfg(target_arch = "x86_64")]

mod first;
mod fourth;
mod upgrade;

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::protection::now_ms;
use godwit_tests::upgrade::refusal;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Lab, Mesh, Node};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use self::upgrade::{check_gate, check_upgraded, upgrade};
use crate::running::check_output;
use crate::{LAST, Release, V2, V3, V4, V5, ensure_kept, ensure_same};

/// The content of each site's `longest-lease`. The mesh's parameter is back at its default.
const LONGEST_LEASE_MS: u64 = 20_000;

#[test]
fn a_mesh_of_the_second_release_is_upgraded_and_keeps_its_users_volumes_standbys_and_clients() -> Result<()> {
    check_mesh(V2)
}

#[test]
fn a_mesh_of_the_third_release_also_keeps_its_groups_revisions_and_claims() -> Result<()> {
    check_mesh(V3)
}

#[test]
fn a_mesh_of_the_fourth_release_keeps_the_stores_of_earlier_releases() -> Result<()> {
    check_mesh(V4)
}

#[test]
fn a_mesh_of_the_fifth_release_keeps_the_stores_of_earlier_releases() -> Result<()> {
    check_mesh(V5)
}

/// Three sites with the released disks. No daemon runs yet.
fn restore_mesh(release: Release) -> Result<(Lab, Mesh)> {
    let lab = Lab::up(3, &["--no-engine"])?;
    let mesh = Mesh { nodes: (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect() };
    mesh.nodes.iter().try_for_each(|node| restore_disk(release, node))?;
    postpone_expiry(mesh.node(1))?;
    Ok((lab, mesh))
}

fn start(mesh: &Mesh) -> Result<()> {
    mesh.nodes.iter().try_for_each(Node::start)?;
    mesh.until("the sites answer", LONG, |mesh| mesh.nodes.iter().try_for_each(|node| node.status().map(drop)))
}

fn check_mesh(release: Release) -> Result<()> {
    let (released, (lab, mesh)) = (release.json("lab/lab.json")?, restore_mesh(release)?);
    check_client(release, &lab, &released["client"])?;

    let started = now_ms();
    start(&mesh)?;
    let check = || {
        thread::scope(|scope| {
            let lease = scope.spawn(|| check_lease(&mesh, &released, started));
            // The later checks add to the log of actions.
            check_lists(&mesh, &released["lists"])?;
            check_former_takeover(&mesh, &released)?;
            if release != V5 {
                check_waiting(&mesh, &released)?;
            }
            // Rules 2 record no operators. After the upgrade s4 counts as a stranger, whose memory no standby restores.
            if release == V2 {
                check_lease(&mesh, &released, started)?;
            }
            upgrade(&mesh)?;
            lease.join().expect("the check does not panic")
        })?;
        check_standby(&mesh, &released)?;
        check_credentials(release, &lab, mesh.node(1), &released)?;
        if release == LAST {
            check_output(&LAST.text("lab/output.txt")?, mesh.node(1), Path::new("/"))?;
            check_metrics(&mesh)?;
        }
        if release != V2 {
            check_group(&mesh, &released)?;
            check_revisions(&mesh, &released)?;
            check_port_claim(&mesh)?;
        }
        check_home(&mesh)?;
        check_volume_and_backup(release, &mesh, &released)?;
        check_upgraded(&mesh)
    };
    check().map_err(|why| mesh.explained(why))
}

fn restore_disk(release: Release, node: &Node) -> Result<()> {
    node.put("/tmp/disk.tar.gz", &release.bytes(&format!("lab/{}.tar.gz", node.name))?)?;
    node.site().shell("tar -C / -xzf /tmp/disk.tar.gz --xattrs --xattrs-include='*' --numeric-owner").map(drop)
}

/// Invitations, logins and clients' tokens last for days, so their stored expiry is moved into the future.
fn postpone_expiry(node: &Node) -> Result<()> {
    let (data, expires) = (format!("/proc/{}/root{}", node.site().init()?, node.data()), now_ms() + 3_600_000);
    let users = rocksdb::DB::open(&rocksdb::Options::default(), format!("{data}/users"))?;
    for row in users.iterator(rocksdb::IteratorMode::Start) {
        let (key, value) = row?;
        let mut row: Value = serde_json::from_slice(&value)?;
        if row["expires"].is_number() {
            row["expires"] = json!(expires);
            users.put(key, row.to_string())?;
        }
    }
    let files = ["invitations.json", "client-tokens.json"].map(|name| Path::new(&data).join(name));
    for file in files.iter().filter(|file| file.exists()) {
        let mut issued: Vec<Value> = serde_json::from_slice(&fs::read(file)?)?;
        issued.iter_mut().for_each(|entry| entry["expires"] = json!(expires));
        fs::write(file, json!(issued).to_string())?;
    }
    Ok(())
}

/// Ends a process group when it is dropped.
struct Group(Child);

impl Drop for Group {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

/// No site runs yet, so the client knows its address and its container only from its files.
fn check_client(release: Release, lab: &Lab, released: &Value) -> Result<()> {
    let (files, program) = (release.copy("lab/vehicle")?, artifacts::godwit()?.with_file_name("godwit-client"));
    let (file, mut client) = (|name| files.path().join(name), lab.backbone(program));
    client.args(["run", "--forward", "8080:taken:80", "--key"]).arg(file("client.key"));
    client.arg("--genesis").arg(file("genesis.toml")).arg("--socket").arg(file("client.sock"));
    let _client = Group(client.stdin(Stdio::null()).process_group(0).spawn()?);
    let expected = json!({
        "client": released["client"], "address": released["address"], "containers": released["containers"],
    });
    until("the client's status", LONG, || {
        ensure_same("the client's status", &expected, &json!(godwit_client::status::read(&file("client.sock"))?))
    })
}

/// Users, tenants, tokens, the log of actions, invitations, proposals, volumes, clients, profiles and backups.
fn check_lists(mesh: &Mesh, lists: &Value) -> Result<()> {
    for (command, rows) in lists.as_object().context("the lists")? {
        let mut rows = rows.clone();
        // s4 is silent now, the expiry times were postponed, and approvers are not stored.
        rows.as_object_mut().and_then(|list| list.remove("silent"));
        for row in rows.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
            row.retain(|key, _| !key.starts_with("expires") && key != "approved_by");
            // The third release did not know the time of a first revision.
            row.retain(|key, value| key != "time_ms" || !value.is_null());
        }
        let arguments: Vec<&str> = command.split(' ').collect();
        mesh.until(command, LONG, |mesh| ensure_same(command, &rows, &mesh.node(1).ask(&arguments)?))?;
    }
    Ok(())
}

/// The saved login, a password, a token and an invitation still work, with the stored certificate.
fn check_credentials(release: Release, lab: &Lab, node: &Node, released: &Value) -> Result<()> {
    let (laptop, text) = (release.copy("lab/laptop")?, |value: &Value| value.as_str().unwrap_or_default().to_owned());
    let whoami = |variables: &[(&str, String)]| -> Result<Value> {
        let mut command = lab.backbone(artifacts::godwit()?);
        command.env("XDG_CONFIG_HOME", laptop.path()).envs(variables.iter().cloned());
        Ok(serde_json::from_str(&run(command.args(["--json", "whoami"]))?)?)
    };
    ensure_same("the login", &json!({ "name": "ana", "role": "admin" }), &whoami(&[])?)?;
    let token = [
        ("GODWIT_API", "https://10.99.0.1:4180".to_owned()),
        ("GODWIT_API_TOKEN", text(&released["token"]["secret"])),
        ("GODWIT_API_FINGERPRINT", text(&released["link"]["fingerprint"])),
    ];
    ensure_same("the token", &json!({ "name": "ci", "role": "deployer", "tenant": "acme" }), &whoami(&token)?)?;
    node.post("/v1/auth/login", &json!({ "name": "ana", "password": "correct horse battery" }).to_string())?;
    let invitation = node.post("/v1/auth/invitation", &json!({ "secret": released["link"]["secret"] }).to_string())?;
    ensure_same("the invitation", &json!({ "role": "viewer", "tenant": "acme" }), &invitation)
}

/// The words of the last line that a container has printed: its argument, and its notes.
fn notes(mesh: &Mesh, name: &str) -> Result<Vec<String>> {
    mesh.until("the container prints its notes", LONG, |mesh| {
        let line = mesh.node(1).show(&["logs", "--tail", "1", name])?;
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        ensure!(words.len() == 4, "{name} printed {line}");
        Ok(words)
    })
}

fn released_notes<'a>(released: &'a Value, name: &str) -> Vec<&'a str> {
    released["notes"][name].as_str().unwrap_or_default().split(' ').collect()
}

/// Whether this machine can resume the released processes. Elsewhere only their files are compared.
fn can_resume(released: &Value) -> Result<bool> {
    let (cpus, kernel) = (fs::read_to_string("/proc/cpuinfo")?, fs::read_to_string("/proc/sys/kernel/osrelease")?);
    let machine = &released["machine"];
    let is_same = machine["kernel"] == kernel.trim() && cpus.lines().any(|line| machine["cpu"] == line.trim());
    eprintln!("the released memory is {}", if is_same { "compared" } else { "not compared: this is another machine" });
    Ok(is_same)
}

/// The standby of `kept` takes it over only once the longest stored lease has run out.
fn check_lease(mesh: &Mesh, released: &Value, started: u64) -> Result<()> {
    let standby = mesh.named(released["ps"]["kept"]["protection"]["standby_name"].as_str().context("a standby")?)?;
    mesh.taken_over(standby, "kept")?;
    let waited = now_ms().saturating_sub(started);
    ensure!(waited >= LONGEST_LEASE_MS, "the takeover came {waited} ms after the start");
    Ok(())
}

/// `kept` has come back from its standby's store.
fn check_standby(mesh: &Mesh, released: &Value) -> Result<()> {
    let (now, compared) = (notes(mesh, "kept")?, if can_resume(released)? { 4 } else { 3 });
    ensure!(now[..compared] == released_notes(released, "kept")[..compared], "kept prints {now:?}");
    // On another processor the notes do not show that.
    let refusals = mesh.nodes.iter().map(|node| node.logged("takes no memory")).sum::<Result<u64>>()?;
    ensure!(refusals == 0, "the standby has refused the memory of kept for its operator");
    Ok(())
}

/// `taken` was taken over before. Its owner knows that from `activated`, and restarts it from its own files.
fn check_former_takeover(mesh: &Mesh, released: &Value) -> Result<()> {
    let owner = owner_of_taken(mesh, released)?;
    prints_anew(mesh, "taken", &released_notes(released, "taken"))?;
    let log = fs::read_to_string(owner.site().lab().logs().join(format!("{}.log", owner.name)))?;
    let again = log.lines().find(|line| line.contains("container of a lost site") && line.contains("taken"));
    ensure!(again.is_none(), "the takeover was carried out again: {again:?}");
    Ok(())
}

/// Before the upgrade, the owner of `taken` deploys and moves nothing. `logs`, `exec`, `stop` and `start` work.
fn check_waiting(mesh: &Mesh, released: &Value) -> Result<()> {
    let (owner, before) = (owner_of_taken(mesh, released)?, notes(mesh, "taken")?);
    check_gate(owner, "taken")?;
    let said = refusal(owner, &["deploy", "--cpus", "0.05", "--memory", "16m", "keeper:1", "x"])?;
    ensure!(said.contains("godwit upgrade"), "{said}");
    // The image's only program ends by SIGSEGV if it has no argument, and otherwise runs for ever.
    owner.site().shell("godwit exec taken /keeper || test $? = 139")?;
    owner.say(&["stop", "taken"])?;
    owner.say(&["start", "taken"])?;
    prints_anew(mesh, "taken", &before)
}

fn owner_of_taken<'a>(mesh: &'a Mesh, released: &Value) -> Result<&'a Node> {
    mesh.named(released["ps"]["taken"]["owner_name"].as_str().context("an owner")?)
}

/// Waits until a new process of the container prints, with the same argument and files as `before`.
fn prints_anew(mesh: &Mesh, name: &str, before: &[impl AsRef<str>]) -> Result<()> {
    let before: Vec<&str> = before.iter().map(AsRef::as_ref).collect();
    let now = mesh.until("a new process prints", LONG, |mesh| {
        notes(mesh, name).and_then(|now| (now[3] != before[3]).then_some(now).context("the line is an old one"))
    })?;
    ensure!(now[..3] == before[..3], "{name} prints {now:?}");
    Ok(())
}

/// Some families of metrics exist only at a site that protects a container.
fn check_metrics(mesh: &Mesh) -> Result<()> {
    let released = LAST.lines("lab/metrics.txt")?;
    mesh.until("the released metrics", LONG, |mesh| {
        let text: String = mesh.nodes.iter().map(|node| node.get("/metrics")).collect::<Result<_>>()?;
        ensure_kept("metrics", &released, &text.lines().map(str::to_owned).collect())
    })
}

/// s1 is the home of `away`, and only its `homes` has that container's argument.
fn check_home(mesh: &Mesh) -> Result<()> {
    mesh.node(1).say(&["abandon", "s4", "--restart"])?;
    mesh.taken_over(mesh.node(1), "away")?;
    let now = notes(mesh, "away")?;
    ensure!(now[0] == "away-label", "away prints {now:?}");
    Ok(())
}

/// `saved` was removed, and has left a named volume and a backup.
fn check_volume_and_backup(release: Release, mesh: &Mesh, released: &Value) -> Result<()> {
    let (node, before) = (mesh.node(1), released_notes(released, "saved"));
    // Only a volume that the ledger has can move. The sites of a mesh before rules 4 declare theirs after the upgrade.
    ["s2", "s1"].into_iter().try_for_each(|to| node.say(&["volume", "move", "notes", "--to", to]).map(drop))?;
    node.say(&["deploy", "--name", "heir", "--cpus", "0.05", "--memory", "16m", "-v", "notes:/data", "keeper:1", "x"])?;
    let now = notes(mesh, "heir")?;
    ensure!(now[1] == before[1], "the volume holds {now:?}");

    node.put("/tmp/saved.backup", &release.bytes("lab/saved.backup")?)?;
    node.put("/tmp/passphrase", b"released")?;
    check_restore(mesh, released, &["restore", "/tmp/saved.backup", "--passphrase-file", "/tmp/passphrase"])
}

/// Restores a backup of `saved` with this command, and compares the copy's notes.
fn check_restore(mesh: &Mesh, released: &Value, command: &[&str]) -> Result<()> {
    let (mut restore, before) = ([command, &["--name", "copy"]].concat(), released_notes(released, "saved"));
    let compared = if can_resume(released)? { 4 } else { 3 };
    restore.extend((compared == 3).then_some("--files-only"));
    mesh.node(1).say(&restore)?;
    let now = notes(mesh, "copy")?;
    ensure!(now[..compared] == before[..compared], "the backup holds {now:?}");
    Ok(())
}

/// Waits until a container prints this argument with the released note of its volume, from a process that was started anew.
fn runs_anew(mesh: &Mesh, released: &Value, name: &str, label: &str) -> Result<Vec<String>> {
    let before = released_notes(released, name);
    mesh.until(name, LONG, |mesh| {
        let now = notes(mesh, name)?;
        ensure!(now[0] == label && now[1] == before[1] && now[3] != before[3], "{name} prints {now:?}");
        Ok(now)
    })
}

/// `left` and `right` share a volume and a network, and move as one.
fn check_group(mesh: &Mesh, released: &Value) -> Result<()> {
    let run = |name| runs_anew(mesh, released, name, &format!("{name}-label"));
    let before = [run("left")?, run("right")?];
    mesh.moves("right", "s2", "s3")?;
    let members = [mesh.node(3).container("left")?, mesh.node(3).container("right")?];
    ensure!(members.iter().all(|one| one.owner_name == "s3" && one.address == members[0].address), "{members:?}");
    ensure!([run("left")?, run("right")?] == before, "a member has lost its notes");
    Ok(())
}

/// Only s1's `revisions` has the first argument of `revised`. Only the journal of `trial`'s update has its former one.
fn check_revisions(mesh: &Mesh, released: &Value) -> Result<()> {
    runs_anew(mesh, released, "revised", "second-label")?;
    mesh.node(1).say(&["rollback", "revised"])?;
    runs_anew(mesh, released, "revised", "revised-label")?;
    runs_anew(mesh, released, "trial", "trial-label").map(drop)
}

/// `ported` has left s1, which keeps its port from a tenant.
fn check_port_claim(mesh: &Mesh) -> Result<()> {
    let deploy = ["deploy", "--tenant", "acme", "--cpus", "0.05", "--memory", "16m", "-p", "8080:80", "keeper:1", "x"];
    let said = refusal(mesh.node(1), &deploy)?;
    ensure!(said.contains("8080"), "{said}");
    Ok(())
}
