//! Decoders and samples of the page service's formats, for [`crate::testing`].

use super::frame::Frame;
use super::image::{self, MM_MAGIC, PAGEMAP_MAGIC};
use super::wire::{Batcher, Content, Request, Unbatcher};
use super::{MemoryStore, page_bytes, page_size, prefetch, shared};
use crate::testing::{Format, PID, check, framed, three_pages};

pub(crate) const FORMATS: [Format; 6] = [
    Format { read: request, sample: || encoded(Request::Push { pid: PID, address: page_size(), pages: 3, had: true }) },
    Format { read: batch, sample: a_batch },
    Format {
        read: |body| batch(&framed(body, &blake3::hash(body))),
        sample: || Frame::read(&mut &a_batch()[..], usize::MAX, Vec::new()).expect("a frame").body,
    },
    Format {
        read: prefetched_pages,
        sample: || [&[1][..], &PID.to_le_bytes(), &page_size().to_le_bytes(), &vec![7; page_bytes()]].concat(),
    },
    Format { read: lazy_runs, sample: lazy_pages_in_a_mapping },
    Format {
        read: |bytes| shared::parse(bytes).is_ok(),
        // The sample has two shared pages at 0x1000 in task 1, and that task's mapping of them.
        sample: || {
            let record = b"\x08\x01\x12\x05\x08\x80\x20\x10\x02\x1a\x0a\x08\x01\x10\x80\x20\x18\x02\x20\x80\x20";
            image::encode(shared::MAGIC, [record.to_vec()])
        },
    },
];

fn request(bytes: &[u8]) -> bool {
    let Ok(request) = Request::read(&mut &*bytes) else { return false };
    assert!(bytes.starts_with(&encoded(request)), "one request, one form");
    true
}

fn encoded(request: Request) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    bytes
}

fn batch(mut frame: &[u8]) -> bool {
    let Ok(batch) = Unbatcher::new().read(&mut frame) else { return false };
    for entry in batch.entries {
        if let Content::Bytes(range) = entry.content {
            assert_eq!(batch.bytes[range].len(), super::bytes(entry.pages.into()), "a content for each page");
        }
    }
    true
}

fn a_batch() -> Vec<u8> {
    let mut batcher = Batcher::new().expect("memory for a batch");
    batcher.pages(PID, page_size(), &three_pages());
    batcher.unreadable(PID, 9 * page_size(), 2);
    batcher.finish(|frame| Ok(frame.to_vec())).expect("memory for a batch")
}

fn prefetched_pages(plain: &[u8]) -> bool {
    let packed = zstd::bulk::compress(plain, 1).expect("memory to compress");
    prefetch::unpack(&packed, Box::new(MemoryStore::default())).map(|store| check(&*store)).is_ok()
}

/// Parses input that consists of the length of an `mm-PID.img` in one byte, that image, and a `pagemap-PID.img`.
fn lazy_runs(bytes: &[u8]) -> bool {
    let images = bytes.split_first().and_then(|(length, both)| both.split_at_checked(usize::from(*length)));
    let Some((mm, pagemap)) = images else { return false };
    let (Ok(mappings), Ok(pagemap)) = (image::parse_mappings(mm), image::parse_pagemap(pagemap)) else { return false };
    let Ok(runs) = image::split(&pagemap, &mappings) else { return false };
    for run in runs {
        let end = run.address + run.pages * page_size();
        assert!(mappings.iter().any(|it| it.start <= run.address && end <= it.end), "each run lies in one mapping");
    }
    true
}

/// A sample for `lazy_runs`: two lazy pages at 0x1000.
fn lazy_pages_in_a_mapping() -> Vec<u8> {
    let mm = image::encode(MM_MAGIC, [b"\x72\x0a\x08\x80\x20\x10\x80\x60\x30\x22\x38\x01".to_vec()]);
    let pagemap = image::encode(PAGEMAP_MAGIC, [b"\x08\x01".to_vec(), b"\x08\x80\x20\x20\x02\x28\x02".to_vec()]);
    [vec![u8::try_from(mm.len()).expect("a small image")], mm, pagemap].concat()
}
