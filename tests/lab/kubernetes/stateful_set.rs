//! A `StatefulSet` of PostgreSQL, with an init container, a sidecar, probes and a claim, is drained under pgbench.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::known::POSTGRESQL;
use godwit_tests::application::{Application, Client, Written};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use serde_json::Value;

use crate::applications::{BALANCES, number_after};

/// The server's processes for pgbench and the sidecar.
const BACKENDS: &str = "SELECT count(*), string_agg(pid::text, ' ' ORDER BY pid) FROM pg_stat_activity \
                        WHERE application_name IN ('pgbench', 'monitor');";

/// The init container appends five bytes in each run.
const INIT_RUNS: &str = "SELECT size / 5 FROM pg_stat_file('/data/starts');";

fn restart_counts(pod: &Value) -> Vec<Option<u64>> {
    let lists = ["initContainerStatuses", "containerStatuses"].map(|list| pod["status"][list].as_array());
    lists.into_iter().flatten().flatten().map(|status| status["restartCount"].as_u64()).collect()
}

fn await_growth(mesh: &Mesh, client: &mut Client, table: &str) -> Result<()> {
    let count = format!("SELECT count(*) FROM {table};");
    let before = client.ask(&count)?;
    mesh.until(&format!("{table} grows"), LONG, |_| {
        ensure!(client.ask(&count)? != before, "it has {before} rows");
        Ok(())
    })
}

fn check_books(client: &mut Client, committed: u64, acknowledged: u64) -> Result<()> {
    let kept = client.ask("SELECT count(*), max(n) FROM acknowledged;")?;
    ensure!(kept == format!("{acknowledged}|{acknowledged}"), "{acknowledged} inserts were acknowledged: {kept}");
    let balances = client.ask(BALANCES)?;
    let sums: Vec<&str> = balances.split('|').collect();
    ensure!(sums.len() == 5 && sums[..4].iter().all(|sum| *sum == sums[0]), "the books do not balance: {balances}");
    ensure!(sums[4] == committed.to_string(), "pgbench committed {committed} transactions: {balances}");
    Ok(())
}

#[test]
fn postgresql_is_drained_under_pgbench_without_a_restart_or_a_lost_transaction() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    let (home, other) = (mesh.node(1), mesh.node(2));
    home.import_application(&POSTGRESQL, "docker.io/library/postgres:17")?;
    home.apply(&include_str!("stateful_set.yaml"))?;
    // The site first copies the image from containerd, which takes minutes on a busy machine.
    home.kubectl("rollout status statefulset postgres --timeout 8m").map_err(|why| mesh.explained(why))?;
    let before = mesh.ready_pods(home, "app=postgres", 1)?.remove(0);
    let postgresql = Application::find(&mesh, home, &POSTGRESQL, "postgres-0")?;
    ensure!(before["status"]["podIP"] == postgresql.address(), "{before}");
    let (writer, mut load) = (postgresql.write()?, postgresql.load()?.context("pgbench")?);
    let mut observer = postgresql.connect()?;
    let backends = mesh.until("pgbench and the sidecar have their connections", LONG, |_| {
        let backends = observer.ask(BACKENDS)?;
        ensure!(backends.starts_with("9|"), "{backends}");
        Ok(backends)
    })?;

    for (from, to) in [(home, other), (other, home)] {
        from.kubectl(&format!("drain {} --timeout 8m", from.name)).map_err(|why| mesh.explained(why))?;
        from.kubectl(&format!("uncordon {}", from.name))?;
        let object = "/apis/godwit.io/v1alpha1/namespaces/default/mobilepods/postgres-0";
        mesh.sees(home, object, "the keeper reports the move", |it| it["status"]["node"] == to.name.as_str())?;
        load.goes_on()?;
        ["pgbench_history", "beats"].iter().try_for_each(|table| await_growth(&mesh, &mut observer, table))?;
        ensure!(observer.ask(BACKENDS)? == backends, "the backends were {backends}");
        ensure!(observer.ask(INIT_RUNS)? == "1", "the init container has run again");
        let pod = mesh.ready_pods(home, "app=postgres", 1)?.remove(0);
        ensure!(pod["metadata"]["uid"] == before["metadata"]["uid"] && restart_counts(&pod) == [Some(0); 3], "{pod}");
    }

    let report = load.finish()?;
    let Written { mut client, last } = writer.finish()?;
    eprintln!("{report}{}", home.kubectl("get mobilepods")?);
    check_books(&mut client, number_after(&report, "number of transactions actually processed: ")?, last)?;
    ensure!(home.kubectl("logs postgres-0 -c init")?.contains("Success"), "the init container's log is lost");
    home.kubectl("delete statefulset postgres")?;
    mesh.nothing_left(&[home, other])
}
