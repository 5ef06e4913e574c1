//! The public paths of `godwit_compress` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_compress::{Compressor, decompress};
    Compressor { methods(new is_due compress wrote) }
}
