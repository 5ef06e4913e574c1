//! The public paths of `godwit_file` at 78b6a515. Generated; do not edit.

module! {
    use godwit_file::{CommitError, PendingFile, WriteOptions, write};
    CommitError { fields(is_renamed source) }
    PendingFile { methods(create file commit) }
    WriteOptions { methods(ATOMIC DURABLE mode concurrent) }
}
