//! A Pod that gets a pretend GPU from a device plugin.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::kubernetes::mobile;
use godwit_tests::wait::LONG;
use serde_json::json;

use crate::accelerators::plug;

#[test]
fn a_pod_gets_its_gpu_by_a_cdi_name_and_moves_by_the_hooks_of_its_annotations() -> Result<()> {
    let mesh = Mesh::of_clusters(2, 1, &[], &Settings::for_tests())?;
    let home = mesh.node(1);
    home.site().lab().add(&["python3-grpcio"])?;
    for (node, gpu) in mesh.nodes.iter().zip(["jetson", "jetson 600 loop-control"]) {
        plug(node.site(), gpu)?;
        node.site().shell(
            "cd /opt/godwit/gpu; ctr -n k8s.io images import image.tar
            sed -i 's/^kind: /&k8s.device-plugin./' /etc/cdi/nvidia.yaml
            setsid -f python3 device_plugin.py </dev/null >/var/log/device-plugin.log 2>&1",
        )?;
    }
    mesh.until("both sites have a GPU", LONG, |_| {
        home.site().shell(
            "cat /var/log/device-plugin.log; godwit sites --json | jq -e 'all(.capacity.gpu.total == 1 and .devices)'",
        )
    })?;
    let limits = json!({ "limits": { "nvidia.com/gpu": 1 } });
    let main = json!({ "name": "main", "image": "gpu-service", "imagePullPolicy": "Never", "resources": limits });
    let mut pod = mobile("Pod", "seer", json!({ "containers": [main] }));
    pod["metadata"]["annotations"] = json!({
        "godwit.io/node": "s1", "godwit.io/before-move": "/service release", "godwit.io/after-move": "/service acquire",
    });
    home.apply(&pod)?;
    mesh.ready_pods(home, "app=seer", 1)?;
    let status = || {
        mesh.until("it has its GPU", LONG, |_| home.site().shell("godwit exec seer -- /service status | grep gpu=ok"))
    };
    let before = status()?;
    ensure!(home.say(&["check", "seer"])?.contains("hooks"));
    mesh.moves_and_settles("seer", "s1", "s2")?;
    ensure!(status()? == before);
    home.site().shell("godwit exec seer -- ls -l /dev/nvidia0 | grep '10, 237'").map(drop)
}
