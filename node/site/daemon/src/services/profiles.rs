//! Lists, adds and removes named profiles.

use std::collections::BTreeMap;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{AddProfile, ProfileView, ServiceView};
use godwit_daemon_core::constraints;
use godwit_daemon_core::problem::unknown_profile;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::device::Portion;
use godwit_protocol::operator::Home;
use godwit_protocol::profile::{Instance, profile_id};
use godwit_protocol::record::profile::{ProfileChange, ProfileRecord};
use godwit_protocol::{Message, ProfileId};

use super::Services;

impl Services {
    pub(super) async fn profiles(&self) -> Result<Vec<ProfileView>, ApiProblem> {
        let snapshot = self.snapshots.latest().await?;
        let (state, mut containers) = (&snapshot.state, BTreeMap::new());
        for instance in state.containers().filter_map(|(id, _)| state.container_attributes(id).get::<Instance>()) {
            *containers.entry(instance.profile).or_default() += 1;
        }
        let views = state.profiles().map(|(id, stored)| {
            let profile = &stored.profile;
            ProfileView {
                id: *id,
                name: profile.name.to_string(),
                tenant: stored.home.tenant.as_ref().map(ToString::to_string),
                foreign: stored.home.tenant.is_some() && snapshot.is_foreign(&stored.home),
                cpu_m: profile.cpu,
                memory_bytes: profile.memory,
                gpu: profile.gpu,
                gpu_share: stored.attributes.get::<Portion>().map(Into::into),
                kind: profile.kind,
                priority: profile.priority.0,
                deadline_ms: profile.deadline,
                containers: containers.get(id).copied().unwrap_or(0),
                constraints: (&stored.attributes.get::<Constraints>().unwrap_or_default()).into(),
                service: profile.service.as_ref().map(ServiceView::from),
            }
        });
        let mut views: Vec<ProfileView> = views.collect();
        views.sort_by(|a, b| (&a.tenant, &a.name).cmp(&(&b.tenant, &b.name)));
        Ok(views)
    }

    pub(super) async fn add_profile(&self, add: AddProfile) -> Result<ProfileView, ApiProblem> {
        let share = add.gpu_share;
        share
            .map_or(Ok(()), |share| share.check(add.gpu > 0))
            .map_err(|error| ApiProblem::new(Kind::Invalid, error))?;
        let attributes = share.map(Portion::from).iter().fold(Attributes::default(), Attributes::with);
        let profile = Box::new(add.profile().map_err(|error| ApiProblem::new(Kind::Invalid, error))?);
        let (home, name) = (self.context.home(add.tenant), add.name.as_str());
        let id = profile_id(&home, name);
        let change = match (self.context.ledger.borrow().profile(&id).is_some(), add.replace) {
            (false, _) => ProfileChange::Add(profile),
            (true, true) => ProfileChange::Replace(profile),
            (true, false) => {
                return Err(ApiProblem::new(Kind::Conflict, format!("the profile `{name}` exists"))
                    .remedy("choose another name, or replace it with `--replace`"));
            }
        };
        let allowed = match add.service {
            Some(_) => constraints::with_defaults(&self.context, &add.constraints)?,
            None if add.constraints.is_empty() => Constraints::default(),
            None => return Err(ApiProblem::new(Kind::Invalid, "only a profile with a service has constraints")),
        };
        self.change(home, change, constraints::attach(attributes, &allowed)?).await?;
        self.profiles().await?.into_iter().find(|view| view.id == id).ok_or_else(|| unknown_profile(name))
    }

    pub(super) async fn remove_profile(&self, id: ProfileId) -> Result<(), ApiProblem> {
        self.change(self.context.home(None), ProfileChange::Remove(id), Attributes::default()).await
    }

    async fn change(&self, home: Home, change: ProfileChange, attributes: Attributes) -> Result<(), ApiProblem> {
        let record = ProfileRecord { home, change, attributes };
        self.event_loop.append(Message::Profile(Box::new(record))).await.map(drop)
    }
}
