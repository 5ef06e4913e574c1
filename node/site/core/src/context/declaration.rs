//! This site's declaration of its operator and labels, as far as the ledger lacks it.

use std::time::Duration;

use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::lan;
use godwit_protocol::record::trust::Declaration;
use tokio::time::timeout;

use super::SiteContext;

/// The longest wait for this site's declaration, by a deployment that follows the site's start at once.
const DECLARATION_WAIT: Duration = Duration::from_secs(5);

impl SiteContext {
    /// This site's declaration, if the ledger lacks it and would accept it.
    pub fn undeclared(&self, state: &State) -> Option<Declaration> {
        let declaration = Declaration {
            mandate: self.mandate().filter(|mandate| !state.is_void(mandate)),
            labels: List::first(self.config.labels.iter().cloned().chain(self.lans.borrow().0.iter().map(lan::label))),
            replaced: List::first(self.operator.replaced.iter().copied()),
        };
        let differs = *state.declaration(&self.me).unwrap_or(&Declaration::default()) != declaration;
        (differs && state.records_operators() && state.is_eligible(&self.me)).then_some(declaration)
    }

    /// Waits a short time for the ledger to show this site's operator and labels. A site that is cut off from the other
    /// validators waits only just after its start, when its connections may still come.
    pub async fn await_declaration(&self) {
        let mut wait = scaled(DECLARATION_WAIT);
        let mut ledger = self.ledger.clone();
        let mut validators = ledger.borrow().validators().to_vec();
        validators.retain(|site| *site != self.me);
        if !validators.is_empty() && validators.iter().all(|site| self.net.is_silent(site)) {
            wait = wait.saturating_sub(Duration::from_millis(now().since(self.started).0));
        }
        drop(timeout(wait, ledger.wait_for(|state| self.undeclared(state).is_none())).await);
    }
}
