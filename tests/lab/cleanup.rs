//! Sites list, remove and collect images, and bound their containers' logs.

pub mod prunes;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, workload};
use serde_json::{Value, json};

/// Makes `/tmp/$name.tar` without an engine: the workload in a layer that all images share, and one of `$kb` KiB of random bytes.
const IMAGE: &str = r#"
cd /tmp/image
mkdir -p data
[ -e base ] || tar -cf base --mode=755 workload data
head -c ${kb}K /dev/urandom >padding
tar -cf top padding
printf '{"architecture":"%s","os":"linux","config":{"Entrypoint":["/workload"]},
    "rootfs":{"type":"layers","diff_ids":["sha256:%s","sha256:%s"]}}' \
    $(dpkg --print-architecture) $(sha256sum base top | cut -c-64) >config
printf '[{"Config":"config","RepoTags":["%s:1"],"Layers":["base","top"]}]' $name >manifest.json
tar -cf /tmp/$name.tar manifest.json config base top
"#;

/// A registry on the site itself.
pub const REGISTRY: &str = r#"
printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "localhost:5000"}\n' >/tmp/registry.yml
setsid docker-registry serve /tmp/registry.yml </dev/null >/tmp/registry.log 2>&1 &"#;

pub const UPLOAD: &str = "godwit load /tmp/$name.tar; rm /tmp/$name.tar";
pub const PUSH: &str = "skopeo copy --retry-times 9 docker-archive:/tmp/$name.tar docker://localhost:5000/$name:1";

/// The small site's `image_limit_mb`.
const BOUND_MB: u64 = 64;

pub fn copy_workload(node: &Node) -> Result<()> {
    node.put("/tmp/image/workload", &std::fs::read(workload::build()?.1)?)
}

pub fn make_image(node: &Node, name: &str, kb: u32, then: &str) -> Result<()> {
    node.site().shell(&format!("name={name} kb={kb}{IMAGE}{then}")).map(drop)
}

pub fn say(node: &Node, command: &str) -> Result<String> {
    node.say(&command.split_whitespace().collect::<Vec<_>>())
}

pub fn deploy(node: &Node, arguments: &str) -> Result<String> {
    say(node, &format!("deploy --cpus 0.5 --memory 48m {arguments}"))
}

/// The answer of `godwit image` as sorted lines of site, name, origin and needs.
fn lines(answer: &str) -> Result<Vec<String>> {
    let (list, mut lines): (Value, _) = (serde_json::from_str(answer)?, Vec::new());
    for site in list["sites"].as_array().context("no sites")? {
        for image in site["images"].as_array().context("no images")? {
            let needs = image["needed_by"].as_array().into_iter().flatten().flat_map(|it| [&it["kind"], &it["name"]]);
            let words = [&site["site_name"], image["names"].get(0).unwrap_or(&image["reference"]), &image["origin"]];
            lines.push(words.into_iter().chain(needs).filter_map(Value::as_str).collect::<Vec<_>>().join(" "));
        }
    }
    lines.sort();
    Ok(lines)
}

fn answers(node: &Node, command: &str, expected: &[&str]) -> Result<()> {
    let found = lines(&say(node, &format!("image {command}"))?)?;
    ensure!(found == expected, "image {command}: {found:#?}");
    Ok(())
}

pub fn is_refused(answer: Result<String>, reason: &str) -> Result<()> {
    let said = format!("{:#}", answer.err().with_context(|| format!("it was not refused with `{reason}`"))?);
    ensure!(said.contains(reason), "{said}");
    Ok(())
}

/// The MiB that these files take at a site. Absent ones take none.
fn disk_use(node: &Node, paths: &str) -> Result<u64> {
    Ok(node.site().shell(&format!("du -cmsx {paths} 2>/dev/null | tail -1 | cut -f1"))?.trim().parse()?)
}

/// Fills a site's disk until so many MiB are free.
pub fn leave_free(node: &Node, mb: u64) -> Result<()> {
    let free = "$(df -m --output=avail . | tail -1)";
    let script = format!("cd {}; sync -f .; fallocate -l $(({free} - {mb}))M filler-{mb}", node.data());
    node.site().shell(&script).map(drop)
}

pub fn removals(node: &Node, kind: &str) -> Result<u64> {
    let (metrics, series) = (node.get("/metrics")?, format!("godwit_images_removed_total{{kind=\"{kind}\"}} "));
    Ok(metrics.lines().find_map(|line| line.strip_prefix(&series)).unwrap_or("0").parse()?)
}

/// Two sites of one operator, with the settings that `up` and `join` write: s1 has Docker, and s2 has runc.
pub fn both_engines(options: &[&str], settings: Settings) -> Result<Mesh> {
    Mesh::joined_in_lab(options, &[settings.clone(), settings.with("engine", "runc")])
}

