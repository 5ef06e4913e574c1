//! Public paths of the first release. Each submodule is re-exported by the module that had these names.

use crate::container::Mode;

pub mod root {
    pub use crate::auction::award;
    pub use crate::handoff::{manifest, yield_};
    pub use crate::record::{self as message, abort, bid, done, membership, receipt, register};

    pub mod evidence {
        pub use crate::record::evidence::{Penalty as Sentence, *};
    }

    pub mod offer {
        pub use crate::record::offer::{OfferReason as Why, *};
    }

    pub mod word {
        pub use crate::handoff::direct::DirectMessage as Word;
    }
}

pub mod handoff {
    pub use crate::handoff::{JournalEntry as Promise, Timeouts as Patience};
}

pub mod site {
    pub use crate::site::OperatorCommand as Wish;
}

impl Mode {
    #[deprecated = "renamed to `uses_precopy`"]
    #[must_use]
    pub const fn copies_ahead(self) -> bool {
        self.uses_precopy()
    }

    #[deprecated = "renamed to `uses_postcopy`"]
    #[must_use]
    pub const fn fills_late(self) -> bool {
        self.uses_postcopy()
    }

    #[deprecated = "renamed to `completes_before_resume`"]
    #[must_use]
    pub const fn fills_first(self) -> bool {
        self.completes_before_resume()
    }
}
