//! A short run of the chaos test; `tests/chaos.sh` runs any seed for any time.

use anyhow::Result;
use godwit_tests::chaos::{self, Plan};

#[test]
fn two_minutes_of_chaos_break_no_promise() -> Result<()> {
    chaos::run(&Plan::new(1, 2))
}

#[test]
fn chaos_on_lossy_links_breaks_no_promise() -> Result<()> {
    let mut plan = Plan::new(2, 2);
    plan.lossy = true;
    chaos::run(&plan)
}
