//! The decoded images of a checkpoint, and the table of their file names.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use crate::INVENTORY;
use crate::archive::Archive;
use crate::framing::{DeletedFile, MessageQueue, Pagemap, Part, RECORDS_MAX, Reader, WithData};
use crate::refusal::{Refusal, Rule};
use crate::schema::{
    Core, Descriptor, Directories, File, Filters, Ids, Inventory, IpcLimits, Lock, MemfdInode, Memory, Mount, PipeData,
    Process, QueuedPacket, Remap, Segment, Semaphores, TcpStream, TerminalData, TerminalInfo, TimeNamespace,
};

/// The most files in the directory: one for each thread and connection, and a few for each process.
const FILES_MAX: usize = 1 << 17;

/// The most bytes of all images but those of pages, with the archives unpacked.
const BYTES_MAX: u64 = 1 << 30;

/// The magic number with which every image but the inventory begins.
const COMMON_MAGIC: u32 = 0x5456_4319;
const INVENTORY_MAGIC: u32 = 0x5831_3116;

/// The images that CRIU does not get. The container's cgroups and processor are the target's, and the last is Godwit's own.
const LEFT_OUT: [&str; 3] = ["cgroup.img", "cpuinfo.img", "godwit-shared.img"];

/// `PE_PRESENT`: the pages of a run are in the file of pages.
pub(crate) const PRESENT: u32 = 1 << 2;

