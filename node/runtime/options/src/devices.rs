//! The options by which a container asks for CDI devices, and the hooks by which it lets go of them for a move.

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::device::{DeviceNeeds, GPU, Hooked, MAX_KINDS, Portion};
use godwit_protocol::handoff::files::MayRestart;
use godwit_protocol::{Bytes, Millis, PerMille};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{HostAccess, is_name};

/// The part of each of its devices that a container reserves. It guides placement, and limits nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct DeviceShare {
    /// Of the device's time, in thousandths.
    pub share_m: u16,
    /// Of the device's memory.
    pub memory_bytes: u64,
}

/// The commands that run in a container around each checkpoint of its memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct MoveHooks {
    /// Runs before the freeze. Its failure cancels the move or checkpoint.
    pub before_move: Vec<String>,
    /// Runs wherever the processes go on, until it has succeeded.
    pub after_move: Vec<String>,
    /// The time after which a hook is killed, and has failed; 30 s if absent, and at most 60 s.
    #[schema(value_type = Option<u64>)]
    pub timeout_ms: Option<Millis>,
}

impl From<DeviceShare> for Portion {
    fn from(share: DeviceShare) -> Self {
        Self { share: PerMille(share.share_m), memory: Bytes(share.memory_bytes) }
    }
}

impl From<Portion> for DeviceShare {
    fn from(portion: Portion) -> Self {
        Self { share_m: portion.share.0, memory_bytes: portion.memory.0 }
    }
}

impl DeviceShare {
    pub fn check(self, has_devices: bool) -> Result<(), String> {
        match self.share_m {
            1_001.. => Err("a share of a device is at most 1, the whole device".to_owned()),
            _ if !has_devices => Err("a share needs a device: ask for a GPU too".to_owned()),
            _ => Ok(()),
        }
    }
}

impl MoveHooks {
    /// The target waits two minutes for the freeze.
    const TIMEOUT_MAX: Millis = Millis(60_000);

    pub const fn is_empty(&self) -> bool {
        self.before_move.is_empty() && self.after_move.is_empty()
    }

    pub(super) fn is_unset(&self) -> bool {
        *self == Self::default()
    }

    pub fn timeout(&self) -> Millis {
        self.timeout_ms.unwrap_or(Millis(30_000))
    }

    /// The words of a hook that is written as in a Dockerfile: a JSON list, or else a line for the shell. An empty text has none.
    pub fn words(text: &str) -> Vec<String> {
        let shell = || ["/bin/sh", "-c", text].map(str::to_owned).into();
        if text.trim().is_empty() { Vec::new() } else { serde_json::from_str(text).unwrap_or_else(|_| shell()) }
    }
}

/// Whether a text is a CDI kind, `VENDOR/CLASS`.
pub fn is_device_kind(text: &str) -> bool {
    text.len() <= 64 && text.split_once('/').is_some_and(|(vendor, class)| is_name(vendor) && is_name(class))
}

impl HostAccess {
    /// All devices of a container with these options and so many GPUs.
    pub fn device_needs(&self, gpus: u16) -> DeviceNeeds {
        let others = self.device_kinds.iter().map(|(kind, count)| (Text::clipped(kind), *count));
        let kinds = List::first(DeviceNeeds::gpus(gpus).kinds.into_inner().into_iter().chain(others));
        DeviceNeeds { kinds, portion: self.device_share.map(Into::into) }
    }

    /// The ledger's attributes for these options. Whole GPUs need none.
    pub fn move_attributes(&self, gpus: u16) -> (Option<DeviceNeeds>, Option<Hooked>, Option<MayRestart>) {
        (
            Some(self.device_needs(gpus)).filter(|needs| *needs != DeviceNeeds::gpus(gpus)),
            (!self.hooks.is_empty()).then_some(Hooked { releases: !self.hooks.before_move.is_empty() }),
            self.may_restart.then_some(MayRestart),
        )
    }

    pub fn check_devices(&self, gpus: u16) -> Result<(), String> {
        if let Some(kind) = self.device_kinds.keys().find(|kind| !is_device_kind(kind) || *kind == GPU) {
            return Err(format!(
                "`{kind:.80}`: expected a CDI kind such as vendor.com/class; `gpu` counts those of {GPU}"
            ));
        }
        let kinds = self.device_kinds.len() + usize::from(gpus > 0);
        if kinds > MAX_KINDS {
            return Err(format!("a container has devices of at most {MAX_KINDS} kinds"));
        }
        if !(Millis(1_000)..=MoveHooks::TIMEOUT_MAX).contains(&self.hooks.timeout()) {
            return Err("the timeout of a hook is 1 to 60 s".to_owned());
        }
        if self.hooks.before_move.iter().chain(&self.hooks.after_move).any(|word| word.contains('\0')) {
            return Err("a hook contains a NUL".to_owned());
        }
        let is_broken_list =
            |hook: &[String]| matches!(hook, [_, flag, line] if flag == "-c" && line.starts_with("[\""));
        if is_broken_list(&self.hooks.before_move) || is_broken_list(&self.hooks.after_move) {
            return Err("a hook begins like a JSON list, and is none: check its quotes and brackets".to_owned());
        }
        self.device_share.map_or(Ok(()), |share| share.check(kinds > 0))
    }
}
