//! Reads from the kernel's tracepoints which ranges of files are written, through `perf_event_open`.
//!
//! Tracepoints are no stable interface: their layouts are read from tracefs, and their meaning is [proved](super::proof).

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use perf_event_open_sys::{bindings, ioctls, perf_event_open};
use rustix::event::epoll;
use rustix::mm::ProtFlags;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::param::page_size;

use super::{Touched, WHOLE_SYSTEM};
use crate::files::by_proc;
use crate::mapping::Mapping;

/// The ring buffers of all processors together, and the least of one. A megabyte holds the events of 50 MB of small writes.
const RINGS: usize = 8 << 20;
const RING_MIN: usize = 512 << 10;

/// A ring with less room than this may have dropped an event.
const EVENT_MAX: u64 = 1024;

/// The kernel's own device numbers have the minor number in these lowest bits.
const MINOR_BITS: u32 = 20;

const ONLINE: &str = "/sys/devices/system/cpu/online";

#[derive(Clone, Copy)]
enum Meaning {
    /// A clean folio of the page cache got dirty. Further writes to it have no event until it is written back.
    Folio,
    /// A direct write began.
    Direct,
    /// Any part of the file may have changed.
    Whole,
    /// A direct read or write has ended, at the position that the event has.
    Landed,
    /// A file or, without an inode, a file system is being synced.
    Sync,
}

struct Tracepoint {
    name: &'static str,
    /// The inode, and for a range its start and length. For a sync the device and the inode.
    fields: &'static [&'static str],
    filter: Option<&'static CStr>,
    meaning: Meaning,
    /// A kernel that lacks an optional tracepoint does not need it.
    is_optional: bool,
}

const TRACEPOINTS: [Tracepoint; 12] = [
    Tracepoint {
        name: "writeback/writeback_dirty_folio",
        fields: &["ino", "index"],
        filter: None,
        meaning: Meaning::Folio,
        is_optional: false,
    },
    // The flags are IOMAP_WRITE and IOMAP_DIRECT.
    Tracepoint {
        name: "iomap/iomap_iter",
        fields: &["ino", "pos", "length"],
        filter: Some(c"flags & 1 && flags & 16"),
        meaning: Meaning::Direct,
        is_optional: false,
    },
    // Since Linux 6.15 `iomap_iter` gives no length for a write at offset 0. This tracepoint does, but for reads too.
    Tracepoint {
        name: "iomap/iomap_dio_rw_begin",
        fields: &["ino", "pos", "count"],
        filter: Some(c"pos == 0"),
        meaning: Meaning::Direct,
        is_optional: true,
    },
    // A clone can give a file the blocks that it had before, with other content.
    Tracepoint::optional(Meaning::Whole, "xfs/xfs_reflink_remap_range", &["dest_ino"]),
    // Inserting a range and collapsing it restores the layout, while the writes between them were reported at other offsets.
    Tracepoint::optional(Meaning::Whole, "ext4/ext4_insert_range", &["ino"]),
    Tracepoint::optional(Meaning::Whole, "xfs/xfs_insert_file_space", &["ino"]),
    Tracepoint {
        filter: Some(c"ret > 0"),
        ..Tracepoint::optional(Meaning::Landed, "iomap/iomap_dio_complete", &["ino", "pos", "ret"])
    },
    Tracepoint::optional(Meaning::Sync, "ext4/ext4_sync_file_enter", &["dev", "ino"]),
    Tracepoint::optional(Meaning::Sync, "ext4/ext4_sync_fs", &["dev"]),
    Tracepoint::optional(Meaning::Sync, "xfs/xfs_file_fsync", &["dev", "ino"]),
    Tracepoint::optional(Meaning::Sync, "xfs/xfs_dir_fsync", &["dev", "ino"]),
    Tracepoint::optional(Meaning::Sync, "xfs/xfs_fs_sync_fs", &["dev"]),
];

