//! Containers fill a site's disk, which its engine and its ledger share. The site s1 has Docker, s2 has runc, and the ledger
//! needs both.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

/// Makes `/tmp/$name.tar`: an image of a few of the site's programs, and `$mb` MiB of random bytes.
const IMAGE: &str = r#"
set -- $(cd /usr/bin; realpath -s sh sleep dd fallocate rm cat perl)
head -c ${mb}M /dev/urandom >/tmp/padding
{ printf '%s\n' "$@" /tmp/padding; ldd "$@" | grep -o '/[^ ]*\.so[^ ]*'; } | sort -u | tar -c --dereference -T - | docker import - $name
docker save $name >/tmp/$name.tar
docker rmi $name"#;

fn make_image(node: &Node, name: &str, mb: u32) -> Result<String> {
    node.site().shell(&format!("name={name} mb={mb}{IMAGE}")).map(|_| format!("/tmp/{name}.tar"))
}

fn mesh_with(settings: Settings) -> Result<Mesh> {
    let lab = Lab::up(2, &["--disk", "1G"])?;
    let nodes: Vec<Node> = (1..=2).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].run_with(vec!["--set".to_owned(), "engine=runc".to_owned()]);
    let mesh = Mesh::found(nodes, &settings.with("api_listen", "127.0.0.1:4180"))?;
    for node in &mesh.nodes {
        node.say(&["load", &make_image(node, "tools", 0)?])?;
    }
    Ok(mesh)
}

fn limited_mesh() -> Result<Mesh> {
    mesh_with(
        Settings::usual().with("guest_disk_mb", 64).with("ledger_reserve_mb", 128).with("shared_images", "tools*"),
    )
}

/// A deployer at one site.
struct User<'a> {
    mesh: &'a Mesh,
    node: &'a Node,
    token: String,
}

impl<'a> User<'a> {
    fn of(tenant: Option<&str>, mesh: &'a Mesh, node: &'a Node) -> Result<Self> {
        let name = tenant.unwrap_or("staff");
        tenant.map(|name| node.post("/v1/tenants", &json!({ "name": name }).to_string())).transpose()?;
        node.post("/v1/users", &json!({ "name": name, "role": "deployer", "tenant": tenant }).to_string())?;
        let token = node.post("/v1/tokens", &json!({ "label": "test", "user": name }).to_string())?;
        Ok(Self { mesh, node, token: token["secret"].as_str().context("no token")?.to_owned() })
    }

    fn say(&self, arguments: &[&str]) -> Result<String> {
        let mut command = self.node.command("env");
        command.arg(format!("GODWIT_API_TOKEN={}", self.token)).args(["godwit", "--api", "http://127.0.0.1:4180"]);
        run(command.args(arguments))
    }

    /// Deploys a container with a named volume, which runs each script that appears as `/job`.
    fn deploy(&self, name: &str, image: &str) -> Result<String> {
        let command =
            format!("deploy {image} --name {name} --cpus 0.3 --memory 128m --restart always -v {name}:/data -- sh -c");
        let script = "trap exit TERM; while sleep 0.2; do if [ -s /job ]; then job=$(cat /job); rm /job; eval \"$job\"; fi; done";
        self.say(&command.split(' ').chain([script]).collect::<Vec<_>>())
    }

    fn exec(&self, name: &str, script: &str) -> Result<String> {
        self.say(&["exec", name, "sh", "-ec", script])
    }

    /// Has a container run a script, until every site shows that it was stopped for this reason.
    fn is_stopped_for(&self, name: &str, script: &str, reason: &str) -> Result<()> {
        // The stop may end this session too.
        drop(self.exec(name, &format!("echo '{script}' >/job")));
        self.mesh.until(&format!("{name} is stopped after `{script}`"), LONG, |mesh| {
            for node in &mesh.nodes {
                let all: Vec<Value> = node.ask(&["ps"])?;
                let found = all.iter().find(|one| one["name"] == name).context("it is not listed")?;
                ensure!(
                    found["stop_reason"].as_str().is_some_and(|why| why.contains(reason)) && found["restarts"] == 0,
                    "{found}"
                );
            }
            Ok(())
        })
    }
}

