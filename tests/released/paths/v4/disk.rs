//! The public paths of `godwit_disk` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_disk::{DiskUsage, Project, Reserve, each_file, free_space, give_to_group, measure_deleted, measure_tree,
        release_preallocated, remove_tree};
    DiskUsage { fields(bytes files) methods(of_bytes allowance charge) }
    Project { fields(id limit) methods(set_limit enclose) }
    Reserve { methods(new held is_needed release refill) }
}
