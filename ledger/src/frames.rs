//! Checksummed framing of the entries of an append-only file.
//!
//! A crash may leave a torn frame at the end. Nothing was sent that depends on it, so the caller truncates it. A
//! damaged frame that is followed by intact ones is a disk fault, and may have held something that was sent: that is
//! [`Unreadable::Damaged`].
//!
//! Header: kind and version of the file (8 bytes), salt (16), CRC-32 of both (4).
//! Frame: mark (4 bytes), length of the entry (4, little endian), CRC-32 of salt, length and entry (4), entry.
//!
//! The salt is random for each file, and the mark is its prefix. Entries hold data from peers, which do not know the
//! salt, so they cannot craft an entry whose torn remainder parses as an intact frame.

use std::ops::Range;

use godwit_protocol::codec;

/// The magic bytes at the start of a file, which identify its content and version.
pub type Kind = [u8; 8];

const KIND: usize = size_of::<Kind>();
const SALT: usize = 16;
const MARK: usize = 4;
const HEAD: usize = 12;

/// How long a file's header is.
pub const HEADER: usize = KIND + SALT + 4;

/// An entry holds at most a block.
pub const MAX_ENTRY: usize = codec::LIMIT;

/// An entry exceeds [`MAX_ENTRY`]. Holds the entry's length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an entry of {0} bytes exceeds the limit of {MAX_ENTRY}")]
pub struct TooLong(pub usize);

/// The reason why a file's frames cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// It is of another kind or version.
    #[error("the file's header has an unexpected kind or version")]
    Kind,
    /// Damaged before its end; where the damaged frame begins, 0 for the header.
    #[error("damaged at byte {0}, with intact entries after it")]
    Damaged(usize),
}

/// The kind and salt with which one file's frames are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Framing {
    kind: Kind,
    salt: [u8; SALT],
}

/// The parsed content of a file of frames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frames {
    /// To go on with.
    pub framing: Framing,
    /// Where the entries are, oldest first.
    pub entries: Vec<Range<usize>>,
    /// Where the last whole frame ends.
    pub end: usize,
}

impl Framing {
    /// For a new file. The salt is drawn by chance, and told nobody.
    #[must_use]
    pub const fn new(kind: Kind, salt: [u8; SALT]) -> Self {
        Self { kind, salt }
    }

    /// The file's first bytes.
    #[must_use]
    pub fn header(&self) -> Vec<u8> {
        let mut header = [&self.kind[..], &self.salt].concat();
        header.extend_from_slice(&crc32fast::hash(&header).to_le_bytes());
        header
    }

    /// The bytes to append for an entry.
    ///
    /// # Errors
    /// [`TooLong`].
    pub fn frame(&self, entry: &[u8]) -> Result<Vec<u8>, TooLong> {
        let length = u32::try_from(entry.len()).ok().filter(|_| entry.len() <= MAX_ENTRY);
        let length = length.ok_or(TooLong(entry.len()))?.to_le_bytes();
        let mut frame = Vec::with_capacity(HEAD + entry.len());
        frame.extend_from_slice(self.mark());
        frame.extend_from_slice(&length);
        frame.extend_from_slice(&self.checksum(length, entry).to_le_bytes());
        frame.extend_from_slice(entry);
        Ok(frame)
    }

    /// The framing that a file's header tells.
    fn of(kind: Kind, bytes: &[u8]) -> Result<Self, Unreadable> {
        let (header, _) = bytes.split_at_checked(HEADER).ok_or(Unreadable::Kind)?;
        if header[..KIND] != kind {
            return Err(Unreadable::Kind);
        }
        let salt = header[KIND..KIND + SALT].try_into().expect("its length is the salt's");
        let framing = Self { kind, salt };
        // The whole file hangs on it: with another salt all that was said would pass for a torn end.
        if framing.header() == header { Ok(framing) } else { Err(Unreadable::Damaged(0)) }
    }

    /// The entry of the whole frame that begins at `at`, if one does.
    fn whole(&self, bytes: &[u8], at: usize) -> Option<Range<usize>> {
        let (head, rest) = bytes.get(at..)?.split_at_checked(HEAD)?;
        let field = |range: Range<usize>| -> [u8; 4] { head[range].try_into().expect("four bytes") };
        let (length, crc) = (field(4..8), field(8..12));
        let size = usize::try_from(u32::from_le_bytes(length)).ok()?;
        if head[..MARK] != *self.mark() || size > MAX_ENTRY {
            return None;
        }
        let entry = rest.get(..size)?;
        (self.checksum(length, entry) == u32::from_le_bytes(crc)).then_some(at + HEAD..at + HEAD + size)
    }