impl Tracepoint {
    const fn optional(meaning: Meaning, name: &'static str, fields: &'static [&'static str]) -> Self {
        Self { name, fields, filter: None, meaning, is_optional: true }
    }
}

/// A tracepoint as this kernel has it.
struct Layout {
    tracepoint: &'static Tracepoint,
    id: u64,
    /// The offset of each field. All have 64 bits, but for a device's 32.
    offsets: Vec<usize>,
}

pub struct Ranges {
    layouts: Vec<Layout>,
    online: String,
    rings: Vec<Ring>,
}

/// The events of one processor.
struct Ring {
    /// One for each layout. All write into the buffer of the first.
    events: Vec<File>,
    buffer: Mapping,
    size: usize,
}

impl Ranges {
    pub fn open(epoll: &OwnedFd) -> io::Result<Self> {
        // A mount of our own, because a site in a container sees none.
        let context = fsopen("tracefs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let tracefs = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty())?;
        let mut layouts = Vec::new();
        for tracepoint in &TRACEPOINTS {
            let unknown = || io::Error::other(format!("the kernel lacks the tracepoint {}", tracepoint.name));
            match fs::read_to_string(by_proc(&tracefs, format!("events/{}/format", tracepoint.name).as_ref())) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && tracepoint.is_optional => {}
                format => layouts.push(format.ok().and_then(|it| Layout::parse(tracepoint, &it)).ok_or_else(unknown)?),
            }
        }
        let online = fs::read_to_string(ONLINE)?;
        let processors = parse_list(&online).ok_or(io::ErrorKind::InvalidData)?;
        let size = (RINGS / processors.len().next_power_of_two()).max(RING_MIN);
        let rings =
            processors.into_iter().map(|cpu| Ring::open(&layouts, cpu, size)).collect::<io::Result<Vec<_>>>()?;
        for ring in &rings {
            epoll::add(epoll, &ring.events[0], epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
        }
        Ok(Self { layouts, online, rings })
    }

    /// Reads the events up to now. False if some are lost.
    pub fn drain(&mut self, touched: &mut Touched) -> bool {
        let now = Instant::now();
        let mut add = |sample: &[u8]| {
            (!touched.is_full()).then_some(())?;
            let id = u16::from_ne_bytes(*sample.first_chunk()?);
            let layout = self.layouts.iter().find(|layout| layout.id == u64::from(id))?;
            let field = |at: usize| Some(u64::from_ne_bytes(*sample.get(layout.offsets[at]..)?.first_chunk()?));
            match layout.tracepoint.meaning {
                Meaning::Folio => touched.add_range(field(0)?, folio_bytes(field(1)?), None),
                Meaning::Direct => {
                    touched.add_range(field(0)?, field(1)?..field(1)?.saturating_add(field(2)?), Some(now))
                }
                Meaning::Whole => touched.add_inode(field(0)?).is_whole = true,
                Meaning::Landed => touched.add_landed(field(0)?, field(1)?.saturating_sub(field(2)?)..field(1)?),
                Meaning::Sync => {
                    let device = u64::from(u32::from_ne_bytes(*sample.get(layout.offsets[0]..)?.first_chunk()?));
                    let inode = if layout.offsets.len() > 1 { field(1)? } else { WHOLE_SYSTEM };
                    touched.add_sync(device >> MINOR_BITS << 32 | device & ((1 << MINOR_BITS) - 1), inode, now);
                }
            }
            Some(())
        };
        self.rings.iter_mut().fold(true, |is_complete, ring| ring.drain(&mut add) & is_complete)
    }

    /// False if a processor has come or gone, as in a suspend: its events then stay off.
    pub fn is_alive(&self) -> bool {
        let runs =
            |ring: &Ring| matches!((ring.time_enabled(), ring.time_enabled()), (Ok(first), Ok(next)) if first < next);
        fs::read_to_string(ONLINE).is_ok_and(|online| online == self.online) && self.rings.iter().all(runs)
    }

    /// Whether a BPF program is attached to one of the tracepoints. Its result decides for all readers whether they get an event.
    #[allow(unsafe_code)]
    pub fn is_filtered(&self) -> bool {
        self.rings[0].events.iter().any(|event| {
            let mut query = bindings::perf_event_query_bpf::default();
            // SAFETY: the descriptor is open, and a query with room for no ids only gets their number.
            unsafe { ioctls::QUERY_BPF(event.as_raw_fd(), &raw mut query) };
            query.prog_cnt > 0
        })
    }
}

/// The bytes that a folio at this page index may cover. The event has no length, but a folio is aligned to its size, which is at
/// most that of a huge page and 2,048 pages.
fn folio_bytes(index: u64) -> std::ops::Range<u64> {
    let page = page_size() as u64;
    let pages = 1 << index.trailing_zeros().min((page / 8).min(2048).ilog2());
    index.saturating_mul(page)..index.saturating_add(pages).saturating_mul(page)
}

/// A list such as `0-3,6`.
fn parse_list(list: &str) -> Option<Vec<i32>> {
    let ranges = list.trim().split(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some(first.parse().ok()?..=last.parse().ok()?)
    });
    Some(ranges.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

impl Layout {
    /// From lines such as `ID: 988` and `field:u64 ino; offset:40; size:8; signed:0;`.
    fn parse(tracepoint: &'static Tracepoint, format: &str) -> Option<Self> {
        let offset = |name: &&str| {
            let (_, rest) = format.split_once(&format!(" {name};\toffset:"))?;
            let (offset, rest) = rest.split_once(';')?;
            offset.parse().ok().filter(|_| rest.starts_with(if *name == "dev" { "\tsize:4;" } else { "\tsize:8;" }))
        };
        let id = format.lines().find_map(|line| line.strip_prefix("ID: "))?.parse().ok()?;
        Some(Self { tracepoint, id, offsets: tracepoint.fields.iter().map(offset).collect::<Option<_>>()? })
    }
}

#[allow(unsafe_code)]
impl Ring {
    fn open(layouts: &[Layout], cpu: i32, size: usize) -> io::Result<Self> {
        let checked = |result: i32| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) };
        let open = |layout: &Layout| {
            let mut attributes = bindings::perf_event_attr {
                type_: bindings::PERF_TYPE_TRACEPOINT,
                size: bindings::PERF_ATTR_SIZE_VER5,
                config: layout.id,
                sample_type: bindings::PERF_SAMPLE_RAW.into(),
                read_format: bindings::PERF_FORMAT_TOTAL_TIME_ENABLED.into(),
                ..Default::default()
            };
            attributes.__bindgen_anon_1.sample_period = 1;
            attributes.__bindgen_anon_2.wakeup_watermark = u32::try_from(size / 8).unwrap_or(u32::MAX);
            attributes.set_watermark(1);
            let flags = bindings::PERF_FLAG_FD_CLOEXEC.into();
            // SAFETY: the attributes outlive the call, and nothing else owns the new descriptor.
            Ok(unsafe { File::from_raw_fd(checked(perf_event_open(&raw mut attributes, -1, cpu, -1, flags))?) })
        };
        let events = layouts.iter().map(open).collect::<io::Result<Vec<_>>>()?;
        let buffer = Mapping::new(&events[0], 0, page_size() + size, ProtFlags::READ | ProtFlags::WRITE)?;
        for (event, layout) in events.iter().zip(layouts) {
            if let Some(filter) = layout.tracepoint.filter {
                // SAFETY: the kernel only reads the string.
                checked(unsafe { ioctls::SET_FILTER(event.as_raw_fd(), filter.as_ptr().cast_mut()) })?;
            }
        }
        for event in &events[1..] {
            // SAFETY: both descriptors are open.
            checked(unsafe { ioctls::SET_OUTPUT(event.as_raw_fd(), events[0].as_raw_fd()) })?;
        }
        Ok(Self { events, buffer, size })
    }

