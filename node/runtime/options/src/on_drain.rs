//! A container's choice for drains. It is a label, and is stored as one in [`RunOptions`].

use clap::ValueEnum;
use godwit_protocol::handoff::files::RestartOnDrain;

use super::RunOptions;

/// The ways in which a drain may move a running container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnDrain {
    /// Only with its memory
    Move,
    /// With its memory, or else as `migrate --restart` does
    Restart,
}

impl OnDrain {
    pub const LABEL: &str = "godwit.on-drain";

    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Self::from_str(text, false).map_err(|_| "expected move or restart")
    }

    /// The label's name and value. The default has none.
    pub fn label(self) -> Option<(String, String)> {
        (self == Self::Restart).then(|| (Self::LABEL.to_owned(), "restart".to_owned()))
    }
}

impl RunOptions {
    pub(super) fn on_drain(&self) -> Result<OnDrain, String> {
        let parsed = self.labels.get(OnDrain::LABEL).map_or(Ok(OnDrain::Move), |text| OnDrain::parse(text));
        parsed.map_err(|expected| format!("the label `{}`: {expected}", OnDrain::LABEL))
    }

    /// The ledger's attribute, if the container allows a restart. A Pod cannot.
    pub fn restart_on_drain(&self) -> Option<RestartOnDrain> {
        (self.on_drain() == Ok(OnDrain::Restart) && self.pod.is_none()).then_some(RestartOnDrain)
    }
}
