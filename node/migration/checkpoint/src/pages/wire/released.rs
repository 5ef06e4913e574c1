//! Page requests and batches have the bytes that every release sends.

use super::{Batcher, Content, Request, Unbatcher, greet};

/// The page size of the samples.
const PAGE: u64 = 4096;
const PAGE_BYTES: usize = 4096;

const REQUESTS: [Request; 6] = [
    Request::Fault { pid: 7, address: PAGE, had: false },
    Request::Fault { pid: 7, address: PAGE, had: true },
    Request::Hurry { pid: 7, address: 2 * PAGE },
    Request::Push { pid: 7, address: 3 * PAGE, pages: 5, had: false },
    Request::Push { pid: 7, address: 3 * PAGE, pages: 5, had: true },
    Request::Done,
];

/// A page that does not compress, so that the bytes do not depend on the version of zstd.
fn page() -> Vec<u8> {
    let mut page = vec![0; PAGE_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut page);
    page
}

/// The greeting, the requests, then a batch with every kind of entry.
fn written() -> Vec<u8> {
    let (mut bytes, mut batcher) = (Vec::new(), Batcher::new().expect("memory for a batch"));
    greet(&mut bytes).expect("memory for a greeting");
    REQUESTS.iter().for_each(|request| request.encode(&mut bytes));
    batcher.pages(7, PAGE, &[page(), vec![0; 2 * PAGE_BYTES], page()].concat());
    batcher.unreadable(8, 9 * PAGE, 3);
    batcher.changes(8, 20 * PAGE, &page(), |_, _| true);
    bytes.extend(batcher.finish(|frame| Ok(frame.to_vec())).expect("memory for a batch"));
    bytes
}

#[test]
fn released_requests_and_batches_are_read_and_written_the_same() {
    assert_eq!(crate::pages::page_size(), PAGE, "this test needs a kernel with 4 KiB pages");
    let released = include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/released/v1/wire/pages.bin"));
    let stream = &mut released.as_slice();
    super::greeted(stream).unwrap();
    assert_eq!(REQUESTS.map(|_| Request::read(stream).unwrap()), REQUESTS);
    let batch = Unbatcher::new().read(stream).unwrap();
    let content = |content: &Content| match content {
        Content::Bytes(range) if batch.bytes[range.clone()] == page() => None,
        other => Some(other.clone()),
    };
    let entries: Vec<_> = batch
        .entries
        .iter()
        .map(|entry| (entry.pid, entry.address / PAGE, entry.pages, content(&entry.content)))
        .collect();
    let (zero, unreadable, same) = (Some(Content::Zero), Some(Content::Unreadable), Some(Content::Same));
    assert_eq!(entries, [(7, 1, 1, None), (7, 2, 2, zero), (7, 4, 1, None), (8, 9, 3, unreadable), (8, 20, 1, same)]);
    assert_eq!(written(), released);
}