    /// Passes each sample on. False if one is lost, or refused.
    fn drain(&mut self, mut add: impl FnMut(&[u8]) -> Option<()>) -> bool {
        let control = self.buffer.start().cast::<bindings::perf_event_mmap_page>();
        // SAFETY: the mapping begins with the control page. The kernel only advances the head, and only we write the tail.
        let (head, tail) = unsafe {
            (AtomicU64::from_ptr(&raw mut (*control).data_head), AtomicU64::from_ptr(&raw mut (*control).data_tail))
        };
        let (first, end) = (tail.load(Ordering::Relaxed), head.load(Ordering::Acquire));
        let Ok((from, length)) =
            usize::try_from(first % self.size as u64).and_then(|from| Ok((from, usize::try_from(end - first)?)))
        else {
            return false;
        };
        let until_wrap = length.min(self.size - from);
        // SAFETY: the data follows the control page, and the kernel leaves the bytes between tail and head alone.
        let part =
            |from, length| unsafe { std::slice::from_raw_parts(self.buffer.start().add(page_size() + from), length) };
        let records = [part(from, until_wrap), part(0, length - until_wrap)].concat();
        tail.store(end, Ordering::SeqCst);
        // The kernel's own notice of a loss comes only with the next event.
        let had_room = head.load(Ordering::SeqCst) - first + EVENT_MAX <= self.size as u64;
        let mut rest = &records[..];
        let mut parse = || {
            while let Some(&[a, b, c, d, _, _, e, f]) = rest.first_chunk() {
                let record = rest.split_off(..usize::from(u16::from_ne_bytes([e, f])))?;
                // The sample's length follows the header. Any other record tells of a loss or of throttling.
                add(record.get(12..).filter(|_| u32::from_ne_bytes([a, b, c, d]) == bindings::PERF_RECORD_SAMPLE)?)?;
            }
            Some(())
        };
        parse().is_some() && had_room
    }

    fn time_enabled(&self) -> io::Result<u64> {
        let mut count_and_time = [[0; 8]; 2];
        (&self.events[0]).read_exact(count_and_time.as_flattened_mut())?;
        Ok(u64::from_ne_bytes(count_and_time[1]))
    }
}
