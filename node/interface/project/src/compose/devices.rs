//! Reads a service's GPUs and other CDI devices, and its hooks for moves.

use godwit_options::{HostAccess, MoveHooks};
use godwit_protocol::device::GPU;
use serde_json::Value;

use super::Service;
use super::keys::Keys;
use crate::deployment::devices::{ShareArgs, add_named, share};
use crate::deployment::limits::memory;
use crate::deployment::run_options::{self, Gpus};
use crate::terminal::input;

/// Reads the keys of `x-godwit`.
pub(super) fn read_own(host: &mut HostAccess, own: &mut Keys<'_>) {
    let shares = ShareArgs { gpu_share: own.parse("gpu_share", share), gpu_memory: own.parse("gpu_memory", memory) };
    (host.device_share, host.may_restart) = (shares.over(None), own.flag("may_restart") == Some(true));
    let [before_move, after_move] = ["before_move", "after_move"].map(|key| match own.peek(key) {
        Some(_) => MoveHooks::words(&own.text(key).unwrap_or_default()),
        None => own.texts(key),
    });
    host.hooks = MoveHooks { before_move, after_move, timeout_ms: own.parse("hook_timeout", input::duration) };
}

/// Reads `gpus`, and the `devices` of the service's reservations.
pub(super) fn read_requests<'a>(service: &mut Service, keys: &mut Keys<'a>, reserved: &mut Keys<'a>) {
    let (mut requests, mut gpus, mut names) = (Vec::new(), None, Vec::new());
    match keys.take("gpus") {
        Some(Value::Array(items)) => requests.extend(items.into_iter().map(|item| (keys.nested("gpus", item), true))),
        Some(count) => gpus = keys.ok("gpus", run_options::gpus(&count.to_string())),
        None => {}
    }
    requests.extend(reserved.items("devices").into_iter().map(|item| (reserved.nested("devices", item), false)));
    for (mut request, implies_gpu) in requests {
        let (capabilities, ids) = (request.texts("capabilities"), request.texts("device_ids"));
        let count = request.parse("count", run_options::gpus);
        if count.is_some() && !ids.is_empty() {
            request.fail("count", "it excludes `device_ids`");
        }
        match request.text("driver").unwrap_or_default().as_str() {
            "cdi" if ids.is_empty() => request.fail("device_ids", "the driver cdi needs the names of devices"),
            "cdi" => names.extend(ids),
            driver => {
                if !matches!(driver, "" | "nvidia") {
                    request.loss("driver", "the service gets NVIDIA's GPUs; ask for others by the driver cdi");
                }
                if !implies_gpu && driver != "nvidia" && !capabilities.iter().any(|name| name == "gpu") {
                    request.fail("capabilities", "expected gpu; ask for other devices by the driver cdi");
                }
                gpus = gpus.max(ids.is_empty().then_some(count.unwrap_or(Gpus::All)));
                names.extend(ids.iter().map(|id| format!("{GPU}={id}")));
            }
        }
    }
    set_gpus(service, gpus);
    add(service, reserved, "devices", &names);
}

/// Reads `runtime`. NVIDIA's gives the GPUs that the environment names, unless another key asks for some.
pub(super) fn read_runtime(service: &mut Service, keys: &mut Keys<'_>) {
    match keys.text("runtime").unwrap_or_default().as_str() {
        "nvidia" if service.deploy.gpu == 0 && !service.wants_all_gpus => {
            let env = service
                .deploy
                .env
                .iter()
                .map(|it| it.as_str())
                .chain(service.deploy.multiline_env.iter().map(|it| &**it));
            let visible = env.rev().find_map(|variable| variable.strip_prefix("NVIDIA_VISIBLE_DEVICES="));
            let ids =
                visible.unwrap_or("all").split(',').map(str::trim).filter(|id| !matches!(*id, "" | "none" | "void"));
            let names =
                Vec::from_iter(ids.map(|id| if id.contains('=') { id.to_owned() } else { format!("{GPU}={id}") }));
            add(service, keys, "runtime", &names);
        }
        "" | "runc" | "nvidia" => {}
        _ => keys.fail("runtime", "expected runc or nvidia: no other runtime's containers can be restored"),
    }
}

/// Adds the devices with these CDI names.
pub(super) fn add(service: &mut Service, keys: &Keys<'_>, key: &str, names: &[String]) {
    if names.iter().any(|name| !name.ends_with("=all")) {
        keys.note(key, "each site chooses the devices itself, so only their kind and number count");
    }
    let gpus = keys.ok(key, add_named(&mut service.deploy.options.host, names));
    set_gpus(service, gpus.flatten());
}

fn set_gpus(service: &mut Service, gpus: Option<Gpus>) {
    match gpus {
        Some(Gpus::All) => service.wants_all_gpus = true,
        Some(Gpus::Count(count)) => service.deploy.gpu = service.deploy.gpu.max(count),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::tests::load;

    fn read(keys: &str) -> Result<Value, String> {
        let project = load(&[("compose.yaml", format!("services: {{ a: {{ image: i, {keys} }} }}").as_bytes())])?;
        let (service, host) = (&project.services[0], &project.services[0].deploy.options.host);
        assert!(service.deploy.options.pin_reasons().is_empty());
        let gpus = if service.wants_all_gpus { json!("all") } else { json!(service.deploy.gpu) };
        Ok(json!([gpus, host.device_kinds, host.device_share.map(|share| share.share_m)]))
    }

    #[test]
    fn each_form_gives_a_number_of_devices_of_a_kind() {
        let reserving =
            |request: &str| format!("deploy: {{ resources: {{ reservations: {{ devices: [{{ {request} }}] }} }} }}");
        for (keys, expected) in [
            ("runtime: nvidia", json!(["all", {}, 0])),
            ("runtime: nvidia, x-godwit: { gpu_share: 0.25 }", json!(["all", {}, 250])),
            ("runtime: nvidia, environment: ['NVIDIA_VISIBLE_DEVICES=1,3']", json!([2, {}, 0])),
            ("runtime: nvidia, environment: [NVIDIA_VISIBLE_DEVICES=void]", json!([0, {}, null])),
            ("environment: [NVIDIA_VISIBLE_DEVICES=all]", json!([0, {}, null])),
            ("gpus: all", json!(["all", {}, null])),
            ("gpus: [count: 2], runtime: nvidia", json!([2, {}, null])),
            ("devices: [nvidia.com/gpu=0, hailo.ai/npu=all]", json!([1, { "hailo.ai/npu": 0 }, 0])),
            (&reserving("count: 1, capabilities: [gpu, video]"), json!([1, {}, null])),
            (&reserving("driver: nvidia, device_ids: ['3'], capabilities: [gpu]"), json!([1, {}, 0])),
            (
                &reserving("driver: cdi, device_ids: [amd.com/gpu=1], capabilities: [gpu]"),
                json!([0, { "amd.com/gpu": 1 }, 0]),
            ),
        ] {
            assert_eq!(read(keys), Ok(expected), "{keys}");
        }
        for keys in ["runtime: runsc", "devices: [gpu0]", "gpus: all, x-godwit: { gpu_share: 50 }"] {
            assert!(read(keys).is_err(), "{keys}");
        }
    }
}
