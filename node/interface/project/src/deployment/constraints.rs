//! The flags that constrain where a container may go.

use clap::Args;
use godwit_api::view::ConstraintsView;

/// The flags that `deploy`, `update` and `profile measure` share.
#[derive(Args, Clone, Debug)]
pub struct ConstraintArgs {
    /// Only these sites may run it or be its standby; `any` allows all
    #[arg(long, value_name = "SITE,...", value_delimiter = ',')]
    sites: Vec<String>,
    /// Only these operators' sites: `own`, or keys as `godwit sites` shows them; `any` allows all
    #[arg(long, value_name = "OPERATOR,...", value_delimiter = ',')]
    operators: Vec<String>,
    /// Only sites with this label, or with `!=` without it; repeatable; `any` allows all
    #[arg(long, value_name = "LABEL=VALUE", value_delimiter = ',')]
    require: Vec<String>,
    /// Keep it at its site, also during a drain; `--pin=false` lets it move again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    pin: Option<bool>,
}

impl From<ConstraintArgs> for ConstraintsView {
    fn from(ConstraintArgs { sites, operators, require, pin }: ConstraintArgs) -> Self {
        Self { pin, sites, operators, require }
    }
}
