//! The chart of `helm create` runs, moves and goes away with one added line, and so does a `StatefulSet` with a claim.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::cases::SHELL;
use godwit_tests::application::{Application, Client, Recipe};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::is_ready;
use godwit_tests::wait::LONG;
use serde_json::Value;

const SCRIPT: &str = "/srv/http_counter.py";
const SELECTOR: &str = "app.kubernetes.io/name=web";

static SERVER: Recipe = Recipe { user: "root", command: &["python3", SCRIPT], loading: None, ..SHELL };

fn names(pods: &[Value]) -> Vec<String> {
    pods.iter().filter_map(|pod| pod["metadata"]["name"].as_str()).map(str::to_owned).collect()
}

/// The other cluster's node has containerd 2 and k3s' layout.
#[test]
fn the_chart_of_helm_create_scales_moves_rolls_out_and_leaves_nothing() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &["--newest-docker", "2", "--k3s", "2"], &Settings::default())?;
    let (home, abroad) = (mesh.node(1), mesh.node(2));
    super::claims::apply_journal(home)?;
    home.import_application(&SERVER, "docker.io/library/web:1")?;
    home.site().shell(
        r"cd /tmp && helm create web && sed -i '/^    spec:$/a\      runtimeClassName: godwit-mobile' web/templates/deployment.yaml &&
          helm install web ./web --set image.repository=web --set-string image.tag=1 --set resources.requests.cpu=10m",
    )?;
    home.kubectl("scale deployment web --replicas 2")?;
    let first = names(&mesh.ready_pods(home, SELECTOR, 2)?);
    super::claims::rotate_password(&mesh)?;

    let service = home.api("services/web")?["spec"]["clusterIP"].as_str().context("no address")?.to_owned();
    run(home.site().lab().backbone("ip").args(["route", "add", &service, "via", &home.site().address()]))?;
    let web = Application::find(&mesh, home, &SERVER, &first[0])?;
    let connect = |replicas: &[String]| {
        mesh.until("a replica answers through the Service", LONG, |_| {
            let mut client = Client::start(web.client(&["python3", SCRIPT, &service]))?;
            let answer = client.ask("")?;
            Ok((client, replicas.iter().find(|name| answer == format!("{name} 1")).context(answer)?.clone()))
        })
    };
    let (mut client, moved) = connect(&first)?;

    home.kubectl(&format!("annotate pod {moved} godwit.io/move-to=s2"))?;
    let mut requests = 1;
    let mut goes_on = || {
        requests += 1;
        let answer = client.ask("")?;
        ensure!(answer == format!("{moved} {requests}"), "request {requests} of the connection got `{answer}`");
        Ok(())
    };
    mesh.until("it has moved under requests", LONG, |_| {
        let (answered, container) = (goes_on(), home.container(&moved)?);
        ensure!(answered.is_err() || (container.owner_name == "s2" && container.offer.is_none()), "{container:?}");
        Ok(answered)
    })??;
    goes_on()?;
    mesh.has_event(home, &moved, "s2")?;
    let records = home.show(&["log", "--user", &format!("default/{moved}")])?;
    ensure!(
        ["register", "manual", &format!("Pod default/{moved} in ")].iter().all(|word| records.contains(word)),
        "{records}"
    );
    let workers = mesh.sees(abroad, "pods", "the other cluster runs a worker", |list| {
        list["items"][0]["status"]["phase"] == "Running"
    })?;
    ensure!(workers["items"][0]["spec"]["containers"][0]["resources"]["requests"]["cpu"] == "10m", "{workers}");
    ensure!(super::scheduling::is_closed(&home.api("/api/v1/nodes/godwit")?), "the scheduler counts the virtual Node");
    let stand_in = home.api(&format!("pods/{moved}"))?;
    ensure!(is_ready(&stand_in) && stand_in["status"]["containerStatuses"][0]["restartCount"] == 0, "{stand_in}");
    let tolerations = stand_in["spec"]["tolerations"].as_array().context("no tolerations")?;
    let lasts = |one: &Value| one["tolerationSeconds"].as_i64().is_none_or(|seconds| seconds >= i32::MAX.into());
    ensure!(tolerations.iter().all(lasts), "it can be evicted: {stand_in}");
    drop(client);

    home.kubectl("rollout restart deployment web")?;
    super::claims::old_password_is_reported(&mesh)?;
    super::claims::a_successor_has_the_writes_from_abroad(&mesh)?;
    super::claims::has_new_password(home)?;
    home.kubectl(&format!("rollout status deployment web --timeout {}s", LONG.as_secs()))?;
    let second = names(&mesh.ready_pods(home, SELECTOR, 2)?);
    ensure!(first.iter().all(|old| !second.contains(old) && home.container(old).is_err()), "{first:?} then {second:?}");
    connect(&second)?;

    home.site().shell("helm uninstall web && kubectl delete statefulset claims")?;
    mesh.nothing_left(&[home, abroad])?;
    mesh.until("no site has a container", LONG, |mesh| {
        for node in &mesh.nodes {
            let left = node
                .site()
                .shell("ctr -n k8s.io tasks list -q; find /var/lib/godwit/engine/pods/containers -mindepth 2")?;
            ensure!(left.trim().is_empty() && node.ask::<Vec<Value>>(&["ps"])?.is_empty(), "at {}: {left}", node.name);
        }
        Ok(())
    })
}
