//! The calls of bpf(2) that the gate needs: one hash map, programs, raw tracepoints, and pins. Numbers are from `linux/bpf.h`.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const MAP_CREATE: u32 = 0;
const MAP_LOOKUP: u32 = 1;
const MAP_UPDATE: u32 = 2;
const MAP_DELETE: u32 = 3;
const MAP_NEXT_KEY: u32 = 4;
const PROGRAM_LOAD: u32 = 5;
const PIN: u32 = 6;
const GET_PINNED: u32 = 7;
const ATTACH_RAW_TRACEPOINT: u32 = 17;

const HASH: u32 = 1;
const IF_ABSENT: u64 = 1;

pub const SOCKET_FILTER: u32 = 1;
pub const RAW_TRACEPOINT: u32 = 17;

/// Calls bpf(2) with the first words of its attributes.
///
/// # Safety
/// Each word that the command takes as a pointer must point to memory of the size that it reads or writes.
#[allow(unsafe_code)]
unsafe fn call(command: u32, words: &[u64]) -> io::Result<i32> {
    let mut attributes = [0_u64; 16];
    attributes[..words.len()].copy_from_slice(words);
    // SAFETY: the attributes outlive the call, and the caller vouches for their pointers.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_mut_ptr(), size_of_val(&attributes)) };
    i32::try_from(result).ok().filter(|result| *result >= 0).ok_or_else(io::Error::last_os_error)
}

/// As [`call`], for a command that returns a new descriptor.
#[allow(unsafe_code)]
unsafe fn open(command: u32, words: &[u64]) -> io::Result<OwnedFd> {
    // SAFETY: as for `call`. Nothing else owns the descriptor.
    unsafe { call(command, words).map(|fd| OwnedFd::from_raw_fd(fd)) }
}

/// Two fields of 32 bits, on a little-endian processor.
fn pair(first: u32, second: u32) -> u64 {
    u64::from(first) | u64::from(second) << 32
}

fn address<T>(pointer: *const T) -> u64 {
    pointer.expose_provenance() as u64
}

fn number(fd: &OwnedFd) -> u64 {
    fd.as_raw_fd().cast_unsigned().into()
}

fn unless<T>(kind: io::ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

/// Loads a program. The kernel lets only programs with such a licence read its structures.
#[allow(unsafe_code)]
pub fn load(kind: u32, instructions: &[u64]) -> io::Result<OwnedFd> {
    let count = u32::try_from(instructions.len()).map_err(io::Error::other)?;
    let words = [pair(kind, count), address(instructions.as_ptr()), address(c"Dual MIT/GPL".as_ptr())];
    // SAFETY: the kernel reads that many instructions, and the string.
    unsafe { open(PROGRAM_LOAD, &words) }
}

/// Runs a program at a tracepoint for as long as the result is open or pinned. None if the kernel lacks the tracepoint.
#[allow(unsafe_code)]
pub fn attach(program: &OwnedFd, tracepoint: &str) -> io::Result<Option<OwnedFd>> {
    let name = CString::new(tracepoint)?;
    // SAFETY: the kernel reads the string.
    unless(io::ErrorKind::NotFound, unsafe { open(ATTACH_RAW_TRACEPOINT, &[address(name.as_ptr()), number(program)]) })
}

/// Keeps an object under a name in a BPF file system, unless that name is taken.
#[allow(unsafe_code)]
pub fn pin(object: &OwnedFd, path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: the kernel reads the string.
    unless(io::ErrorKind::AlreadyExists, unsafe { call(PIN, &[address(path.as_ptr()), number(object)]) }).map(drop)
}

/// A hash map from two numbers to one.
#[derive(Debug)]
pub struct Map(pub OwnedFd);

pub type MapKey = [u64; 2];

#[allow(unsafe_code)]
impl Map {
    pub fn create(entries: u32) -> io::Result<Self> {
        // SAFETY: the command takes no pointers.
        unsafe { open(MAP_CREATE, &[pair(HASH, 16), pair(8, entries)]) }.map(Self)
    }

    /// Opens a map that [`Self::create`] has made.
    pub fn pinned(path: &Path) -> io::Result<Self> {
        let path = CString::new(path.as_os_str().as_bytes())?;
        // SAFETY: the kernel reads the string.
        unsafe { open(GET_PINNED, &[address(path.as_ptr())]) }.map(Self)
    }

    pub fn get(&self, key: MapKey) -> io::Result<Option<u64>> {
        let mut value = 0_u64;
        // SAFETY: key and value have the map's sizes, here and below.
        let found = unsafe { call(MAP_LOOKUP, &[number(&self.0), address(&key), address(&raw mut value)]) };
        Ok(unless(io::ErrorKind::NotFound, found)?.map(|_| value))
    }

    pub fn set(&self, key: MapKey, value: u64) -> io::Result<()> {
        // SAFETY: see `get`.
        unsafe { call(MAP_UPDATE, &[number(&self.0), address(&key), address(&value)]) }.map(drop)
    }

    pub fn set_if_absent(&self, key: MapKey, value: u64) -> io::Result<()> {
        // SAFETY: see `get`.
        let set = unsafe { call(MAP_UPDATE, &[number(&self.0), address(&key), address(&value), IF_ABSENT]) };
        unless(io::ErrorKind::AlreadyExists, set).map(drop)
    }

    pub fn remove(&self, key: MapKey) -> io::Result<()> {
        // SAFETY: see `get`.
        unless(io::ErrorKind::NotFound, unsafe { call(MAP_DELETE, &[number(&self.0), address(&key)]) }).map(drop)
    }

    pub fn keys(&self) -> io::Result<Vec<MapKey>> {
        let mut keys: Vec<MapKey> = Vec::new();
        loop {
            let (last, mut next) = (keys.last().map_or(0, |last| address(last)), MapKey::default());
            // SAFETY: see `get`. A null pointer asks for the first key.
            let found = unsafe { call(MAP_NEXT_KEY, &[number(&self.0), last, address(&raw mut next)]) };
            if unless(io::ErrorKind::NotFound, found)?.is_none() {
                return Ok(keys);
            }
            keys.push(next);
        }
    }
}
