//! Struct literals for the `#[non_exhaustive]` options and requests, which Rust allows only in their own crate.

/// Builds a struct from a literal, by assigning each field to the base after `..`, or else to the type's default.
#[macro_export]
macro_rules! build {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($type:path { $($field:ident $(: $value:expr)?,)+ ..$base:expr }) => {{
        // As in a literal, the fields are evaluated before the base.
        let values = ($($crate::build!(@value $field $($value)?),)+);
        let mut built: $type = $base;
        ($(built.$field,)+) = values;
        built
    }};
    ($type:path { $($field:ident $(: $value:expr)?),+ $(,)? }) => {
        $crate::build!($type { $($field $(: $value)?,)+ ..Default::default() })
    };
}