/// Has a container fill the disk, until its site has paused it.
fn is_paused(user: &User<'_>, name: &str) -> Result<()> {
    user.exec(name, &format!("echo '{GRAB}' >/job"))?;
    user.mesh.until(&format!("{name} is paused"), LONG, |_| user.node.complains(&format!("{name} is paused")))?;
    ensure!(user.node.container(name)?.state == "running", "it has lost its memory");
    Ok(())
}

fn is_refused(answer: Result<String>, reason: &str) -> Result<()> {
    let said = format!("{:#}", answer.err().with_context(|| format!("it was not refused with `{reason}`"))?);
    ensure!(said.contains(reason), "{said}");
    Ok(())
}

/// Takes the whole disk at once, and then every block that becomes free.
const GRAB: &str =
    "n=0; while [ ! -e /dev/shm/enough ]; do n=$((n+1)); fallocate -l 2G /data/grab$n 2>/dev/null; sleep 0.02; done";

const WRITE: &str = "dd if=/dev/zero of=/data/own bs=1M count=32 conv=fsync";

#[test]
fn a_tenant_that_fills_its_disk_harms_only_itself() -> Result<()> {
    let mesh = limited_mesh()?;
    for node in &mesh.nodes {
        let (acme, other) = (User::of(Some("acme"), &mesh, node)?, User::of(Some("other"), &mesh, node)?);
        acme.deploy("hog", "tools")?;
        other.deploy("neighbour", "tools")?;
        acme.exec("hog", "echo in the layer >/note; echo in the volume >/data/note")?;

        acme.is_stopped_for("hog", GRAB, "tenant acme uses")?;
        other.exec("neighbour", WRITE)?;
        node.complains("hog was stopped for disk space")?;
        ensure!(node.get("/metrics")?.contains("godwit_disk_stops_total{kind=\"limit\"} 1"));

        acme.say(&["start", "hog", "--no-wait"])?;
        acme.is_stopped_for("hog", "dd if=/dev/zero of=/big bs=1M count=80", "and may use 64")?;
        is_refused(acme.deploy("second", "tools"), "guest_disk_mb")?;
        other.exec("neighbour", WRITE)?;
        // This needs a block.
        other.say(&["rm", "--force", "neighbour"])?;

        acme.say(&["start", "hog", "--no-wait"])?;
        ensure!(acme.exec("hog", "rm /big; cat /note /data/note")?.trim() == "in the layer\nin the volume");
        acme.deploy(&format!("second-{}", node.name), "tools")?;
        acme.say(&["rm", "--force", "hog"])?;
        acme.say(&["volume", "rm", "hog"])?;
        other.say(&["volume", "rm", "neighbour"])?;
    }
    Ok(())
}

#[test]
fn a_tenants_checkpoint_counts_until_its_download_ends_or_stalls() -> Result<()> {
    let settings = Settings::usual().with("guest_disk_mb", 64).with("api_listen", "127.0.0.1:4180");
    let mesh = Mesh::joined_in_lab(&[], &[settings])?;
    let node = mesh.node(1);
    node.say(&["load", &make_image(node, "tools", 0)?])?;
    let (acme, staff) = (User::of(Some("acme"), &mesh, node)?, User::of(None, &mesh, node)?);
    acme.deploy("db", "tools")?;
    acme.exec("db", "dd if=/dev/urandom of=/data/rows bs=1M count=24")?;
    node.put("/tmp/passphrase", b"correct horse")?;
    let checkpoint = |user: &User<'_>| {
        user.say(&["checkpoint", "db", "/tmp/saved", "--force", "--passphrase-file", "/tmp/passphrase"])
    };
    checkpoint(&acme)?;

    let url = "http://127.0.0.1:4180/v1/containers/db/checkpoint";
    let download = format!("curl -sf --noproxy '*' --oauth2-bearer {} -X POST {url}", acme.token);
    node.site().shell(&format!("({download} | (head -c 1 >/tmp/begun; sleep 1000)) >/dev/null 2>&1 &"))?;
    mesh.until("the download has begun", LONG, |_| node.site().shell("test -s /tmp/begun"))?;
    is_refused(checkpoint(&acme), "the checkpoint does not fit")?;
    checkpoint(&staff)?;

    let open = "ls -l /proc/[0-9]*/fd 2>/dev/null | grep -c /uploads/ || true";
    ensure!(node.site().shell(open)?.trim() != "0", "the site keeps no file for the download");
    mesh.until("the site has given the download up", LONG * 3, |_| {
        ensure!(node.site().shell(open)?.trim() == "0");
        Ok(())
    })?;
    checkpoint(&acme)?;
    ensure!(node.line("db")?["restarts"] == 0);
    Ok(())
}

