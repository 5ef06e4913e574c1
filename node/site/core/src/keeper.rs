//! The daemon's keepers, which fail with an [`ApiProblem`]. [`godwit_keeper`] has their loop.

use godwit_api::error::ApiProblem;
use godwit_keeper::Failure;
pub use godwit_keeper::{Backoffs, Next, Retry, Tasks, changes, notifications};

pub type Keepers = godwit_keeper::Keepers<ApiProblem>;

/// The result of one run.
pub type Outcome = Result<Next, ApiProblem>;

pub fn explain(ApiProblem { error, remedy, .. }: ApiProblem) -> Failure {
    Failure { error, remedy }
}
