#![no_main]

use godwit_decoders::target;

libfuzzer_sys::fuzz_target!(init: target("checkpoint").write_samples(), |bytes: &[u8]| {
    (target("checkpoint").decoder)(bytes);
});