    fn mark(&self) -> &[u8] {
        &self.salt[..MARK]
    }

    fn checksum(&self, length: [u8; 4], entry: &[u8]) -> u32 {
        let mut crc = crc32fast::Hasher::new();
        crc.update(&self.salt);
        crc.update(&length);
        crc.update(entry);
        crc.finalize()
    }
}

/// Whether nothing was ever written behind the header of a file that begins like this: it may be begun anew.
#[must_use]
pub fn is_unbegun(kind: Kind, bytes: &[u8]) -> bool {
    let begins = bytes.iter().zip(&kind).all(|(byte, want)| byte == want);
    bytes.len() < HEADER && (begins || bytes.iter().all(|byte| *byte == 0))
}

/// Whether another version of this program has written the file, and nothing behind its header: it may be begun anew.
#[must_use]
pub fn is_empty_of_another_version(kind: Kind, bytes: &[u8]) -> bool {
    bytes.len() == HEADER && is_of_another_version(kind, bytes)
}

/// Whether a file has the intact header of another version of this program.
#[must_use]
pub fn is_of_another_version(kind: Kind, bytes: &[u8]) -> bool {
    let Some(found) = bytes.first_chunk::<KIND>() else { return false };
    found[..KIND - 1] == kind[..KIND - 1] && *found != kind && Framing::of(*found, bytes).is_ok()
}

/// The whole frames of a file.
///
/// # Errors
/// [`Unreadable`].
pub fn read(kind: Kind, bytes: &[u8]) -> Result<Frames, Unreadable> {
    read_but(kind, bytes, |_| false)
}

