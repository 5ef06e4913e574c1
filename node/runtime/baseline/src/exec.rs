//! Corrects what the kernel tells a new program about the processor and about itself, in the auxiliary vector (getauxval(3)).

use std::sync::OnceLock;

use nix::Result;
use nix::errno::Errno;

use crate::cpu::Cpu;
use crate::inject::{find_gate, search};
use crate::tracee::Tracee;

/// The signal frame of a processor with AMX, which is the largest. A signal stack of this size serves on any host.
const SIGNAL_FRAME_BYTES: u64 = 11_952;

/// The keys with the size and the alignment of `struct rseq`. Without them a program registers the first version, which every kernel
/// restores.
const AT_RSEQ: [u64; 2] = [27, 28];

/// The smallest vDSO.
const VDSO_BYTES: u64 = 8192;

/// Rewrites the vector of a 64-bit program that has not run yet, and returns a gate in it.
pub(crate) fn prepare(thread: Tracee, stack: u64, cpu: &Cpu) -> Result<u64> {
    let (address, mut vector) = read_vector(thread, stack)?;
    let mut vdso = None;
    for [key, value] in &mut vector {
        match *key {
            libc::AT_SYSINFO_EHDR => vdso = Some(*value),
            libc::AT_HWCAP => *value = cpu.cpuid(1, 0)[3].into(),
            libc::AT_HWCAP2 => *value = 0,
            libc::AT_MINSIGSTKSZ => *value = SIGNAL_FRAME_BYTES.max(*value),
            _ if AT_RSEQ.contains(key) => *key = libc::AT_IGNORE,
            _ => {}
        }
    }
    thread.write(address, &Vec::from_iter(vector.into_iter().flatten().flat_map(u64::to_ne_bytes)))?;
    vdso.and_then(|vdso| vdso_gate(thread, vdso)).map_or_else(|| find_gate(thread, &mut 0), Ok)
}

/// The vector and its address. Before it lie the number of arguments, the arguments and the environment; each list ends with a zero.
fn read_vector(thread: Tracee, stack: u64) -> Result<(u64, Vec<[u64; 2]>)> {
    let mut bytes = vec![0; 2048];
    loop {
        let length = thread.read_some(stack, &mut bytes)?;
        let words = Vec::from_iter(bytes[..length].as_chunks().0.iter().copied().map(u64::from_ne_bytes));
        if let Some(last) = (1..words.len()).filter(|index| words[*index] == 0).nth(1) {
            let pairs = words[last + 1..].as_chunks::<2>().0;
            if let Some(end) = pairs.iter().position(|[key, _]| *key == libc::AT_NULL) {
                return Ok((stack + 8 * (last as u64 + 1), pairs[..end].to_vec()));
            }
        }
        if length < bytes.len() {
            return Err(Errno::EFAULT);
        }
        bytes.resize(4 * length, 0);
    }
}

/// A gate in the vDSO, which is the same in every program that starts on this kernel.
fn vdso_gate(thread: Tracee, vdso: u64) -> Option<u64> {
    static OFFSET: OnceLock<u64> = OnceLock::new();
    let offset = OFFSET
        .get()
        .copied()
        .or_else(|| Some(search(thread, std::iter::once(vdso..vdso.checked_add(VDSO_BYTES)?))? - vdso))?;
    vdso.checked_add(*OFFSET.get_or_init(|| offset))
}
