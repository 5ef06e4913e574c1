//! Looks up the operators' agreements on hosting in the state. Rules 5.

use godwit_protocol::hosting::{Agreement, Agreements};
use godwit_protocol::{Hash, OperatorId};

use super::State;

impl State {
    /// An operator's agreements, unless the key that signed them has been replaced.
    #[must_use]
    pub fn partners(&self, operator: OperatorId) -> &[Agreement] {
        self.agreements(operator).map_or(&[], |its| &its.partners)
    }

    /// The version that an operator's next agreements must have.
    #[must_use]
    pub fn next_agreements_version(&self, operator: OperatorId) -> u64 {
        self.agreements(operator).map_or(1, |last| last.version.saturating_add(1))
    }

    fn agreements(&self, operator: OperatorId) -> Option<&Agreements> {
        self.extensions.agreements.get(&Hash(operator.0)).filter(|_| !self.is_replaced(operator))
    }
}