/// The name of a kind of image, before its `.img`.
#[derive(Clone, Copy)]
enum Name {
    Fixed(&'static str),
    Decimal(&'static str),
    Hex(&'static str),
}

const PAGES: Name = Name::Decimal("pages");
const ARCHIVE: Name = Name::Decimal("tmpfs-dev");
const ARCHIVE_SUFFIX: &str = ".tar.gz";

impl Name {
    fn of(self, number: u64) -> String {
        match self {
            Self::Fixed(name) => name.to_owned(),
            Self::Decimal(prefix) => format!("{prefix}-{number}"),
            Self::Hex(prefix) => format!("{prefix}-{number:x}"),
        }
    }

    /// The number in a name of this kind; 0 for a fixed name.
    fn number_in(self, stem: &str) -> Option<u64> {
        let digits = |prefix: &str| stem.strip_prefix(prefix)?.strip_prefix('-');
        let number = match self {
            Self::Fixed(name) => return (name == stem).then_some(0),
            Self::Decimal(prefix) => digits(prefix)?.parse().ok()?,
            Self::Hex(prefix) => u64::from_str_radix(digits(prefix)?, 16).ok()?,
        };
        (self.of(number) == stem).then_some(number)
    }
}

/// Declares the kinds of images, each with its content, its name and its magic number (`criu/include/magic.h`).
macro_rules! images {
    ($($field:ident: $content:ty = $name:expr, $magic:literal;)*) => {
        /// The images of a checkpoint, each kind by the numbers in its file names.
        #[derive(Clone, Default)]
        pub(crate) struct Checkpoint {
            pub inventory: Inventory,
            /// By the device number of their tmpfs.
            pub archives: BTreeMap<u64, Archive>,
            $(pub $field: BTreeMap<u64, $content>,)*
        }

        impl Checkpoint {
            fn add_records(&mut self, stem: &str, from: &mut Reader<'_>) -> Result<(), Refusal> {
                $(if let Some(number) = $name.number_in(stem) {
                    self.$field.insert(number, decode(from, &[COMMON_MAGIC, $magic])?);
                    return Ok(());
                })*
                Err(Rule::Images.broken("is of a kind that no other operator's container may bring"))
            }

            fn encode_records(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
                let all = std::iter::empty();
                $(let all = all.chain(self.$field.iter().map(|(number, content)| {
                    ($name.of(*number) + ".img", encode(content, &[COMMON_MAGIC, $magic]))
                }));)*
                all
            }
        }
    };
}

images! {
    cores: Core = Name::Decimal("core"), 0x5505_3847;
    ids: Ids = Name::Decimal("ids"), 0x5443_2030;
    memories: Memory = Name::Decimal("mm"), 0x5749_2820;
    pagemaps: Pagemap = Name::Decimal("pagemap"), 0x5608_4025;
    shared_pagemaps: Pagemap = Name::Decimal("pagemap-shmem"), 0x5608_4025;
    directories: Directories = Name::Decimal("fs"), 0x5140_3912;
    descriptors: Vec<Descriptor> = Name::Decimal("fdinfo"), 0x5621_3732;
    streams: WithData<TcpStream> = Name::Hex("tcp-stream"), 0x5146_5506;
    deleted: DeletedFile = Name::Hex("ghost-file"), 0x5258_3605;
    mounts: Vec<Mount> = Name::Decimal("mountpoints"), 0x5556_3928;
    clocks: TimeNamespace = Name::Decimal("timens"), 0x4311_4433;
    processes: Vec<Process> = Name::Fixed("pstree"), 0x5027_3030;
    files: Vec<File> = Name::Fixed("files"), 0x5630_3138;
    filters: Filters = Name::Fixed("seccomp"), 0x6441_3049;
    remaps: Vec<Remap> = Name::Fixed("remap-fpath"), 0x5913_3954;
    locks: Vec<Lock> = Name::Fixed("filelocks"), 0x5432_3616;
    memfds: Vec<MemfdInode> = Name::Fixed("memfd"), 0x4845_3499;
    pipes: Vec<WithData<PipeData>> = Name::Fixed("pipes-data"), 0x5645_3709;
    fifos: Vec<WithData<PipeData>> = Name::Fixed("fifo-data"), 0x5933_3054;
    packets: Vec<WithData<QueuedPacket>> = Name::Fixed("sk-queues"), 0x5626_4026;
    terminals: Vec<TerminalInfo> = Name::Fixed("tty-info"), 0x5945_3036;
    terminal_data: Vec<TerminalData> = Name::Fixed("tty-data"), 0x5941_3026;
    ipc_limits: IpcLimits = Name::Decimal("ipcns-var"), 0x5311_5007;
    segments: Vec<Segment> = Name::Decimal("ipcns-shm"), 0x4628_3044;
    semaphores: Vec<WithData<Semaphores>> = Name::Decimal("ipcns-sem"), 0x5957_3019;
    queues: Vec<MessageQueue> = Name::Decimal("ipcns-msg"), 0x5545_3737;
}

fn decode<P: Part>(from: &mut Reader<'_>, magic: &[u32]) -> Result<P, Refusal> {
    for expected in magic {
        Rule::Format.require(from.word()? == *expected, "has a wrong magic number")?;
    }
    let content = P::read(from)?;
    Rule::Format.require(from.rest.is_empty(), "has more than its record").map(|()| content)
}

fn encode(content: &impl Part, magic: &[u32]) -> Vec<u8> {
    let mut bytes = magic.iter().flat_map(|word| word.to_le_bytes()).collect();
    content.write(&mut bytes);
    bytes
}

/// Decodes the files of a checkpoint one by one, within the bounds on their sum.
pub(crate) struct Decoder {
    pub checkpoint: Checkpoint,
    bytes_left: u64,
    records_left: usize,
}

impl Decoder {
    pub fn new() -> Self {
        Self { checkpoint: Checkpoint::default(), bytes_left: BYTES_MAX, records_left: RECORDS_MAX }
    }

    /// Whether a file is decoded. The others are pages, or never reach CRIU, like Godwit's own files in the directory.
    pub fn decodes(name: &str) -> bool {
        name.strip_suffix(".img").is_some_and(|stem| PAGES.number_in(stem).is_none()) && !LEFT_OUT.contains(&name)
    }

    pub fn add(&mut self, name: &str, content: impl Read) -> Result<(), Refusal> {
        let stem = name.strip_suffix(".img").unwrap_or(name);
        let added = match stem.strip_suffix(ARCHIVE_SUFFIX).and_then(|stem| ARCHIVE.number_in(stem)) {
            Some(device) => self.load(flate2::read::GzDecoder::new(content)).and_then(|bytes| {
                self.checkpoint.archives.insert(device, Archive::read(&bytes)?);
                Ok(())
            }),
            None => self.load(content).and_then(|bytes| {
                let mut from = Reader { rest: &bytes, room: self.records_left };
                match name {
                    INVENTORY => self.checkpoint.inventory = decode(&mut from, &[INVENTORY_MAGIC])?,
                    _ => self.checkpoint.add_records(stem, &mut from)?,
                }
                self.records_left = from.room;
                Ok(())
            }),
        };
        added.map_err(|refusal| refusal.of(name.as_bytes()))
    }

    fn load(&mut self, content: impl Read) -> Result<Vec<u8>, Refusal> {
        let mut bytes = Vec::with_capacity(16 << 10);
        content.take(self.bytes_left + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        let left = self.bytes_left.checked_sub(bytes.len() as u64);
        self.bytes_left = left.ok_or_else(|| Rule::Images.broken("makes the images larger than 1 GiB"))?;
        Ok(bytes)
    }
}

fn unreadable(error: io::Error) -> Refusal {
    Rule::Images.broken(format!("cannot be read: {error}"))
}

impl Checkpoint {
    pub fn read(images: &Path) -> Result<Self, Refusal> {
        let (mut decoder, unlisted) = (Decoder::new(), |error| unreadable(error).of(b"the directory"));
        for (count, entry) in fs::read_dir(images).map_err(unlisted)?.enumerate() {
            let entry = entry.map_err(unlisted)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            Rule::Images.require(count < FILES_MAX, "it has too many files")?;
            if Decoder::decodes(&name) {
                let is_plain = entry.file_type().is_ok_and(|kind| kind.is_file());
                Rule::Images.require_of(is_plain, name.as_bytes(), "is no regular file")?;
                let file = fs::File::open(entry.path()).map_err(|error| unreadable(error).of(name.as_bytes()))?;
                decoder.add(&name, file)?;
            }
        }
        Ok(decoder.checkpoint)
    }

    /// The name and the content of each image but those of pages.
    pub fn encode(&self) -> io::Result<Vec<(String, Vec<u8>)>> {
        let mut all = vec![(INVENTORY.to_owned(), encode(&self.inventory, &[INVENTORY_MAGIC]))];
        all.extend(self.encode_records());
        for (device, archive) in &self.archives {
            all.push((format!("{}{ARCHIVE_SUFFIX}.img", ARCHIVE.of(*device)), archive.encode()?));
        }
        Ok(all)
    }

    /// The name of each file of pages, and the number of pages that it must have.
    pub fn page_files(&self) -> impl Iterator<Item = (String, u64)> {
        self.pagemaps.values().chain(self.shared_pagemaps.values()).map(|map| {
            let present = map.runs.iter().filter(|run| run.flags() & PRESENT != 0);
            (
                PAGES.of(map.head.pages_id.into()) + ".img",
                present.fold(0, |sum: u64, run| sum.saturating_add(run.pages())),
            )
        })
    }

    pub fn files(&self) -> impl Iterator<Item = &File> {
        self.files.values().flatten()
    }

    pub fn processes(&self) -> &[Process] {
        self.processes.get(&0).map_or(&[], Vec::as_slice)
    }
}

impl crate::schema::PageRun {
    pub fn pages(&self) -> u64 {
        self.count.unwrap_or(self.old_count.into())
    }
}
