//! Looks up the operators' identity providers in the state. Rules 4.

use godwit_protocol::record::user::ProviderChoice;
use godwit_protocol::{Hash, OperatorId};

use super::State;

impl State {
    /// An operator's last choice of a provider, unless the key that signed it has been replaced.
    #[must_use]
    pub fn provider(&self, operator: OperatorId) -> Option<&ProviderChoice> {
        self.extensions.providers.get(&Hash(operator.0)).filter(|_| !self.is_replaced(operator))
    }

    /// The version that an operator's next choice must have.
    #[must_use]
    pub fn next_provider_version(&self, operator: OperatorId) -> u64 {
        self.provider(operator).map_or(1, |last| last.version.saturating_add(1))
    }
}
