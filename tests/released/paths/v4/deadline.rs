//! The public paths of `godwit_deadline` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_deadline::{SCALE_MAX, VARIABLE, program, scale, scaled, set_scale};
}
module! {
    use godwit_deadline::program::{RunError, TimedCommand, within};
    RunError { variants(Io{0} Deadline{0} OutputTooLong{0}) }
    TimedCommand<'static> { methods(input output_max output status) }
}
