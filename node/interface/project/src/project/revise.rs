//! Changes a service's container in place, and decides when that cannot work.

use godwit_api::error::Code;
use godwit_api::text_causes::complete_revised;
use godwit_api::view::{ChangeOutcome, ContainerState, ContainerView, Deploy, Revise, Revised, RevisionOutcome};
use godwit_options::dependencies;
use godwit_protocol::Millis;
use godwit_protocol::bounded::List;

use super::ApplyFlags;
use super::plan::{CHECK, Deployed, Plan, Step, changes_constraints};
use crate::client::{ApiClient, containers, volumes};
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

/// The label that makes each run of a job a revision of its own.
const JOB_RUN: &str = "godwit.job.run";

/// The longest trial that a site allows.
const TRIAL_MAX: Millis = Millis(3_600_000);

impl Plan<'_> {
    /// Whether a step's `depends_on` has changed, and a revision can store that without a restart. A job would get a run.
    pub(super) fn revises_order(&self, index: usize) -> bool {
        let Step { old, wanted, is_job, fleet, .. } = &self.steps[index];
        let differs = |old: &Deployed| dependencies::read(&old.spec.options) != dependencies::read(&wanted.options);
        !is_job && fleet.is_none() && old.as_ref().is_some_and(differs) && self.reason_to_recreate(index).is_none()
    }

    /// Why a step's container cannot be revised, as far as the project shows it. Its site may know further reasons.
    pub(super) fn reason_to_recreate(&self, index: usize) -> Option<String> {
        let Step { old, wanted, .. } = &self.steps[index];
        let old = old.as_ref()?;
        let (view, present) = (&old.view, &old.spec.options);
        let has_fixed_mode = present.group.is_some() || view.protection.is_some();
        let own = [
            (self.loses_network(index), "the container whose network it shares is recreated"),
            (view.foreign || view.home.is_none(), "only its home's operator can revise it"),
            (present.group != wanted.options.group, "its group changes"),
            (
                view.kind != wanted.kind || has_fixed_mode && wanted.mode.is_some_and(|mode| mode != view.mode),
                "its mode changes",
            ),
            (
                present.pinned_because().is_some() != wanted.options.pinned_because().is_some(),
                "its host access changes",
            ),
        ];
        if let Some(reason) = self.recreates_all.or(own.into_iter().find_map(|(holds, why)| holds.then_some(why))) {
            return Some(reason.to_owned());
        }
        // A site checks a revision against the present containers, so one cannot take over what another still has.
        let others = self.steps.iter().enumerate().filter(|(at, step)| *at != index && !step.is_current());
        let gains = self.steps[index].gains();
        let mut holders = others.clone().filter_map(|(_, step)| step.old.as_ref()).chain(&self.leaving);
        let taken = holders.find_map(|one| Some(format!("it takes {} from {}", one.holds(&gains)?, one.view.name)));
        taken.or_else(|| {
            let passed =
                |step: &Step<'_>| Some(format!("{} passes to {}", old.holds(&step.gains())?, step.service.name));
            others.map(|(_, step)| step).find_map(passed)
        })
    }
}

