//! The two BPF programs: one counts syncs, and one tells iptables whether a packet must wait.
//!
//! They are assembled here, because the offsets in the kernel's structures are known only on the machine that runs them.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use btfparse::{Offset, Readable, TypeInformation};

use crate::Key;
use crate::bpf::{self, Map};
use crate::counts::{COVERED, NAMESPACE, SYNCS, UNKNOWN_CALLER};

/// The kernel's description of its own types.
const TYPES: &str = "/sys/kernel/btf/vmlinux";

/// The flag of a task that is a worker of the kernel.
const WORKER: i32 = 0x20;

// Helpers.
const LOOK_UP: i32 = 1;
const CURRENT_TASK: i32 = 35;
const READ_KERNEL: i32 = 113;

// Registers: a result, the stack, and three that calls preserve.
const RESULT: u8 = 0;
const STACK: u8 = 10;
const A: u8 = 6;
const B: u8 = 7;
const C: u8 = 8;

// Operations. The suffix `_N` takes a constant in place of the second register.
const MOVE: u8 = 0xbf;
const MOVE_N: u8 = 0xb7;
const ADD: u8 = 0x0f;
const ADD_N: u8 = 0x07;
const AND_N: u8 = 0x57;
const LOAD: u8 = 0x79;
const LOAD_WIDE_N: u8 = 0x18;
const STORE: u8 = 0x7b;
const STORE_N: u8 = 0x7a;
const ADD_ATOMIC: u8 = 0xdb;
const JUMP: u8 = 0x05;
const IF_EQUAL: u8 = 0x1d;
const IF_EQUAL_N: u8 = 0x15;
const IF_NOT_EQUAL_N: u8 = 0x55;
const IF_AT_MOST: u8 = 0xbd;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;

type Code = Vec<u64>;

fn op(operation: u8, to: u8, from: u8, offset: i16, constant: i32) -> Code {
    let ([a, b], [c, d, e, f]) = (offset.to_le_bytes(), constant.to_le_bytes());
    vec![u64::from_le_bytes([operation, to | from << 4, a, b, c, d, e, f])]
}

/// Sets a register to a constant, or with `kind` 1 to the map with that descriptor.
fn wide(to: u8, kind: u8, value: u64) -> Code {
    vec![op(LOAD_WIDE_N, to, kind, 0, 0)[0] | value << 32, value >> 32 << 32]
}

/// Skips `code` if a condition holds.
fn skip(condition: u8, left: u8, right: u8, code: &[Code]) -> Code {
    let code = code.concat();
    [op(condition, left, right, i16::try_from(code.len()).expect("the programs are short"), 0), code].concat()
}

fn give(result: i32) -> Code {
    [op(MOVE_N, RESULT, 0, 0, result), op(EXIT, 0, 0, 0, 0)].concat()
}

/// Sets a register to the word at an offset from another, or to zero if there is none.
fn read(to: u8, base: u8, offset: i32) -> Code {
    let buffer = [op(MOVE, 1, STACK, 0, 0), op(ADD_N, 1, 0, 0, -8), op(MOVE_N, 2, 0, 0, 8)];
    let source = [op(MOVE, 3, base, 0, 0), op(ADD_N, 3, 0, 0, offset)];
    [buffer.concat(), source.concat(), op(CALL, 0, 0, 0, READ_KERNEL), op(LOAD, to, STACK, -8, 0)].concat()
}

/// Sets [`RESULT`] to the address of the value for a kind and the number in a register, or to zero.
fn look_up(map: &Map, kind: u8, number: u8) -> Code {
    let key = [op(STORE_N, STACK, 0, -16, kind.into()), op(STORE, STACK, number, -8, 0)];
    let arguments =
        [wide(1, 1, map.0.as_raw_fd().cast_unsigned().into()), op(MOVE, 2, STACK, 0, 0), op(ADD_N, 2, 0, 0, -16)];
    [key.concat(), arguments.concat(), op(CALL, 0, 0, 0, LOOK_UP)].concat()
}

struct Types(Vec<u8>);

impl Readable for Types {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> btfparse::Result<()> {
        let rest = usize::try_from(offset).ok().and_then(|offset| self.0.get(offset..)).unwrap_or_default();
        Ok(io::Read::read_exact(&mut &*rest, buffer)?)
    }
}

/// Adds one to the count of the caller's network namespace.
///
/// A kernel worker performs the `fsync` of Linux AIO, with the credentials of whoever has asked. That counts for all gates.
pub fn counter(map: &Map) -> io::Result<OwnedFd> {
    let types = TypeInformation::new(&Types(std::fs::read(TYPES)?));
    let types = types.map_err(|error| io::Error::other(format!("{TYPES}: {}", error.message())))?;
    let field = |to, base, name: &str, field: &str| match types.id_of(name).map(|id| types.offset_of(id, field)) {
        Some(Ok((_, Offset::ByteOffset(offset)))) => Ok(read(to, base, offset.cast_signed())),
        _ => Err(io::Error::other(format!("the kernel's {name} lacks {field}"))),
    };
    let of_task = |to, name| field(to, A, "task_struct", name);
    let unknown = [
        of_task(B, "flags")?,
        op(AND_N, B, 0, 0, WORKER),
        skip(IF_NOT_EQUAL_N, B, 0, &[give(0)]),
        of_task(B, "cred")?,
        of_task(C, "real_cred")?,
        op(IF_EQUAL, B, C, 1, 0),
        skip(JUMP, 0, 0, &[give(0)]),
        wide(B, 0, UNKNOWN_CALLER),
    ]
    .concat();
    let known = [op(LOAD, B, RESULT, 0, 0), op(JUMP, 0, 0, i16::try_from(unknown.len()).map_err(io::Error::other)?, 0)];
    let code = [
        op(CALL, 0, 0, 0, CURRENT_TASK),
        op(MOVE, A, RESULT, 0, 0),
        of_task(B, "nsproxy")?,
        field(B, B, "nsproxy", "net_ns")?,
        field(B, B, "net", "net_cookie")?,
        look_up(map, NAMESPACE, B),
        skip(IF_EQUAL_N, RESULT, 0, &known),
        unknown,
        look_up(map, SYNCS, B),
        skip(IF_EQUAL_N, RESULT, 0, &[op(MOVE_N, 1, 0, 0, 1), op(ADD_ATOMIC, RESULT, 1, 0, 0)]),
        give(0),
    ];
    bpf::load(bpf::RAW_TRACEPOINT, &code.concat())
}

/// Matches every packet while a gate's count is not covered, or is missing.
pub fn filter(map: &Map, Key(gate): Key) -> io::Result<OwnedFd> {
    let value = |to, kind, number| {
        let found = [wide(C, 0, number), look_up(map, kind, C), skip(IF_NOT_EQUAL_N, RESULT, 0, &[give(1)])];
        [found.concat(), op(LOAD, to, RESULT, 0, 0)].concat()
    };
    let code = [
        value(A, SYNCS, gate),
        value(B, SYNCS, UNKNOWN_CALLER),
        op(ADD, A, B, 0, 0),
        value(B, COVERED, gate),
        skip(IF_AT_MOST, A, B, &[give(1)]),
        give(0),
    ];
    bpf::load(bpf::SOCKET_FILTER, &code.concat())
}
