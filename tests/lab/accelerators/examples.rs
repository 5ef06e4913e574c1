//! The recognition service and the script for the owners of real GPUs, on pretend ones.

use anyhow::Result;
use godwit_tests::genesis::Settings;

use super::Sites;
use crate::services::{IMAGE, frame, load_image};

/// ONNX Runtime cannot compute on the pretend GPU, so this has the worker open it.
const OPEN_GPU: &str = "import ctypes, sys
if '/srv/worker.py' in sys.orig_argv: ctypes.CDLL('libcuda.so.1').cuInit(0)
";

/// Posts frames on one connection before, during and after a move, and checks the service's count in each answer.
const CLIENT: &str = r#"
exec 3<>"/dev/tcp/$1/8000"
post() {
  { printf 'POST / HTTP/1.1\r\nContent-Length: %d\r\n\r\n' "$(wc -c </tmp/frame)"; cat /tmp/frame; } >&3
  while read -r -t 60 line <&3 || exit; [[ $line != {* ]]; do :; done
  [[ $line == "{\"images\": $((++count)), \"classes\": [{"* ]] || { echo "$line"; exit 1; }
}
post
godwit migrate seer --to s2 --wait &
while kill -0 $! 2>/dev/null; do post; sleep 0.1; done
wait $! && post
"#;

#[test]
fn the_recognition_service_moves_under_a_kept_connection() -> Result<()> {
    let sites = Sites::up(&["", "jetson", "jetson 600 loop-control"].map(|gpu| (gpu, Settings::for_tests())))?;
    let client = sites.0.node(1);
    sites.0.nodes[1..].iter().try_for_each(load_image)?;
    client.put("/tmp/open.py", OPEN_GPU.as_bytes())?;
    client.put("/tmp/frame", &frame())?;
    client.put("/tmp/client", CLIENT.as_bytes())?;
    let hooks = "--before-move '/srv/hook.py release' --after-move '/srv/hook.py acquire'";
    let flags = "--site s3 --gpus 1 --memory 512m --copy-paths -v /tmp/open.py:/srv/lib/sitecustomize.py:ro";
    sites.says(&format!("godwit deploy --name seer {flags} {hooks} {IMAGE}"), "")?;
    let address = client.container("seer")?.address;
    sites.shows(&format!("curl -sm 2 {address}:8000"), "images")?;
    sites.says("godwit check seer", "holds the device /dev/nvidia0")?;
    sites.says(&format!("bash /tmp/client {address}"), "moves by its hooks")?;
    sites.shows("godwit check seer", "holds the device /dev/nvidia0").map(drop)
}

#[test]
fn the_owners_script_checks_all_four_ways() -> Result<()> {
    let sites = Sites::up(&["card", "card"].map(|gpu| (gpu, Settings::default())))?;
    sites.0.nodes.iter().try_for_each(load_image)?;
    sites.0.node(1).put("/tmp/check.sh", include_bytes!("../../../deploy/examples/gpu-check/check.sh"))?;
    sites.0.node(1).put("/tmp/probe.py", include_bytes!("../../../deploy/examples/gpu-check/probe.py"))?;
    sites
        .says(&format!("bash /tmp/check.sh s2 {IMAGE} | tr -s ' \\n' ' '"), "ok alive ok driver ok hooks ok restart")
        .map(drop)
}
