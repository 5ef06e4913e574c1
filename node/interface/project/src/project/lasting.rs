//! Joins a service's file with the lasting settings of its present container, and says which of them end.
//!
//! The site does this for a present fleet, because only sites have a fleet's specification.

use godwit_api::lasting::{LastingSettings, SetByFile, Source};
use godwit_api::view::{ContainerView, Deploy, Predecessor, Update, VolumeList};
use godwit_options::PORT_HOME;
use godwit_protocol::ClientId;
use godwit_protocol::bounded::List;
use godwit_protocol::volume::is_read_only_copy;

use super::containers::{spec_of, users_tenant};
use super::plan::{Deployed, Plan, Step};
use crate::client::containers::note_removal;
use crate::client::{ApiClient, volumes};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

impl Plan<'_> {
    /// Completes each step's deployment. `present` has all of the project's containers, the members of fleets included.
    pub(super) async fn carry_lasting(
        &mut self,
        api: &ApiClient,
        present: &[ContainerView],
        out: Out,
    ) -> Result<(), CliError> {
        let mut list = volumes::list(api, self.tenant.as_deref(), out).await?;
        // A service that is renamed takes the volumes of an orphan in the same run.
        list.predecessors.extend(self.leaving.iter().map(Deployed::as_predecessor));
        let mut succeeded = Vec::new();
        for step in &mut self.steps {
            if step.old.is_some() {
                step.keep_lasting(api, self.recreates_all.is_none()).await?;
            } else if step.fleet.as_ref().is_none_or(|fleet| fleet.old.is_none()) {
                succeeded.extend(step.inherit_lasting(api, present, &list).await);
            }
        }
        let members: Vec<_> = self.fleets.removals().map(|change| change.container).collect();
        let members = present.iter().filter(|one| members.contains(&one.name));
        let ending = members.filter(|one| !one.fleet.iter().any(|fleet| succeeded.contains(fleet)));
        ending.chain(&self.orphans).for_each(note_removal);
        Ok(())
    }
}

impl Step<'_> {
    async fn keep_lasting(&mut self, api: &ApiClient, may_revise: bool) -> Result<(), CliError> {
        let Some(old) = &mut self.old else { return Ok(()) };
        if !old.view.clients.is_empty() && users_tenant(api).await?.is_some() {
            // A request of a tenant's user may name no client. A revision leaves them bound.
            old.view.clients.clear();
            self.recreation_notes.push(format!("{} loses its clients, which only an admin can bind", old.view.name));
        }
        let notes = old.lasting().carry(&mut self.wanted, Source::File);
        let differs = old.spec.options.host.backup != self.wanted.options.host.backup
            || old.clients_update(&self.wanted).or(old.protection_update(&self.wanted)).is_some();
        // The digest misses what a command or a restore has changed. That alone is no reason to recreate a container.
        self.has_settings &= !(differs && may_revise && !old.view.foreign && old.view.home.is_some());
        notes.ended.iter().filter(|_| !self.has_settings).for_each(|note| eprintln!("note: {note}"));
        self.recreation_notes.extend(notes.kept);
        Ok(())
    }

    /// Gives a new container or fleet the settings of the fleet or container whose place or volumes it takes. Returns the name
    /// of a present fleet that it replaces.
    async fn inherit_lasting(
        &mut self,
        api: &ApiClient,
        present: &[ContainerView],
        list: &VolumeList,
    ) -> Option<String> {
        let name = self.service.container_name();
        for view in present.iter().filter(|one| one.name == name || one.fleet.as_ref() == Some(&name)) {
            let Ok(spec) = spec_of(api, view).await else { continue };
            let mut lasting = Deployed { view: view.clone(), spec }.lasting();
            // These concern a single container at its site.
            (lasting.clients, lasting.constraints.pin, lasting.port_home) = Default::default();
            if !view.clients.is_empty() {
                eprintln!("note: {} loses its clients; `godwit update --client` binds them again", view.name);
            }
            let notes = lasting.carry(&mut self.wanted, Source::File);
            notes.ended.iter().chain(&notes.kept).for_each(|note| eprintln!("note: {note}"));
            return view.fleet.clone();
        }
        list.pass_on(&mut self.wanted).iter().for_each(|note| eprintln!("note: {note}"));
        None
    }
}

impl Deployed {
    fn as_predecessor(&self) -> Predecessor {
        let volumes = self.spec.options.named_volumes.keys().filter(|name| !is_read_only_copy(name)).cloned().collect();
        Predecessor::new(self.view.name.clone(), volumes, self.lasting())
    }

    /// The name of its ports' home.
    pub(super) fn port_home(&self) -> Option<&String> {
        self.view.ports.iter().find_map(|port| port.home.as_ref())
    }

    /// Leaves its ports at their home for a successor, which is deployed where the container runs.
    pub(super) fn pass_port_home(&self, successor: &mut Deploy) {
        let home = self.port_home().filter(|home| **home != self.view.owner_name);
        successor.options.labels.extend(home.map(|home| (PORT_HOME.to_owned(), home.clone())));
    }

    pub(super) fn lasting(&self) -> LastingSettings {
        let Self { view, spec } = self;
        LastingSettings {
            on_site_loss: view.protection.as_ref().map(|its| its.on_site_loss).unwrap_or_default(),
            checkpoint_every_ms: view.protection.as_ref().map(|its| its.checkpoint_every_ms),
            clients: view.clients.clone(),
            constraints: view.confinement.as_ref().map(|its| its.constraints.clone()).unwrap_or_default(),
            backup: spec.options.host.backup.clone(),
            port_home: spec.options.labels.get(PORT_HOME).cloned(),
            by_file: SetByFile::read(&spec.options.labels),
        }
    }

    /// The update that gives the container the wanted clients, and the one that undoes it.
    pub(super) fn clients_update(&self, wanted: &Deploy) -> Option<[Update; 2]> {
        let bound = &self.view.clients;
        let add: Vec<_> = wanted.clients.iter().filter(|client| !bound.contains(client)).collect();
        let remove: Vec<_> = bound.iter().filter(|client| !wanted.clients.contains(client)).collect();
        let ids = |clients: &Vec<&ClientId>| List::first(clients.iter().map(ToString::to_string));
        let update = |(add, remove)| Update { add_clients: ids(add), remove_clients: ids(remove), ..Update::default() };
        (!add.is_empty() || !remove.is_empty()).then(|| [(&add, &remove), (&remove, &add)].map(update))
    }

    /// The same for its protection.
    pub(super) fn protection_update(&self, wanted: &Deploy) -> Option<[Update; 2]> {
        let (present, new) = (self.lasting().protection(), (wanted.on_site_loss, wanted.checkpoint_every_ms));
        let mut updates = [new, present].map(|(action, every)| Update {
            on_site_loss: Some(action),
            checkpoint_every_ms: every,
            ..Update::default()
        });
        // A pin and a standby exclude each other, and the site orders the two.
        updates[0].constraints = wanted.constraints.clone();
        (new != present).then_some(updates)
    }
}