#[test]
fn deleted_files_inodes_and_kept_volumes_count() -> Result<()> {
    let mesh = limited_mesh()?;
    for node in &mesh.nodes {
        let acme = User::of(Some("acme"), &mesh, node)?;
        acme.deploy("hog", "tools")?;
        for script in
            ["exec 3>/hidden; rm /hidden; dd if=/dev/zero bs=1M count=80 >&3", "fallocate -n -l 80M /etc/hosts"]
        {
            acme.is_stopped_for("hog", script, "MiB")?;
            acme.say(&["start", "hog", "--no-wait"])?;
        }
        acme.is_stopped_for(
            "hog",
            "n=0; while [ $n -lt 5000 ]; do n=$((n+1)); : >/data/$n; done",
            "and may have 4096",
        )?;
        acme.say(&["rm", "hog"])?;
        is_refused(acme.deploy(&node.name, "tools"), "and may have 4096")?;
        acme.say(&["volume", "rm", "hog"])?;
        acme.deploy(&node.name, "tools")?;
    }
    Ok(())
}

#[test]
fn the_ledger_commits_on_a_disk_that_the_operators_own_container_has_filled() -> Result<()> {
    let mesh = mesh_with(Settings::usual().with("ledger_reserve_mb", 128))?;
    for node in &mesh.nodes {
        let staff = User::of(None, &mesh, node)?;
        let [hog, idle] = ["hog", "idle"].map(|name| format!("{name}-{}", node.name));
        staff.deploy(&hog, "tools")?;
        staff.deploy(&idle, "tools")?;
        staff.exec(&hog, "echo memory >/dev/shm/kept")?;
        is_paused(&staff, &hog)?;
        ["runs short", "the ledger's reserve"].into_iter().try_for_each(|what| node.complains(what))?;
        ensure!(node.container(&idle)?.state == "running");
        is_refused(staff.deploy("late", "tools"), "the site's disk is full")?;
        is_refused(staff.exec(&hog, "true"), "is paused")?;
        // This needs a block.
        staff.say(&["rm", "--force", &idle])?;
        node.stop()?;
        node.start()?;
        mesh.until("the pause outlasts the daemon", LONG, |_| node.complains(&format!("{hog} is paused")))?;

        let free = "for root in /proc/[0-9]*/root; do
            if [ -e $root/dev/shm/kept ]; then touch $root/dev/shm/enough; rm -f $root/data/grab*; fi; done";
        mesh.until("the container resumes", LONG, |_| {
            node.site().shell(free)?;
            ensure!(staff.exec(&hog, "cat /dev/shm/kept")?.trim() == "memory");
            Ok(())
        })?;
        ensure!(node.line(&hog)?["restarts"] == 0);
        mesh.until("the reserve is refilled", LONG, |_| {
            node.site().shell(free)?;
            ensure!(node.get("/metrics")?.contains("godwit_ledger_reserve_bytes 134217728"));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_full_disk_loses_the_sites_caches_before_a_container_and_never_set_aside_data() -> Result<()> {
    let mesh = mesh_with(Settings::usual().with("ledger_reserve_mb", 128))?;
    for node in &mesh.nodes {
        let (staff, hog, data) = (User::of(None, &mesh, node)?, format!("hog-{}", node.name), node.data());
        staff.deploy(&hog, "tools")?;
        staff.exec(&hog, WRITE)?;
        node.site().shell(&format!(
            "cd {data}; mkdir -p backup-cache replaced/1; fallocate -l 100M backup-cache/f; fallocate -l 50M replaced/1/f"
        ))?;
        let mb = |part: &str| -> Result<u64> {
            Ok(node.ask::<Value>(&["df"])?["parts"][part].as_u64().context("no such part")? >> 20)
        };
        let parts = [mb("containers")?, mb("caches")?, mb("set_aside")?, mb("images")?];
        ensure!(parts[..3] == [32, 100, 50] && parts[3] > 0, "{parts:?}");

        // This takes the blocks that the file system keeps for root too.
        node.site().shell(&format!("fallocate -l 2G {data}/filler 2>/dev/null || true"))?;
        mesh.until("the cache is gone", LONG, |_| node.site().shell(&format!("test ! -e {data}/backup-cache")))?;
        ensure!(mb("reserve")? == 128 && node.container(&hog)?.state == "running");

        is_paused(&staff, &hog)?;
        ensure!(mb("set_aside")? == 50);
        node.say(&["aside", "rm", "replaced-1"])?;
        ensure!(node.ask::<Vec<Value>>(&["aside", "log"])?.len() == 1);
        node.site().shell(&format!("rm {data}/filler"))?;
    }
    Ok(())
}

#[test]
fn a_tenant_fetches_the_files_that_a_takeover_has_set_aside_and_no_other_tenant_does() -> Result<()> {
    let settings = Settings::usual().with("api_listen", "127.0.0.1:4180");
    let mesh = Mesh::joined_in_lab(&[], &vec![settings; 3])?;
    let (owner, away) = (mesh.node(1), mesh.node(2));
    owner.say(&["load", &make_image(owner, "tools", 0)?])?;
    let at_home = User::of(Some("acme"), &mesh, owner)?;
    let deploy = "deploy tools --name db --cpus 0.3 --memory 128m --on-site-loss restart -v db:/data -- sleep 9999";
    at_home.say(&deploy.split(' ').collect::<Vec<_>>())?;
    at_home.exec("db", "echo rows >/data/table")?;
    let standby = mesh.fresh_standby(away, "db")?;
    owner.power_off()?;
    mesh.taken_over(&standby, "db")?;
    owner.power_on()?;

    let items = |user: &User<'_>| -> Result<Vec<Value>> {
        let list: Value = serde_json::from_str(&user.say(&["--json", "aside", "list", "--site", "s1"])?)?;
        list["items"].as_array().cloned().context("no items")
    };
    let acme = User::of(Some("acme"), &mesh, away)?;
    let item = mesh.until("the files are set aside", LONG, |_| items(&acme)?.pop().context("none are"))?;
    ensure!(item["tenant"] == "acme" && items(&at_home)?.len() == 1, "{item}");
    let id = item["id"].as_str().context("no id")?;
    let mut contents = item["contents"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let volume = contents.find(|name| name.ends_with("volume-data")).context("no volume")?;
    let fetch = ["aside", "fetch", "--site", "s1", id, volume, "-o", "/tmp/rescued.tar.gz"];
    for node in [owner, away] {
        let other = User::of(Some("other"), &mesh, node)?;
        ensure!(items(&other)?.is_empty());
        is_refused(other.say(&fetch), "no set-aside data")?;
        is_refused(other.say(&["aside", "rm", "--site", "s1", id]), "no set-aside data")?;
    }
    acme.say(&fetch)?;
    ensure!(away.site().shell("tar -xzOf /tmp/rescued.tar.gz table")?.trim() == "rows");
    acme.say(&["volume", "import", "rescued", "/tmp/rescued.tar.gz"])?;

    acme.say(&["rm", "--force", "db"])?;
    mesh.until("only admins see the files of a removed container", LONG, |_| {
        ensure!(items(&acme)?.is_empty());
        Ok(())
    })?;
    away.say(&["aside", "rm", "--site", "s1", id]).map(drop)
}

#[test]
fn a_takeover_has_the_last_writes_of_a_container_that_a_full_disk_has_paused() -> Result<()> {
    let settings = Settings::usual().with("api_listen", "127.0.0.1:4180");
    let mesh = Mesh::joined_in_lab(&["--disk", "1G"], &vec![settings; 3])?;
    let (owner, away) = (mesh.node(1), mesh.node(2));
    owner.say(&["load", &make_image(owner, "tools", 0)?])?;
    let staff = User::of(None, &mesh, owner)?;
    staff.deploy("db", "tools")?;
    owner.say(&["update", "db", "--on-site-loss", "resume", "--checkpoint-every", "1h"])?;
    let standby = mesh.until("the standby has a copy", LONG, |mesh| {
        let protection = away.line("db")?["protection"].take();
        ensure!(protection["protected"] == true, "{protection}");
        mesh.named(protection["standby_name"].as_str().unwrap_or_default()).cloned()
    })?;
    staff.exec("db", "echo rows >/data/table")?;
    // Another file takes most of the disk, so that the container's files fit at the standby.
    let fill = "fallocate -l $(($(df --output=avail -m . | tail -1) - 64))M filler";
    owner.site().shell(&format!("cd {}; {fill}", owner.data()))?;
    is_paused(&staff, "db")?;
    owner.interrupt()?;
    mesh.taken_over(&standby, "db")?;
    ensure!(standby.show(&["exec", "db", "cat", "/data/table"])?.trim() == "rows");
    Ok(())
}

#[test]
fn uploads_and_images_that_arrive_by_handoff_count() -> Result<()> {
    let mesh = limited_mesh()?;
    for (tenant, home, away) in [("acme", mesh.node(1), mesh.node(2)), ("other", mesh.node(2), mesh.node(1))] {
        let user = User::of(Some(tenant), &mesh, home)?;
        let (first, second) = (make_image(home, "first", 20)?, make_image(home, "second", 40)?);
        user.say(&["load", &first])?;
        is_refused(user.say(&["load", &second]), "that the tenant has left")?;
        is_refused(user.say(&["rmi", "tools"]), "no image of that name")?;
        user.say(&["rmi", "first"])?;
        user.say(&["load", &second])?;
        user.say(&["rmi", "second"])?;

        // The operator's image is free at its own site only.
        let shared = format!("tools-{tenant}");
        home.say(&["load", &make_image(home, &shared, 60)?])?;
        user.deploy(tenant, &shared)?;
        is_refused(home.say(&["rmi", &shared]), "uses the image")?;
        let offer = format!("{:?}", mesh.migrate(home, tenant, Some(&away.name))?);
        ensure!(offer.contains("may use") && home.container(tenant)?.owner_name == home.name, "{offer}");
    }
    Ok(())
}

/// A registry on the site itself, with the images `one`, `two` and `huge`.
const REGISTRY: &str = r#"
printf '[[registry]]\nlocation = "localhost:5000"\ninsecure = true\n' >/etc/containers/registries.conf
printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /tmp/registry}}\nhttp: {addr: "localhost:5000"}\n' >/tmp/registry.yml
setsid docker-registry serve /tmp/registry.yml </dev/null >/tmp/registry.log 2>&1 &
for name in one two huge; do skopeo copy --retry-times 9 docker-archive:/tmp/$name.tar docker://localhost:5000/$name; done"#;

#[test]
fn pulls_count_and_an_unused_one_makes_way() -> Result<()> {
    let mesh = limited_mesh()?;
    mesh.node(1).site().lab().add(&["skopeo", "docker-registry"])?;
    // The runc engine keeps each image twice.
    for (node, mb) in mesh.nodes.iter().zip([30, 15]) {
        for (name, mb) in [("one", mb), ("two", mb), ("huge", 2 * mb)] {
            make_image(node, name, mb)?;
        }
        node.site().shell(REGISTRY)?;
        let acme = User::of(Some("acme"), &mesh, node)?;
        is_refused(acme.deploy("huge", "localhost:5000/huge"), "may use")?;
        acme.deploy("one", "localhost:5000/one")?;
        is_refused(acme.deploy(&node.name, "localhost:5000/two"), "may use")?;
        acme.say(&["rm", "--force", "one"])?;
        acme.deploy(&node.name, "localhost:5000/two")?;
        let images = node.get("/v1/images")?;
        ensure!(
            ["/huge", "/one", "/two", "tools"].map(|name| images.contains(name)) == [false, false, true, true],
            "{images}"
        );
    }
    Ok(())
}

#[test]
fn a_very_deep_volume_is_removed() -> Result<()> {
    let mesh = mesh_with(Settings::usual().with("shared_images", "tools*"))?;
    let node = mesh.node(2);
    let acme = User::of(Some("acme"), &mesh, node)?;
    acme.deploy("deep", "tools")?;
    acme.exec("deep", "cd /data; perl -e 'mkdir q(d) and chdir q(d) or die for 1..25000'")?;
    acme.say(&["rm", "--force", "deep"])?;
    acme.say(&["volume", "rm", "deep"]).map_err(|why| mesh.explained(why))?;
    node.is_alive()
}
