//! The public paths of `godwit_file` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_file::{CommitError, PendingFile, WriteOptions, write};
    CommitError { fields(is_renamed source) }
    PendingFile { methods(create file commit) }
    WriteOptions { methods(ATOMIC DURABLE mode concurrent) }
}
