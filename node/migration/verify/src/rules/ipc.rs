//! The rules for System V objects. They come with a new IPC namespace, and count for the container's memory.

use crate::checkpoint::Checkpoint;
use crate::refusal::{Refusal, Rule};

/// The kernel's defaults for the semaphores of a set, and for the bytes of a message.
const SEMAPHORES_MAX: u32 = 32_000;
const MESSAGE_MAX: u32 = 8192;

pub(super) fn check(checkpoint: &Checkpoint) -> Result<(), Refusal> {
    let rule = Rule::Ipc;
    rule.require(checkpoint.ipc_limits.values().all(|limits| limits.semaphores.len() == 4), "the limits are cut")?;
    let mut segments = checkpoint.segments.values().flatten();
    rule.require(
        segments.all(|its| its.in_pagemaps() && its.hugetlb() == 0),
        "a segment has huge pages, or no page map",
    )?;
    let mut messages = checkpoint.queues.values().flatten().flat_map(|queue| &queue.messages);
    let are_bounded = checkpoint.semaphores.values().flatten().all(|set| set.0.count <= SEMAPHORES_MAX)
        && messages.all(|message| message.0.size <= MESSAGE_MAX);
    rule.require(are_bounded, "a set of semaphores or a message is too large")
}
