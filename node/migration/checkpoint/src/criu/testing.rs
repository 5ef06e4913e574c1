//! Decoders and samples of the images that are parsed before CRIU reads them, for [`crate::testing`].

use super::confined::{apart, confined, fits};
use super::packed;
use super::rights::Rights;
use crate::testing::Format;

pub(crate) const FORMATS: [Format; 4] = [
    Format {
        read: |mut plain| packed::read(&mut plain).is_ok(),
        // A packed `pages-1.img` that has the same page twice.
        sample: || [&[1], [1, 1, 2, 0, 0].map(u32::to_le_bytes).as_flattened(), &[7; packed::BLOCK]].concat(),
    },
    // The core record of a main thread with a seccomp filter and one capability.
    Format { read: core, sample: || b"\x1a\x00\x2a\x06\x58\x02\x52\x02\x48\x01".to_vec() },
    // An inventory with two namespaces.
    Format { read: |record| apart(&image(1, record)).is_ok(), sample: || b"\x1a\x04\x28\x01\x48\x06".to_vec() },
    // All images of a checkpoint, for the verifier.
    Format { read: godwit_verify::testing::read, sample: godwit_verify::testing::sample },
];

fn core(record: &[u8]) -> bool {
    const PROFILE: &str = "docker-default";
    let rights = Rights { capabilities: 0b11, no_new_privs: true, filtered: true };
    let fit = |record: &[u8]| fits(&image(2, record), PROFILE, rights);
    let Some(changed) = fit(record).ok().and_then(|_| confined(record, PROFILE, true)) else { return false };
    assert!(matches!(fit(&changed), Ok(true)), "what was made to fit does");
    true
}

/// Builds an image from `magic` zeroed magic numbers and one record.
fn image(magic: usize, record: &[u8]) -> Vec<u8> {
    let length = u32::try_from(record.len()).unwrap_or(u32::MAX);
    [&vec![0; 4 * magic][..], &length.to_le_bytes(), record].concat()
}