/// As [`read`], of a file that is emptied and begun again: a crash may bring back its old length, and so entries behind the end that are
/// `over`.
///
/// # Errors
/// [`Unreadable`].
pub fn read_but(kind: Kind, bytes: &[u8], over: impl Fn(&[u8]) -> bool) -> Result<Frames, Unreadable> {
    let framing = Framing::of(kind, bytes)?;
    let mut frames = Frames { framing, entries: Vec::new(), end: HEADER };
    while let Some(entry) = framing.whole(bytes, frames.end) {
        frames.end = entry.end;
        frames.entries.push(entry);
    }
    let behind = frames.end.saturating_add(1)..bytes.len();
    if behind.filter_map(|later| framing.whole(bytes, later)).any(|entry| !over(&bytes[entry])) {
        return Err(Unreadable::Damaged(frames.end));
    }
    Ok(frames)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TEST: Kind = *b"framed-1";
    const FRAMING: Framing = Framing::new(TEST, *b"sixteen bytes :)");

    fn file(entries: &[Vec<u8>]) -> Vec<u8> {
        let frames = entries.iter().flat_map(|entry| FRAMING.frame(entry).expect("short enough"));
        FRAMING.header().into_iter().chain(frames).collect()
    }

    fn entries(bytes: &[u8]) -> Result<Vec<Vec<u8>>, Unreadable> {
        Ok(read(TEST, bytes)?.entries.into_iter().map(|entry| bytes[entry].to_vec()).collect())
    }

    #[test]
    fn an_entry_beyond_the_limit_is_refused() {
        assert_eq!(FRAMING.frame(&vec![0; MAX_ENTRY + 1]), Err(TooLong(MAX_ENTRY + 1)));
        assert!(FRAMING.frame(&vec![0; MAX_ENTRY]).is_ok());
    }

    #[test]
    fn a_file_of_another_kind_is_refused_and_one_without_a_header_may_be_begun() {
        let bytes = file(&[vec![1]]);
        assert_eq!(read(*b"framed-2", &bytes), Err(Unreadable::Kind));
        assert_eq!(read(TEST, b"something else entirely"), Err(Unreadable::Kind));
        assert!((0..HEADER).all(|cut| is_unbegun(TEST, &bytes[..cut])));
        assert!(is_unbegun(TEST, &[0; HEADER - 1]));
        assert!(!is_unbegun(TEST, &bytes[..HEADER]) && !is_unbegun(TEST, &[0; HEADER]) && !is_unbegun(TEST, b"else"));
    }

    #[test]
    fn a_file_of_another_version_may_be_begun_anew_only_if_it_is_whole_and_empty() {
        let (header, whole) = (file(&[]), file(&[vec![1]]));
        assert!(is_empty_of_another_version(*b"framed-2", &header));
        assert!(!is_empty_of_another_version(TEST, &header), "it is of this version");
        assert!(!is_empty_of_another_version(*b"frames-1", &header), "it is something else");
        assert!(!is_empty_of_another_version(*b"framed-2", &whole));
        for at in 0..HEADER {
            let mut bent = header.clone();
            bent[at] ^= 1;
            assert!(!is_empty_of_another_version(*b"framed-2", &bent), "byte {at}");
        }
    }

    #[test]
    fn a_damaged_salt_is_damage_and_no_torn_end() {
        for at in KIND..HEADER {
            let mut bytes = file(&[vec![1], vec![2]]);
            bytes[at] ^= 1;
            assert_eq!(entries(&bytes), Err(Unreadable::Damaged(0)), "byte {at}");
        }
    }

    /// The frame of another file, or one made by guesswork, and what is around it.
    fn smuggled() -> impl Strategy<Value = Vec<u8>> {
        let salt = prop::array::uniform16(any::<u8>());
        (salt, prop::collection::vec(any::<u8>(), 0..40), 0_usize..30, 0_usize..30).prop_map(
            |(salt, entry, before, behind)| {
                let frame = Framing::new(TEST, salt).frame(&entry).expect("short enough");
                [vec![7; before], frame, vec![7; behind]].concat()
            },
        )
    }

    proptest! {
        #[test]
        fn an_entry_that_holds_a_whole_frame_of_another_file_and_is_torn_is_a_torn_end(
            before in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..3),
            last in smuggled(),
            cut in any::<prop::sample::Index>(),
        ) {
            let whole = file(&before);
            let torn = [whole.clone(), FRAMING.frame(&last).expect("short enough")].concat();
            let torn = &torn[..whole.len() + cut.index(torn.len() - whole.len())];
            prop_assert_eq!(entries(torn), Ok(before));
        }

        #[test]
        fn a_flipped_bit_before_the_last_frame_is_damage_and_in_it_a_torn_end(
            sizes in prop::collection::vec(0_usize..300, 1..6),
            at in any::<prop::sample::Index>(),
            bit in 0_u8..8,
        ) {
            let whole: Vec<Vec<u8>> = (1_u8..).zip(&sizes).map(|(n, size)| vec![n; *size]).collect();
            let mut bytes = file(&whole);
            let last = bytes.len() - HEAD - sizes[sizes.len() - 1];
            let at = HEADER + at.index(bytes.len() - HEADER);
            bytes[at] ^= 1 << bit;
            match entries(&bytes) {
                Ok(found) => {
                    prop_assert!(at >= last);
                    prop_assert_eq!(&found, &whole[..whole.len() - 1]);
                }
                Err(Unreadable::Damaged(begin)) => prop_assert!(begin <= at && at < last),
                Err(Unreadable::Kind) => prop_assert!(false, "the header is whole"),
            }
        }

        #[test]
        fn a_file_cut_anywhere_keeps_every_whole_entry(
            sizes in prop::collection::vec(0_usize..300, 1..6),
            cut in any::<prop::sample::Index>(),
            zeros in 0_usize..40,
        ) {
            let whole: Vec<Vec<u8>> = (1_u8..).zip(&sizes).map(|(n, size)| vec![n; *size]).collect();
            let bytes = file(&whole);
            let cut = HEADER + cut.index(bytes.len() + 1 - HEADER);
            // Some file systems lengthen a file before they write to it.
            let mut torn = bytes[..cut].to_vec();
            torn.resize(cut + zeros, 0);
            let found = entries(&torn).expect("not damaged");
            let complete = (0..=whole.len()).filter(|n| file(&whole[..*n]).len() <= cut).count() - 1;
            prop_assert_eq!(&found[..complete], &whole[..complete]);
            // A frame whose missing bytes are zeros is whole with them.
            prop_assert!(found.len() <= complete + 1 && found.as_slice() == &whole[..found.len()]);
        }
    }
}
