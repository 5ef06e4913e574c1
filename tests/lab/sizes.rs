//! Moves with default settings of containers that write their memory faster than the link, or have thousands of clients.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::known::REDIS;
use godwit_tests::application::{Application, Client};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;

/// More than a manifest has files.
const CLIENTS: usize = 5000;

/// Opens connections to Redis. For each line of its input it prints how many of them answer.
const CROWD: &str = r#"
import resource, socket, sys
count = int(sys.argv[2])
resource.setrlimit(resource.RLIMIT_NOFILE, (count + 64,) * 2)
clients = [socket.create_connection((sys.argv[1], 6379), 120) for _ in range(count)]
for _ in sys.stdin:
    print(sum(one.send(b"PING\r\n") and one.recv(16) == b"+PONG\r\n" for one in clients), flush=True)
"#;

#[test]
fn a_container_that_writes_faster_than_the_link_is_slowed_down_only_until_its_freeze() -> Result<()> {
    let mesh = Mesh::in_lab(2, &["--rate", "200mbit"], &Settings::default())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let (_, workload) =
        mesh.deploy(source, target, &Load { dirty_mb_s: 100, cpu_m: 800, ..Load::new("writer", 48) })?;
    let before = workload.remember()?;
    let offer = mesh.moves("writer", "s1", "s2")?;
    eprintln!("{}", target.show(&["timeline", &offer.offer])?);
    ensure!(source.logged("limiting the container's CPU")? > 0, "it was not slowed down\n{}", mesh.explain());
    workload.check(&before)?;
    let quotas = target.site().shell(
        "cgroup=$(sed -n 's/^[0-9]*:\\(cpu[,:][a-z]*:*\\|:\\)//p' /proc/$(pgrep -xo workload)/cgroup | head -n 1)
        cat /sys/fs/cgroup$cgroup/cpu.max /sys/fs/cgroup/cpu*$cgroup/cpu.cfs_quota_us 2>/dev/null || true",
    )?;
    ensure!(quotas.starts_with("80000"), "its quota is {quotas}");
    Ok(())
}

/// `GODWIT_CLIENTS` gives another number of clients.
#[test]
fn a_server_moves_there_and_back_with_thousands_of_clients() -> Result<()> {
    let count = std::env::var("GODWIT_CLIENTS").map_or(Ok(CLIENTS), |count| count.parse())?;
    let mesh = Mesh::in_lab(3, &[], &Settings::default())?;
    let redis = Application::deploy(&mesh, mesh.node(1), mesh.node(3), &REDIS)?;
    mesh.node(1).say(&["update", REDIS.name, "--memory", "1g"])?;
    redis.connect()?.ask(&format!("CONFIG SET maxclients {}", count + 16))?;
    let mut command = mesh.node(1).site().lab().backbone("python3");
    command.args(["-c", CROWD, redis.address(), &count.to_string()]);
    let mut crowd = Client::start(command)?;
    ensure!(crowd.ask("")? == count.to_string());
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        let offer = mesh.moves(REDIS.name, from, to)?;
        eprintln!("{}", mesh.named(to)?.show(&["timeline", &offer.offer])?);
        ensure!(crowd.ask("")? == count.to_string(), "some clients have no answer at {to}");
        mesh.one_copy(REDIS.name)?;
    }
    Ok(())
}
