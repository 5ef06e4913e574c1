//! Makes a signal frame valid on every host of the baseline.
//!
//! The kernel saves all of the host's register state in the frame, and labels it with that size. At `sigreturn`, a host with less state
//! would silently restore only the SSE part, and one with another layout would load garbage (`check_xstate_in_sigframe` in Linux'
//! `arch/x86/kernel/fpu/signal.c`). So the label is changed to name only the baseline's components, whose layout is fixed.

use std::ops::Range;
use std::sync::LazyLock;

use libc::c_int;
use nix::Result;

use crate::cpu::{AVX_BYTES, Cpu, LEGACY_BYTES};
use crate::filter::halves;
use crate::tracee::Tracee;

/// The offset of `uc_mcontext.fpregs` in `ucontext_t`.
const FPREGS: u64 = std::mem::offset_of!(libc::ucontext_t, uc_mcontext.fpregs) as u64;

/// The indices of 32-bit words in an XSAVE area: the label, `struct _fpx_sw_bytes`, and the mask of the components in use.
const LABEL: usize = 464 / 4;
const IN_USE: usize = 512 / 4;

/// The label's first word, and the word that follows the area.
const MAGIC1: u32 = 0x4650_5853;
const MAGIC2: u32 = 0x4650_5845;

/// The component with the protection keys. The kernel sets it, and a baseline has no keys.
const PKRU: u32 = 9;

/// More than any processor's area.
const AREA_MAX: u32 = 64 << 10;

/// The words of each component in this host's area.
static LAYOUT: LazyLock<Vec<Range<usize>>> = LazyLock::new(|| {
    // SAFETY: every x86-64 processor has CPUID.
    #[allow(unsafe_code, unused_unsafe)]
    let ask = |component| unsafe { std::arch::x86_64::__cpuid_count(0xd, component) };
    (0..32).map(ask).map(|it| it.ebx as usize / 4..(it.ebx as usize + it.eax as usize) / 4).collect()
});

/// Relabels the frame of a thread that has just received a signal, if it has entered a handler.
pub(crate) fn relabel(thread: Tracee, signal: c_int, cpu: &Cpu) -> Result<()> {
    let at = thread.registers()?;
    if (at.rdi, at.rdx, at.rax) != (signal.unsigned_abs().into(), at.rsp.wrapping_add(8), 0) {
        return Ok(());
    }
    let [address] = thread.read_words(at.rdx.wrapping_add(FPREGS))?;
    let [[magic, bytes]] = thread.read_words(address.wrapping_add(4 * LABEL as u64))?.map(halves);
    if magic != MAGIC1 || bytes > AREA_MAX {
        return Ok(());
    }
    let mut area = vec![[0; 4]; bytes as usize / 4];
    thread.read(address, area.as_flattened_mut())?;
    if shrink(&mut area, cpu, &LAYOUT) { thread.write(address, area.as_flattened()) } else { Ok(()) }
}

/// Labels an area as the baseline's. Leaves it alone if further registers hold values: that program was compiled for more.
fn shrink(area: &mut [[u8; 4]], cpu: &Cpu, layout: &[Range<usize>]) -> bool {
    let (kept, bytes) = (cpu.components(), LEGACY_BYTES + if cpu.has_avx { AVX_BYTES } else { 0 });
    let end = bytes as usize / 4;
    if area.len() <= end + 1 {
        return false;
    }
    let in_use = u32::from_ne_bytes(area[IN_USE]);
    let mut further = (0..).zip(layout).filter(|(number, _)| *number != PKRU && (in_use & !kept) >> number & 1 == 1);
    if further.any(|(_, words)| area.get(words.clone()).is_none_or(|words| words.iter().any(|word| *word != [0; 4]))) {
        return false;
    }
    area[LABEL..][..5].copy_from_slice(&[MAGIC1, bytes + 4, kept, 0, bytes].map(u32::to_ne_bytes));
    area[IN_USE] = (in_use & kept).to_ne_bytes();
    // Some kernels look for this word behind an area of their own size, whatever the label says.
    area[end..].fill(MAGIC2.to_ne_bytes());
    true
}

#[cfg(test)]
mod tests {
    use godwit_protocol::machine::Baseline;

    use super::*;

    #[test]
    fn a_frame_shrinks_unless_a_further_register_has_a_value() {
        let mut layout = vec![0..0; 10];
        (layout[2], layout[5], layout[9]) = (144..208, 272..288, 672..674);
        let shrunk = |baseline, set: usize| {
            let mut area = vec![[0; 4]; 675];
            (area[IN_USE], area[set]) = (0b10_0010_0111_u32.to_ne_bytes(), [1; 4]);
            shrink(&mut area, &Cpu::of(baseline), &layout)
                .then(|| [area[LABEL + 4], area[IN_USE], area[150], area[208]].map(u32::from_ne_bytes))
        };
        assert_eq!(shrunk(Baseline::v3(), 150), Some([832, 7, 0x0101_0101, MAGIC2]));
        assert_eq!(shrunk(Baseline::v2(), 672), Some([576, 3, MAGIC2, MAGIC2]));
        assert_eq!([shrunk(Baseline::v3(), 280), shrunk(Baseline::v2(), 150)], [None; 2]);
    }
}
