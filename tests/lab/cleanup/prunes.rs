//! Data stays: through Docker's prunes, and through a removal without `--volumes`.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use serde_json::Value;

use crate::alone::{deploy, says};
use crate::applying::MAKE_IMAGE;

const PRUNE_ALL: &str = "docker container prune -f; docker volume prune -af; docker image prune -af
    docker system prune -af --volumes";

const FILES: &str = "/data/f /unnamed/f /f";

/// For a single site with Docker. It leaves the site without its images.
pub fn a_stopped_container_and_a_sleeper_outlast_dockers_prunes(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    let run = |script: &str, expected: &str| says(node, script, expected).map_err(|why| mesh.explained(why));
    let has_files = |word: &str| {
        run(
            &format!("godwit start rest; godwit exec rest -- sh -c 'for f in {FILES}; do read x <$f; echo $x; done'"),
            &[word; 3].join(" "),
        )
    };
    let write = |word: &str| {
        run(&format!("godwit exec rest -- sh -c 'for f in {FILES}; do echo {word} >$f; done'; godwit stop rest"), "")
    };
    run(
        &format!(
            "docker inspect shell >/dev/null || {{ {MAKE_IMAGE}; }}; {}",
            deploy("rest", "-v rest:/data -v /unnamed")
        ),
        "",
    )?;
    write("one")?;
    let backed_up = |word: &str| {
        let backup = "tar -cC /var/lib/docker volumes | tar -xO --wildcards '*/_data/f'";
        mesh.until("a backup of Docker's volumes has both", LONG, |_| says(node, backup, &[word; 2].join(" ")))
    };
    backed_up("one")?;
    run("docker container prune -f; docker volume prune -af; ! docker volume rm $(docker volume ls -q)", "")?;
    has_files("one")?;
    // The image inherits the labels of a container that was created again. Neither of its containers may pass for that one.
    let commit = "docker commit $(docker ps -q --filter volume=/unnamed) saved
        docker run --name other --network none --entrypoint cat saved /f";
    run(commit, " one status")?;
    run(&deploy("twin", "").replace(" shell ", " saved "), "")?;
    write("two")?;
    run("echo [$(godwit exec twin -- cat /f)]; godwit rm --force --volumes twin", "[one]")?;
    run("docker rm --volumes other; docker rmi saved", "")?;
    run("docker network prune -f", "")?;
    has_files("two")?;

    // With the daemon down nothing keeps the sleeper ready, or creates a container again between two prunes.
    let (_, sleeper) = mesh.deploy(node, node, &Load::new("sleeper", 4).with("--volume", "/data"))?;
    sleeper.acknowledge(4711)?;
    let before = sleeper.remember()?;
    let copies = "echo $(ls /var/lib/docker/godwit/*/images | grep -cvF .) copies";
    mesh.until("both images are copied while their containers run", LONG, |_| says(node, copies, "2 copies"))?;
    let disk: Value = node.ask(&["df"])?;
    ensure!(disk["parts"]["images"].as_u64() > Some(1 << 20), "`df` lacks the copies: {disk}");
    write("three")?;
    node.say(&["sleep", "sleeper"])?;
    node.kill()?;
    run(
        &format!("docker ps -q | xargs -r docker kill; {PRUNE_ALL}; echo [$(docker ps -aq; docker images -aq)]"),
        "[]",
    )?;
    // As a boot does.
    run("umount /var/lib/docker/volumes/*/godwit", "")?;
    node.start()?;
    mesh.until("a packet wakes the sleeper", LONG, |_| sleeper.count())?;
    sleeper.check(&before)?;
    ensure!(sleeper.acknowledged()? == [4711], "the sleeper lacks its files");
    has_files("three")?;
    backed_up("three")?;

    run("godwit rm --force --volumes rest sleeper; godwit volume rm rest", "")?;
    let left = "echo [$(find /var/lib/docker/godwit -mindepth 3; docker volume ls -q)]";
    mesh.until("their files are deleted", LONG, |_| says(node, left, "[]")).map(drop)
}

/// For a single site with Docker.
pub fn a_volume_without_a_name_is_deleted_only_on_request(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    let run = |script: &str, expected: &str| says(node, script, expected).map_err(|why| mesh.explained(why));
    let listed = |prefix: &str| format!("$(godwit volume list | grep -o '^{prefix}[.][^ ]*')");
    let write = |name: &str| format!("godwit exec {name} -- sh -c 'echo paid >/unnamed/f'");
    let single = format!("{}; {}", deploy("till", "-v /unnamed"), write("till"));
    run(&format!("docker inspect shell >/dev/null || {{ {MAKE_IMAGE}; }}; {single}; godwit rm --force till"), "")?;
    run(&format!("godwit volume export {0} | tar -xO; godwit volume rm {0}", listed("till")), "paid")?;
    run(&format!("{single}; godwit rm --force --volumes till; echo [{}]", listed("till")), "[]")?;
    let stateless = format!("{}; {}", deploy("till", "--stateless -v /unnamed"), write("till"));
    run(&format!("{stateless}; godwit rm --force till"), "")?;
    run(&format!("godwit volume export {0} | tar -xO; godwit volume rm {0}", listed("till")), "paid")?;

    let service = "{ image: shell, entrypoint: [sleep, infinity], stop_signal: SIGKILL, volumes: [/unnamed] }";
    node.put("/tmp/kiosk.yaml", format!("{{ name: kiosk, services: {{ db: {service} }} }}").as_bytes())?;
    let [apply, down] = ["apply", "down"].map(|command| format!("godwit {command} -f kiosk.yaml"));
    run(&format!("{apply}; {}; {down}; {apply}; godwit exec kiosk-db -- cat /unnamed/f", write("kiosk-db")), "paid")?;
    run(&format!("{down}; {down} --volumes; echo [{}]", listed("kiosk-db")), "[]").map(drop)
}
