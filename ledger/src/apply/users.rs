//! Applies the records about users. Only an identity provider changes the state.

use std::borrow::Cow;
use std::collections::BTreeSet;

use godwit_protocol::actor::Actor;
use godwit_protocol::record::user::UserChange;
use godwit_protocol::version::USER_RULES;
use godwit_protocol::{Hash, Message, SiteId};

use super::Work;
use crate::refusal::Refusal;

impl Work {
    /// A record as the rules see it. Its actor would otherwise become an attribute of its container, client or profile.
    pub(super) fn without_actor<'a>(&self, message: &'a Message) -> Cow<'a, Message> {
        if self.state.rules() >= USER_RULES && message.attributes().has::<Actor>() {
            Cow::Owned(message.clone().with_attributes(message.attributes().clone().without::<Actor>()))
        } else {
            Cow::Borrowed(message)
        }
    }

    pub(super) fn check_user_change(&self, author: &SiteId, change: &UserChange) -> Result<(), Refusal> {
        let UserChange::Provider(choice) = change else { return Ok(()) };
        if self.state.operator_of(author) != Some(choice.author) || self.state.is_replaced(choice.author) {
            return Err(Refusal::MandateVoid);
        }
        if choice.body.version != self.state.next_provider_version(choice.author) {
            return Err(Refusal::ProviderChanged);
        }
        if self.is_signed(choice) { Ok(()) } else { Err(Refusal::MandateForged) }
    }

    /// Also drops the providers of operators without a site, which bounds the table by the number of members.
    pub(super) fn user_change(&mut self, change: &UserChange) {
        let UserChange::Provider(choice) = change else { return };
        let operators = self.state.members().filter_map(|member| self.state.operator_of(&member.site));
        let present: BTreeSet<Hash> = operators.map(|operator| Hash(operator.0)).collect();
        let providers = &mut self.state.extensions.providers;
        for gone in providers.iter().map(|(key, _)| *key).filter(|key| !present.contains(key)).collect::<Vec<_>>() {
            providers.remove(&gone);
        }
        providers.insert(Hash(choice.author.0), choice.body.clone());
    }
}
