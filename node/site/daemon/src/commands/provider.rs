//! Appends the operator's choice of an identity provider, and puts the ledger's choice in force at this site.

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::oidc::Provider;
use godwit_api::view::OidcSettings;
use godwit_daemon_core::keeper::{Next, changes};
use godwit_ledger::state::State;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::user::{MAX_PROVIDER, ProviderChoice, UserChange};
use godwit_protocol::{Hash, Signed, encode};
use tracing::warn;

use super::Commands;

impl Commands {
    pub async fn choose_provider(self: Arc<Self>, settings: Option<OidcSettings>) -> Result<(), ApiProblem> {
        self.context.await_declaration().await;
        let state = self.context.ledger.borrow().clone();
        let key = self.context.operator.key.as_ref().ok_or_else(|| {
            ApiProblem::new(
                Kind::Conflict,
                "only the operator key changes the identity provider, and this site lacks it",
            )
            .remedy("run the command at the site that has it, which is usually the one of `godwit up`")
        })?;
        let settings = settings.map(|settings| Text::new(&serde_json::json!(settings).to_string())).transpose();
        let settings = settings.map_err(|_| {
            ApiProblem::new(Kind::TooLarge, format!("the provider's settings have more than {MAX_PROVIDER} bytes"))
                .remedy("give only the provider's own authority, and grant roles by groups")
        })?;
        let operator = key.verifying_key().into();
        if state.provider(operator).and_then(|present| present.settings.as_ref()) == settings.as_ref() {
            return Ok(());
        }
        let choice = ProviderChoice { version: state.next_provider_version(operator), settings };
        let signed = Signed::sign(&state.mesh(), key, choice).map_err(|error| ApiProblem::failed(&error))?;
        self.event_loop.append(UserChange::Provider(signed.into_signed()).into()).await?;
        self.adopt_provider().await;
        Ok(())
    }

    /// The choice of this site's operator. The site's own files say who that is.
    fn chosen_provider<'a>(&self, state: &'a State) -> Option<&'a ProviderChoice> {
        state.provider(self.context.mandate().filter(|mandate| !state.is_void(mandate))?.author)
    }

    /// Puts the present choice in force, and returns it.
    async fn adopt_provider(&self) -> Option<ProviderChoice> {
        let _turn = self.adopting.lock().await;
        let choice = self.chosen_provider(&self.context.ledger.borrow()).cloned();
        let id = Hash::of(&encode(&(self.context.own_operator(), &choice)).unwrap_or_default());
        let settings = choice.as_ref().and_then(|choice| choice.settings.as_ref()).and_then(|json| {
            let unreadable = |error: &_| warn!(%error, "cannot read the identity provider's settings: upgrade godwit");
            serde_json::from_str(json.as_str()).inspect_err(unreadable).ok()
        });
        let api = &self.context.config.api;
        let provider = settings.map(|settings| {
            Provider::new(id, settings, api.oidc_secret_file.clone()).with_device_client(api.oidc_device_client.clone())
        });
        if let Err(problem) = self.users.set_provider(provider).await {
            warn!(%problem, "cannot delete the ended sessions of the identity provider");
        }
        choice
    }

    /// Adopts the present choice, and each later one. The site has no provider while it rebuilds its ledger.
    pub async fn follow_provider(self: Arc<Self>) {
        let adopted = if self.context.keepers.is_rebuilding() { None } else { self.adopt_provider().await };
        let keeper = self.context.keepers.define("identity-provider", "adopt the operator's identity provider");
        keeper.woken_by(changes(&self.context.ledger)).spawn((self, adopted), |(this, adopted)| {
            Box::pin(async move {
                if this.chosen_provider(&this.context.ledger.borrow()) != adopted.as_ref() {
                    *adopted = this.adopt_provider().await;
                }
                Ok(Next::Idle)
            })
        });
    }
}
