//! The containers of a Pod share `emptyDir` volumes, whole and in parts, at home and in another cluster.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::cases::SHELL;
use godwit_tests::genesis::Settings;

use super::refusal;

#[test]
fn shared_empty_dirs_keep_their_files_parts_group_and_size_and_end_with_the_pod() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 0, &[], &Settings::for_tests())?;
    let (home, other) = (mesh.node(1), mesh.node(2));
    home.import_application(&SHELL, "docker.io/library/shell:1")?;
    home.apply(&include_str!("volumes.yaml"))?;
    mesh.ready_pods(home, "app=sharing", 1)?;
    for (node, lines) in [(home, "init s1"), (other, "init s1 s2")] {
        if node.name == other.name {
            ensure!(mesh.migrate(home, "sharing", None)?.state == "done", "{}", mesh.explain());
        }
        let shell = |member: &str, script: &str| home.show(&["exec", member, "--", "sh", "-ec", script]);
        shell("sharing", &format!("echo {} | tee -a /disk/file /memory/file >/disk/new/part/site", node.name))?;
        let files = "/etc/file /dev/shm/file /part/site /proc/sys/net/ipv4/ip_unprivileged_port_start";
        let script = format!("echo $(cat {files}; stat -c %g /part/open /dev/shm/file; df -k --output=size /dev/shm)");
        let seen = shell("sharing_parts", &script)?;
        ensure!(seen.trim() == format!("{lines} {lines} {} 70 2000 2000 1K-blocks 8192", node.name), "{seen}");
        refusal(shell("sharing_parts", "echo >>/etc/file"), "Read-only")?;
    }
    home.kubectl("delete pod sharing --timeout 2m")?;
    mesh.nothing_left(&[home, other])?;
    for node in [home, other] {
        let left =
            node.site().shell("find /run/godwit /var/lib/godwit/engine -path '/run/*/pod-*/*' -o -name '_empty.*'")?;
        ensure!(left.trim().is_empty(), "at {}: {left}", node.name);
    }
    Ok(())
}
