//! Turns CDI names, shares of a GPU and hooks into a deployment's options.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use godwit_options::{DeviceShare, HostAccess, MoveHooks, is_device_kind};
use godwit_protocol::device::GPU;
use godwit_protocol::{Bytes, Millis};

use super::limits;
use super::run_options::Gpus;
use crate::terminal::input;

/// The flags for a part of a device.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct ShareArgs {
    /// The part of each device's time that it reserves, such as 0.25 [default: all of it with --gpu or --gpus alone, else none]
    #[arg(long, value_name = "PART", value_parser = share)]
    pub gpu_share: Option<u16>,
    /// The memory that it reserves on each device
    #[arg(long, value_name = "SIZE", value_parser = limits::memory)]
    pub gpu_memory: Option<Bytes>,
}

impl ShareArgs {
    /// The share with these flags' values in place of its own.
    pub fn over(self, usual: Option<DeviceShare>) -> Option<DeviceShare> {
        let mut share = usual.or((self.gpu_share.is_some() || self.gpu_memory.is_some()).then(DeviceShare::default))?;
        share.share_m = self.gpu_share.unwrap_or(share.share_m);
        share.memory_bytes = self.gpu_memory.map_or(share.memory_bytes, |memory| memory.0);
        Some(share)
    }
}

/// The flags for hooks.
#[derive(Args, Debug)]
pub struct HookArgs {
    /// Run this in the container before each move or checkpoint of its memory: a line for the shell, or a JSON list
    #[arg(long, value_name = "COMMAND")]
    before_move: Option<String>,
    /// Run this wherever the container goes on afterwards, also if the move has failed
    #[arg(long, value_name = "COMMAND")]
    after_move: Option<String>,
    /// Kill a hook after this time, at most 60s [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    hook_timeout: Option<Millis>,
}

impl HookArgs {
    pub fn hooks(&self) -> MoveHooks {
        let words = |text: &Option<String>| text.as_deref().map(MoveHooks::words).unwrap_or_default();
        MoveHooks {
            before_move: words(&self.before_move),
            after_move: words(&self.after_move),
            timeout_ms: self.hook_timeout,
        }
    }
}

/// A part of a device, in thousandths.
pub fn share(text: &str) -> Result<u16, &'static str> {
    let thousandths = limits::cpus(text).ok().and_then(|it| u16::try_from(it.0).ok()).filter(|it| *it <= 1_000);
    thousandths.ok_or("expected a part of one device from 0 to 1 in steps of 0.001, such as 0.25")
}

/// Whether the value of `--device` is a CDI name, and no path.
pub fn is_cdi_name(text: &str) -> bool {
    !text.starts_with('/')
}

/// Adds the devices with these CDI names, and returns the number of NVIDIA's GPUs among them. Each site chooses the devices, so
/// only the kinds and the number of names count. They reserve nothing, unless the container has a share.
pub fn add_named(host: &mut HostAccess, names: &[String]) -> Result<Option<Gpus>, String> {
    let mut kinds = BTreeMap::<_, BTreeSet<_>>::new();
    for text in names {
        let named = text.split_once('=').filter(|(kind, name)| is_device_kind(kind) && !name.is_empty());
        let (kind, name) = named.ok_or_else(|| format!("`{text}` is neither a path nor a CDI name such as {GPU}=0"))?;
        kinds.entry(kind).or_default().insert(name);
        host.device_share.get_or_insert_default();
    }
    let count =
        |names: BTreeSet<&str>| if names.contains("all") { 0 } else { names.len().try_into().unwrap_or(u16::MAX) };
    host.device_kinds.extend(kinds.into_iter().map(|(kind, names)| (kind.to_owned(), count(names))));
    Ok(host.device_kinds.remove(GPU).map(|count| if count == 0 { Gpus::All } else { Gpus::Count(count) }))
}