pub fn images_are_listed_removed_and_pruned_and_logs_are_bounded(mesh: &Mesh) -> Result<()> {
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    copy_workload(docker)?;
    make_image(docker, "owners", 1, "docker load -i /tmp/$name.tar")?;
    make_image(docker, "app", 1, UPLOAD)?;
    // In either engine's format these lines take more than 16 MiB.
    deploy(docker, "app:1 --name near -- --log-mb 13")?;
    deploy(docker, "app:1 --name far --site s2 -- --log-mb 13")?;
    has_a_bounded_log(mesh, docker, "near", "/var/lib/docker/containers/*/*.log*")?;
    has_a_bounded_log(mesh, runc, "far", &format!("{}/engine/runc/containers/*/*/log*", runc.data()))?;

    say(docker, "stop far")?;
    let all = ["s1 app:1 uploaded container near", "s1 owners:1 host", "s2 app:1 received container far"];
    answers(docker, "list --all-sites", &all)?;
    let table = docker.show(&["image", "list", "--site", "s2"])?;
    ensure!(table.contains("(app:1)") && table.contains("container far"), "{table}");
    is_refused(say(docker, "image rm app:1 --site s2"), "the container far uses the image")?;
    is_refused(say(docker, "image rm absent --all-sites"), "has no image `absent`")?;
    answers(docker, "prune --all-sites --uploads", &[])?;

    say(docker, "rm --force near far")?;
    answers(docker, "prune --all-sites --uploads --dry-run", &["s1 app:1 uploaded", "s2 app:1 received"])?;
    answers(docker, "prune --all-sites", &["s2 app:1 received"])?;
    answers(docker, "rm app:1 --all-sites", &["s1 app:1 uploaded"])?;
    answers(docker, "list --all-sites", &["s1 owners:1 host"])?;
    let left = runc.site().shell(&format!("cd {}; find images engine/runc/layers -type f ! -empty", runc.data()))?;
    ensure!(left.is_empty() && removals(runc, "command")? == 1, "{left}");
    Ok(())
}

/// Checks a workload that writes 13 MiB of numbered lines, and then a tick every second. The lines that are read span both of
/// its log's files.
fn has_a_bounded_log(mesh: &Mesh, node: &Node, name: &str, files: &str) -> Result<()> {
    const LINES: u64 = 13 * 8192;
    // Conmon's file may have a line in several parts, so this reads the lines as a user gets them.
    mesh.until("the workload has written its log", LONG, |_| {
        let tail = node.show(&["logs", name, "--tail", "1"])?;
        ensure!(tail.starts_with("tick "), "{tail}");
        Ok(())
    })?;
    let tail = node.show(&["logs", name, "--tail", "30000"])?;
    let numbers: Vec<u64> = tail.lines().map_while(|line| line.parse().ok()).collect();
    let after: Vec<&str> = tail.lines().skip(numbers.len()).collect();
    ensure!(after.first().is_some_and(|line| line.starts_with("instance ")), "{name}: {:?}", after.first());
    let expected = LINES - (30_000 - after.len() as u64)..LINES;
    ensure!(numbers.iter().copied().eq(expected), "{name}: {} numbered lines", numbers.len());
    let size = disk_use(node, files)?;
    ensure!((8..=16).contains(&size), "the log of {name} takes {size} MiB");
    Ok(())
}

#[test]
fn a_small_disk_takes_twenty_images_and_then_a_takeover_with_docker() -> Result<()> {
    a_small_disk_takes_twenty_images("docker", &[], "/var/lib/docker")
}

#[test]
fn a_small_disk_takes_twenty_images_and_then_a_takeover_with_runc() -> Result<()> {
    a_small_disk_takes_twenty_images("runc", &["--no-engine"], "/var/lib/godwit/engine/runc")
}

fn a_small_disk_takes_twenty_images(engine: &str, options: &[&str], store: &str) -> Result<()> {
    let lab = Lab::up(1, &[&["--disk", "640M"], options].concat())?;
    lab.adjust(4, &["--disk", "2G", "--no-engine"])?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[0].run_with(vec![format!("--set=engine={engine}"), format!("--set=image_limit_mb={BOUND_MB}")]);
    nodes[1..].iter().for_each(|node| node.run_with(vec!["--set=engine=runc".to_owned()]));
    let mesh = Mesh::found(nodes, &Settings::usual().with("offer_window_ms", 8000))?;
    let (small, source) = (mesh.node(1), mesh.node(2));
    copy_workload(source)?;
    // A standby keeps 256 MiB free, so the twenty images with their cached layers would leave it no room.
    leave_free(small, 256 + BOUND_MB + 16)?;

    for number in 1..=20 {
        let name = format!("app{number}");
        make_image(source, &name, 6 << 10, UPLOAD)?;
        deploy(source, &format!("{name}:1 --name {name} --stateless --sites s1,s2"))?;
        mesh.moves_and_settles(&name, "s2", "s1")?;
        let used = disk_use(small, &format!("{store} {}/images", small.data()))?;
        eprintln!("{name} has arrived: images take {used} MiB");
        ensure!(used <= BOUND_MB, "images take {used} MiB\n{}", mesh.explain());
        mesh.until("the handoff is over at its target", LONG, |_| {
            ensure!(small.container(&name)?.offer.is_none());
            Ok(())
        })?;
        match number {
            // The least recently used image stays while a stopped container has it.
            1 => say(small, "stop app1").map(drop)?,
            2 => mesh.moves(&name, "s1", "s2").map(drop)?,
            _ => say(small, &format!("rm --force {name}")).map(drop)?,
        }
    }
    let kept = lines(&say(small, "image list")?)?;
    let has = |image: &str| kept.contains(&format!("s1 {image}"));
    ensure!(has("app1:1 received container app1") && has("app20:1 received") && !has("app3:1 received"), "{kept:#?}");
    ensure!(removals(small, "limit")? + kept.len() as u64 == 20, "{kept:#?}");
    say(small, "rm app1")?;

    eprintln!("the site becomes a standby, for which it must collect more");
    leave_free(small, 244)?;
    let (_, workload) = mesh.deploy(source, mesh.node(3), &Load::new("db", 2).with("--sites", "s1,s2"))?;
    workload.acknowledge(7)?;
    let state = workload.remember()?;
    say(source, "update db --on-site-loss resume")?;
    ensure!(mesh.standby(source, "db")?.name == small.name && removals(small, "disk")? > 0);
    say(small, "image prune")?;
    answers(small, "list", &[&format!("s1 {} received standby db", workload::IMAGE)])?;

    eprintln!("the owner loses power");
    source.power_off()?;
    mesh.taken_over(small, "db")?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&state)
}

