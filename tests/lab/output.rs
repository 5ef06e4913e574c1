//! A container's output appears in its log once and in order, across migrations.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::check_log;
use godwit_tests::{Lab, Mesh, Node};

const IMAGE: &str = r#"
mkdir -p /tmp/image; cd /tmp/image; mkdir -p dev proc sys tmp etc
for tool in bash sleep; do
  cp --parents -L "/usr/bin/$tool" $(ldd "/usr/bin/$tool" | grep -o '/[^ ]*') .
done
mv /tmp/run.sh .
tar -c . | docker import -c 'CMD ["/usr/bin/bash", "/run.sh"]' - talker
"#;

/// As whoever buffers its output by blocks, it is in the middle of a line at all times.
#[test]
fn a_line_that_is_begun_at_one_site_is_ended_at_the_next() -> Result<()> {
    counts_on(
        r#"
        say() { printf "$1"; printf "$1" >&2; }
        say '<'
        for ((i = 0; ; i++)); do say "$i>\n<"; sleep 0.02; done"#,
    )
}

/// As entry points do that keep a log of their own, and any shell for as long as a redirection lasts.
#[test]
fn a_first_process_that_has_redirected_its_output_keeps_its_pipes_and_those_of_the_engine() -> Result<()> {
    counts_on(
        r#"
        exec 3>&1 >/tmp/own 2> >(while read -r number; do echo "<$number>"; done >&2)
        for ((i = 0; ; i++)); do echo "<$i>" >&3; echo $i >&2; sleep 0.02; done"#,
    )
}

/// Moves a script that writes `<0>`, `<1>` and so on to both streams, between all engines.
fn counts_on(script: &str) -> Result<()> {
    let lab = Lab::up(4, &["--newest-docker", "3"])?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[1].run_with(vec!["--set".to_owned(), "engine=runc".to_owned()]);
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let first = mesh.node(1);
    deploy_talker(first, script)?;
    goes_on(&mesh)?;
    for (from, to) in [("s1", "s2"), ("s2", "s3"), ("s3", "s1")] {
        mesh.moves("talker", from, to)?;
        goes_on(&mesh)?;
    }
    // No room for its images there: it is frozen, runs on, and is frozen for the runner-up.
    let no_room = "mkdir -p /run/godwit/handoffs && mount -t tmpfs -o size=48k,mode=700 full /run/godwit/handoffs";
    first.site().lab().injects_faults();
    mesh.node(4).site().shell(no_room)?;
    let offer = mesh.migrate(first, "talker", Some("s4"))?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() != Some("s4"), "{offer:?}\n{}", mesh.explain());
    mesh.node(4).site().shell("umount /run/godwit/handoffs")?;
    goes_on(&mesh)
}

fn deploy_talker(node: &Node, script: &str) -> Result<()> {
    node.site().put(script.as_bytes(), "/tmp/run.sh")?;
    node.site().shell(IMAGE)?;
    node.say(&["deploy", "talker", "--name", "talker", "--cpus", "0.2", "--memory", "64m"]).map(drop)
}

fn goes_on(mesh: &Mesh) -> Result<()> {
    let owner = mesh.named(&mesh.one_copy("talker")?.owner_name)?;
    for stream in ["2>/dev/null", "2>&1 >/dev/null"] {
        let read = || owner.site().shell(&format!("godwit logs talker {stream}"));
        let before = read()?.lines().count();
        let logged = mesh.until("it writes more", LONG, |_| {
            let logged = read()?;
            ensure!(logged.lines().count() > before + 1, "it has ended with {:?}", logged.lines().last());
            Ok(logged)
        })?;
        // The last may not have ended.
        for (number, line) in logged.lines().take(before + 1).enumerate() {
            ensure!(line == format!("<{number}>"), "at {} line {number} is {line:?}", owner.name);
        }
    }
    Ok(())
}

/// A full disk leaves the beginning of an entry in Docker's file, and Docker's own reader ends there.
#[test]
fn output_after_a_torn_entry_is_shown_and_moves() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let first = mesh.node(1);
    let script = r#"for ((i = 0; ; i++)); do echo "<$i>"; echo "<$i>" >&2; sleep 0.02; done"#;
    deploy_talker(first, script)?;
    first.site().shell(r#"printf '{"log":"to' >>"$(docker inspect --format '{{.LogPath}}' $(docker ps -q))""#)?;
    goes_on(&mesh)?;
    mesh.moves("talker", "s1", "s2")?;
    goes_on(&mesh)
}

#[test]
fn a_container_that_returns_carries_only_the_log_that_the_site_lacks() -> Result<()> {
    const LOG_MB: u64 = 3;
    let settings = [Settings::usual(), Settings::usual().with("engine", "runc")];
    let mesh = Mesh::joined_in_lab(&[], &settings)?;
    mesh.deploy(mesh.node(1), mesh.node(1), &Load { log_mb: LOG_MB, ..Load::new("talker", 1) })?;
    let mut sent = Vec::new();
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        let (offer, target) = (mesh.moves("talker", from, to)?, mesh.named(to)?);
        mesh.one_copy("talker")?;
        check_log(&target.show(&["logs", "talker"])?, LOG_MB)?;
        sent.push(target.timeline(&offer.offer)?.bytes.unwrap_or(u64::MAX));
    }
    println!("bytes of the move and of the return: {sent:?}");
    ensure!(sent[0] > LOG_MB << 20 && sent[1] < (LOG_MB << 20) / 2, "{sent:?}");
    Ok(())
}
