//! The public paths of `godwit_deadline` at bf16ee0. Generated; do not edit.

module! {
    use godwit_deadline::{SCALE_MAX, VARIABLE, scale, scaled, set_scale};
}