#[test]
fn a_short_disk_loses_unneeded_pulls_and_keeps_uploads_and_earlier_revisions() -> Result<()> {
    let settings = Settings::usual().with("image_min_free_mb", 200).with("ledger_reserve_mb", 8);
    let mesh = both_engines(&["--disk", "1G"], settings)?;
    mesh.node(1).site().lab().add(&["skopeo", "docker-registry"])?;
    for node in &mesh.nodes {
        copy_workload(node)?;
        node.site().shell(REGISTRY)?;
        ["gone", "old", "new"].iter().try_for_each(|name| make_image(node, name, 1, PUSH))?;
        make_image(node, "upload", 1, UPLOAD)?;
        deploy(node, "localhost:5000/gone:1 --name gone")?;
        deploy(node, "localhost:5000/old:1 --name web")?;
        say(node, "update web --image localhost:5000/new:1")?;
        say(node, "rm --force gone")?;
        answers(node, "prune --dry-run", &[&format!("{} localhost:5000/gone:1 pulled", node.name)])?;

        leave_free(node, 150)?;
        let kept = [
            "localhost:5000/new:1 pulled container web",
            "localhost:5000/old:1 pulled revision web",
            "upload:1 uploaded",
        ];
        let kept = kept.map(|image| format!("{} {image}", node.name));
        mesh.until("the pull is collected", LONG, |_| answers(node, "list", &kept.each_ref().map(String::as_str)))?;
        say(node, "rollback web")?;
        say(node, "rm --force web")?;
    }
    Ok(())
}

#[test]
fn images_make_way_for_a_containers_files_and_a_tenant_sees_only_its_own() -> Result<()> {
    let settings = Settings::usual().with("image_min_free_mb", 0).with("ledger_reserve_mb", 8);
    let mesh = both_engines(&["--disk", "1G"], settings.with("api_listen", "127.0.0.1:4180"))?;
    let (home, away) = (mesh.node(1), mesh.node(2));
    copy_workload(home)?;
    make_image(home, "large", 24 << 10, UPLOAD)?;
    deploy(home, "large:1 --name large --site s2")?;
    say(home, "rm --force large")?;

    home.post("/v1/tenants", &json!({ "name": "acme" }).to_string())?;
    home.post("/v1/users", &json!({ "name": "ada", "role": "deployer", "tenant": "acme" }).to_string())?;
    let token = home.post("/v1/tokens", &json!({ "label": "test", "user": "ada" }).to_string())?;
    let token = format!("GODWIT_API_TOKEN={}", token["secret"].as_str().context("no token")?);
    let acme = |command: &str| {
        run(home
            .command("env")
            .args([&token, "godwit", "--json", "--api=http://127.0.0.1:4180"])
            .args(command.split(' ')))
    };
    make_image(home, "own", 1, "")?;
    acme("load /tmp/own.tar")?;
    is_refused(acme("image rm large:1 --all-sites"), "has no image")?;
    for command in ["image list --all-sites", "image prune --all-sites --uploads"] {
        let found = lines(&acme(command)?)?;
        ensure!(found == ["s1 tenants.invalid/acme/own:1 uploaded"], "{command}: {found:?}");
    }
    answers(home, "list --all-sites", &["s1 large:1 uploaded", "s2 large:1 received"])?;

    // File sync keeps 64 MiB free.
    leave_free(away, 112)?;
    mesh.deploy(home, home, &Load { layer_mb: 56, ..Load::new("files", 8) })?;
    mesh.moves_and_settles("files", "s1", "s2")?;
    ensure!(removals(away, "disk")? == 1);
    mesh.moves_and_settles("files", "s2", "s1")?;
    answers(away, "list", &[&format!("s2 {} received warm-copy files", workload::IMAGE)])
}