impl Step<'_> {
    /// The deployment at its site, without the host ports that its container has already.
    fn gains(&self) -> Deploy {
        let present = self.old.as_ref().map_or(&[][..], |old| &old.spec.ports);
        let ports = self.wanted.ports.iter().filter(|port| !present.contains(port)).copied();
        let mut gains = Deploy { site: self.site(), ports: List::first(ports), ..self.wanted.clone() };
        self.old.iter().for_each(|old| old.pass_port_home(&mut gains));
        gains
    }

    /// The end of a trial stops the process. So a job gets all the time there is, and a short `--timeout` does not count.
    pub(super) fn trial_timeout(&self, timeout: Millis) -> Option<Millis> {
        if self.is_job { Some(TRIAL_MAX) } else { (timeout > super::TIMEOUT).then(|| timeout.min(TRIAL_MAX)) }
    }

    fn revision(&self) -> Revise {
        let mut deploy = Box::new(self.wanted.clone());
        if self.is_job {
            deploy.options.labels.insert(JOB_RUN.to_owned(), godwit_options::clock::now().0.to_string());
        }
        Revise {
            deploy: Some(deploy),
            allow_older: self.is_fresh,
            start: true,
            job: self.is_job,
            start_first: self.starts_first && !self.is_job,
            roll_back: self.has_site_of_release_5 && super::fleets::rolls_back(self.service),
            ..Revise::default()
        }
    }

    /// Has the container's site check the revision. Returns its reason if the change needs a new container.
    pub(super) async fn check_revision(
        &mut self,
        api: &ApiClient,
        skip_image: bool,
    ) -> Result<Option<String>, CliError> {
        let Some(old) = &self.old else { return Ok(None) };
        let path = ["v1", "containers", &old.view.container.to_string(), "revisions"];
        let planned: Revised = match api.post(&path, &Revise { dry_run: true, skip_image, ..self.revision() }).await {
            Err(ApiError::Refused(problem)) if skip_image && problem.code == Some(Code::NeedsNewContainer) => {
                return Ok(Some(problem.error));
            }
            answer => answer?,
        };
        (self.changes, self.restarts, self.recreates) = (planned.changes, planned.restarts, planned.recreates);
        self.changes.retain(|name| name != "compose");
        let is_users = |(key, _): &(&String, &String)| !key.starts_with("godwit.");
        if old.spec.options.labels.iter().filter(is_users).eq(self.wanted.options.labels.iter().filter(is_users)) {
            self.changes.retain(|name| !name.starts_with("options.labels"));
        }
        if (skip_image || self.is_built) && super::images::plan_unseen(self.image, old.view.image_id, &mut self.changes)
        {
            (self.restarts, self.recreates) = (true, true);
        }
        self.after_run = self.restarts && old.view.schedule.is_some() && old.view.state == ContainerState::Running;
        self.changes.extend(old.clients_update(&self.wanted).map(|_| "clients".to_owned()));
        self.changes.extend(changes_constraints(api, &self.wanted, &old.view).await?.then(|| "constraints".to_owned()));
        if old.protection_update(&self.wanted).is_some() {
            self.changes.push("on_site_loss".to_owned());
            if old.view.local || !volumes::is_foreign(api, old.view.owner).await? {
                api.post_empty_with(CHECK, &[("skip_image", true.to_string())], &self.wanted).await?;
            }
        }
        Ok(None)
    }

    /// Returns whether the site has started a new process. Clients and protection go first: the revision marks the step as done.
    pub(super) async fn revise(&mut self, api: &ApiClient, flags: &ApplyFlags, out: Out) -> Result<bool, CliError> {
        let Some(old) = &self.old else { return Ok(false) };
        let (id, name) = (old.view.container.to_string(), &old.view.name);
        let (path, mut undoing) = (["v1", "containers", &id, "update"], Vec::new());
        let revision = Revise { timeout_ms: self.trial_timeout(flags.timeout), ..self.revision() };
        let revised = async {
            for [update, undo] in
                old.clients_update(&self.wanted).into_iter().chain(old.protection_update(&self.wanted))
            {
                api.post_empty(&path, &update).await?;
                undoing.push(undo);
            }
            containers::revise(api, &id, "revisions", &revision, out).await
        };
        let revised = revised.await.map(complete_revised);
        self.after_run = matches!(revised, Ok(Revised { outcome: RevisionOutcome::Waiting, .. }));
        let error = match revised {
            Ok(revised) if revised.outcome == RevisionOutcome::RolledBack => {
                self.outcome = Some(ChangeOutcome::RolledBack);
                rolled_back(name, &revised)
            }
            Ok(revised) => {
                // The plan has printed the note on a stale tag.
                let is_new = |note: &&String| !(self.has_stale_tag && revised.stale_tag_note.as_ref() == Some(*note));
                revised.notes.iter().filter(is_new).for_each(|note| eprintln!("note: {note}"));
                return Ok(revised.restarts);
            }
            Err(error) => error,
        };
        // A revision that stays in force after its failure marks the step as done too.
        if !undoing.is_empty()
            && let Ok(view) = api.get::<ContainerView>(&["v1", "containers", &id], &[]).await
            && view.revision != old.view.revision
            && !view.updating
        {
            return Err(error);
        }
        for undo in undoing {
            if let Err(error) = api.post_empty(&path, &undo).await {
                eprintln!("note: {name} keeps the file's clients or protection: {error}");
            }
        }
        Err(error)
    }
}

fn rolled_back(name: &str, Revised { revision, reason, log, lease_lapsed, .. }: &Revised) -> CliError {
    log.iter().for_each(|line| eprintln!("{name} | {}", line.trim_end().replace(char::is_control, "?")));
    let remedy = match lease_lapsed {
        true => super::SITE_REMEDY.to_owned(),
        false => format!("see `godwit logs {name}`, correct the file, and apply it again"),
    };
    CliError::Input {
        what: format!("{name} was rolled back to revision {revision}"),
        reason: reason.clone().unwrap_or_default(),
        remedy,
    }
}
