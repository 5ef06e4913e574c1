use proptest::prelude::*;

use super::*;

fn page(seed: u64) -> Vec<u8> {
    let mut bytes = vec![0; page_bytes()];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

fn frame(encoder: &mut Encoder) -> Vec<u8> {
    let mut frame = Vec::new();
    encoder.finish(&mut frame, true).unwrap();
    frame
}

/// Builds a frame with a correct hash over an arbitrary body.
fn forged(raw: &[u8], entries: &[u8], number: u32) -> Vec<u8> {
    let entries = [entries, &number.to_le_bytes()].concat();
    let mut frame = [&[0; HEAD], raw, &entries].concat();
    Packer::new().unwrap().pack(&mut frame, &proof_of(raw, &entries), false).unwrap();
    frame
}

fn entry(kind: u8, pid: i32, address: u64, pages: u32) -> Vec<u8> {
    [&[kind][..], &pid.to_le_bytes(), &address.to_le_bytes(), &pages.to_le_bytes()].concat()
}

fn read(mut frame: &[u8]) -> Result<Vec<Entry>, WireError> {
    let mut reader = Reader::new();
    reader.read(&mut frame)?;
    Ok(reader.entries)
}

#[test]
fn pages_arrive_as_they_were_sent_in_few_entries() {
    let (mut encoder, mut reader) = (Encoder::new().unwrap(), Reader::new());
    encoder.pages(1, 0x1000, &[page(1), page(2), vec![0; 2 * page_bytes()]].concat());
    encoder.pages(2, 0x8000, &[page(1), page(2), page(3)].concat());
    encoder.void(1, &(0x10_0000..0x10_0000 + 5000 * page_size()));
    let first = frame(&mut encoder);
    reader.read(&mut &first[..]).unwrap();
    let expected = [
        Entry::Raw((1, 0x1000), 0..8192),
        Entry::Zero((1, 0x3000), 2),
        Entry::Repeat((2, 0x8000), 2, (1, 0x1000)),
        Entry::Raw((2, 0xa000), 8192..12288),
        Entry::Void((1, 0x10_0000), 4096),
    ];
    assert_eq!(reader.entries, expected);
    assert_eq!(reader.body()[..12288], [page(1), page(2), page(3)].concat());

    encoder.pages(2, 0xa000, &page(3));
    assert!(encoder.is_empty(), "it was written with what it held");
    encoder.pages(1, 0x1000, &page(4));
    encoder.pages(3, 0x1000, &[page(1), page(2)].concat());
    assert!(!reader.settled);
    encoder.settled();
    encoder.end();
    reader.read(&mut &frame(&mut encoder)[..]).unwrap();
    let kinds: Vec<_> = reader.entries.iter().map(std::mem::discriminant).collect();
    let raw = std::mem::discriminant(&Entry::Raw((0, 0), 0..0));
    assert_eq!(kinds, [raw, raw, std::mem::discriminant(&Entry::Repeat((0, 0), 0, (0, 0)))], "nobody has page 1 now");
    assert!(reader.settled && reader.ended);
    assert_eq!(reader.transcript(), encoder.transcript());
}

#[test]
fn what_compresses_travels_small() {
    let mut encoder = Encoder::new().unwrap();
    for number in 0..8_u8 {
        encoder.pages(1, u64::from(number) * page_size(), &vec![number + 1; page_bytes()]);
    }
    assert!(frame(&mut encoder).len() < 1000);
    let mut plain = Vec::new();
    encoder.pages(1, 0, &page(1));
    encoder.finish(&mut plain, false).unwrap();
    assert_eq!(plain.len(), HEAD + page_bytes() + 17 + TRAILER);
}

#[test]
fn a_frame_has_no_more_than_it_may() {
    let mut encoder = Encoder::new().unwrap();
    let mut pages = 0;
    while encoder.room() > 0 {
        encoder.pages(1, pages * 2 * page_size(), &[page(pages % 40), vec![0; page_bytes()]].concat());
        pages += 2;
        encoder.void(2, &(0..page_size()));
    }
    let mut stream = &frame(&mut encoder)[..];
    assert!(stream.len() <= HEAD + body_max());
    Reader::new().read(&mut stream).unwrap();
    assert!(stream.is_empty());
}

#[test]
fn what_is_malformed_is_refused_by_name() {
    let one = page(1);
    let many = bytes(BATCH_PAGES_MAX as u64 + 1);
    for (name, frame) in [
        ("invalid page range", forged(&[], &entry(2, 1, 0x1001, 1), 0)),
        ("invalid page range", forged(&[], &entry(2, 1, 0x1000, 0), 0)),
        ("invalid page range", forged(&[], &entry(4, 1, 0x1000, RUN_MAX + 1), 0)),
        ("invalid page range", forged(&[], &entry(2, 1, u64::MAX - page_size() + 1, 1), 0)),
        ("invalid page range", forged(&[], &[entry(3, 1, 0, 1), vec![7; 12]].concat(), 0)),
        ("unknown entry kind", forged(&[], &entry(9, 1, 0x1000, 1), 0)),
        ("truncated entry", forged(&[], &entry(2, 1, 0x1000, 1)[..16], 0)),
        ("truncated entry", forged(&[], &entry(3, 1, 0x1000, 1), 0)),
        ("data after the end marker", forged(&[], &[5, 5], 0)),
        ("data after the end marker", forged(&one, &[5], 1)),
        ("the raw pages do not match the entries", forged(&one, &entry(2, 1, 0x1000, 1), 1)),
        ("the raw pages do not match the entries", forged(&one, &entry(1, 1, 0x1000, 2), 1)),
        ("the raw pages do not match the entries", forged(&[], &entry(1, 1, 0x1000, 1), 0)),
        ("too many raw pages in a frame", forged(&one, &[], 2)),
        ("too many raw pages in a frame", forged(&vec![1; many], &[], 65)),
        ("too many raw pages in a frame", forged(&[], &[], u32::MAX)),
        ("too many pages in a frame", forged(&[], &entry(2, 1, 0, RUN_MAX).repeat(5), 0)),
        ("oversized batch", [&[0][..], &[0xff; 8], &[0; 32]].concat()),
        ("unknown body encoding", [&[2][..], &[0; 40]].concat()),
        ("body without a trailer", [&[0; 9][..], blake3::hash(&[]).as_bytes()].concat()),
    ] {
        match read(&frame) {
            Err(WireError::Broken(said)) => assert_eq!(said, name),
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn a_changed_byte_is_found_out() {
    let mut encoder = Encoder::new().unwrap();
    encoder.pages(1, 0x1000, &[page(1), page(2)].concat());
    let frame = frame(&mut encoder);
    for at in (0..frame.len()).step_by(97).chain(0..HEAD).chain(frame.len() - 21..frame.len()) {
        let mut damaged = frame.clone();
        damaged[at] ^= 4;
        assert!(read(&damaged).is_err(), "byte {at}");
    }
}

proptest! {
    #[test]
    fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300), number in 0..3_u32) {
        let _ = read(&bytes);
        let _ = read(&forged(&[], &bytes, 0));
        let _ = read(&forged(&vec![1; page_bytes() * number as usize], &bytes, number));
    }

    #[test]
    fn entries_of_any_numbers_are_bounded(
        all in prop::collection::vec((0..8_u8, any::<i32>(), 0..1_u64 << 45, 0..5000_u32), 0..40)
    ) {
        let entries: Vec<u8> = all
            .into_iter()
            .flat_map(|(kind, pid, page, pages)| entry(kind, pid, page * page_size(), pages))
            .collect();
        if let Ok(entries) = read(&forged(&[], &entries, 0)) {
            let pages = |entry: &Entry| match entry {
                Entry::Raw(_, range) => (range.len() / page_bytes()) as u64,
                Entry::Zero(_, pages) | Entry::Repeat(_, pages, _) | Entry::Void(_, pages) => u64::from(*pages),
                Entry::Patch(..) => 1,
            };
            prop_assert!(entries.iter().map(pages).sum::<u64>() <= FRAME_PAGES_MAX);
        }
    }
}

/// Applies the encoder's frame to an arena, and returns its size.
fn deliver(encoder: &mut Encoder, arena: &mut crate::precopy::Arena) -> usize {
    let (frame, mut reader) = (frame(encoder), Reader::new());
    reader.read(&mut &frame[..]).unwrap();
    reader.entries.iter().for_each(|entry| crate::precopy::receiver::apply(entry, reader.body(), arena));
    frame.len()
}

#[test]
fn a_page_that_changes_little_travels_as_a_patch_if_the_target_takes_those() {
    for takes_patches in [false, true] {
        let (mut encoder, mut arena, mut content) =
            (Encoder::new().unwrap(), crate::precopy::Arena::new(1 << 20), page(1));
        takes_patches.then(|| encoder.allow_patches());
        for round in 0..3 {
            content[round * 1000] ^= 1;
            encoder.pages(1, 0, &content);
            assert_eq!(deliver(&mut encoder, &mut arena) < page_bytes() / 8, takes_patches && round > 0);
            assert_eq!(arena.page((1, 0)), Some(&content[..]));
        }
    }
}

#[test]
fn a_patch_of_a_page_that_the_target_lacks_or_has_otherwise_leaves_it_absent() {
    for other in [None, Some(page(2))] {
        let (mut encoder, mut arena, mut content) =
            (Encoder::new().unwrap(), crate::precopy::Arena::new(1 << 20), page(1));
        encoder.allow_patches();
        encoder.pages(1, 0, &content);
        frame(&mut encoder);
        other.inspect(|other| arena.put((1, 0), other));
        content[0] ^= 1;
        encoder.pages(1, 0, &content);
        deliver(&mut encoder, &mut arena);
        assert_eq!(arena.page((1, 0)), None);
    }
}

#[test]
fn a_frame_full_of_patches_stays_within_its_limit() {
    let (mut encoder, mut arena) = (Encoder::new().unwrap(), crate::precopy::Arena::new(1 << 30));
    encoder.allow_patches();
    let mut memory: Vec<Vec<u8>> = (0..2000).map(page).collect();
    for changed in [0, 1, page_bytes() / 2] {
        for (index, content) in memory.iter_mut().enumerate() {
            content[..changed].iter_mut().for_each(|byte| *byte = byte.wrapping_add(1));
            if encoder.room() == 0 {
                deliver(&mut encoder, &mut arena);
            }
            encoder.pages(1, index as u64 * page_size(), content);
        }
    }
    deliver(&mut encoder, &mut arena);
    assert!((0..).zip(&memory).all(|(index, content)| arena.page((1, index * page_size())) == Some(content)));
}
