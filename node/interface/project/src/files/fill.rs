//! Fills the volumes for a container's project paths before its first start, and later copies the host's changes into them.

use std::collections::BTreeSet;
use std::io::{BufRead, Write};
use std::sync::Arc;

use godwit_api::view::{Deploy, FileAction, SiteView, VolumeList, VolumeView};
use godwit_copy::fill::{FillPlan, Manifest, RawPath, first_plan, read_line, write_line};
use godwit_protocol::SiteId;
use godwit_protocol::bounded::Text;
use godwit_protocol::version::RELEASE_5_RULES;

use super::remote::{RemoteFiles, note_skipped};
use crate::client::{ApiClient, volumes};
use crate::deployment::mounts::{PathVolume, ProjectPaths, is_read_only_copy};
use crate::terminal::error::CliError;
use crate::terminal::output::Out;

/// The most bytes of a site's plan, which lists paths of the manifest.
const PLAN_MAX: u64 = 128 << 20;

/// The most files that a message names.
const NAMED_MAX: usize = 20;

/// The volumes of one container that differ from the host's paths.
#[derive(Default)]
pub struct Fill {
    pending: Vec<ScannedPath>,
    changes: bool,
    /// The notes of a dry run, which name the changes to existing volumes.
    pub preview: Vec<String>,
    named_site: Option<String>,
}

struct ScannedPath {
    volume: PathVolume,
    manifest: Arc<Manifest>,
}

/// The choice between a copy and a pin, in the flags of `godwit deploy`.
pub const CHOICE_BY_FLAGS: &str = "pass `--copy-paths` for a copy that moves with the container, or `--pin` to keep the host's \
    path and stay at this site. A path in this directory that it does not write needs only `:ro`";

/// The user of a written path who must still choose between a copy and a pin. A volume that exists has been chosen.
pub fn undecided_user<'a>(path: &'a PathVolume, list: &VolumeList) -> Option<&'a String> {
    path.undecided.as_ref().filter(|_| list.named(&path.name).next().is_none())
}

/// Refuses to make the first copy of these paths, if there are any, until the user has chosen that.
pub fn refuse_unchosen(paths: impl IntoIterator<Item = String>, remedy: &str) -> Result<(), CliError> {
    let open = Vec::from_iter(BTreeSet::from_iter(paths));
    if open.is_empty() {
        return Ok(());
    }
    Err(CliError::Input {
        what: open.join(", "),
        reason: "a copy would part from the host's files as soon as a container or the host writes there".to_owned(),
        remedy: remedy.to_owned(),
    })
}

/// Reads the host's paths, and refuses conflicts. Changes nothing.
pub async fn check(api: &ApiClient, paths: &ProjectPaths, wanted: &Deploy, out: Out) -> Result<Fill, CliError> {
    let mut fill = Fill { named_site: paths.named_site.clone(), ..Fill::default() };
    if paths.volumes.is_empty() {
        return Ok(fill);
    }
    let list = volumes::list(api, tenant_of(wanted), out).await?;
    // `apply` has asked for all of a project's paths at once.
    if wanted.project.is_none() {
        let open = paths.volumes.iter().filter(|path| undecided_user(path, &list).is_some());
        refuse_unchosen(open.map(|path| path.shown.clone()), CHOICE_BY_FLAGS)?;
    }
    for volume in &paths.volumes {
        let (path, found) = (ScannedPath::of(volume)?, find(&list, volume, wanted.site.as_deref()));
        let is_alone = wanted.project.is_none() && wanted.options.group.is_none();
        if let Some(user) = found.and_then(|found| found.container.as_ref()).filter(|_| is_alone) {
            let reason = format!("the container {user} uses its volume, {}", volume.name);
            return Err(path.refusal(reason, "remove that container, or deploy both with the same `--group`"));
        }
        path.refuse_old_site(api, found, wanted).await?;
        let plan = path.compare(api, found, wanted, out).await?;
        if !plan.is_current && fill.may_send(&path, &plan, found, &list)? {
            fill.changes |= plan.changes();
            fill.preview.extend(found.iter().flat_map(|_| path.describe(&plan)));
            fill.pending.push(path);
        }
    }
    Ok(fill)
}

fn tenant_of(deploy: &Deploy) -> Option<&str> {
    deploy.tenant.as_ref().map(Text::as_str)
}

/// The volume that a container uses, or else the one that is kept at the deployment's site.
fn find<'a>(list: &'a VolumeList, volume: &PathVolume, site: Option<&str>) -> Option<&'a VolumeView> {
    let counts = |one: &&VolumeView| one.container.is_some() || site.is_some_and(|site| volumes::is_at(one, site));
    list.volumes.iter().filter(|one| one.name == volume.name).filter(counts).max_by_key(|one| one.container.is_some())
}

impl Fill {
    /// Whether a file of the container is to change.
    pub const fn changes(&self) -> bool {
        self.changes
    }

    /// Copies the files. New volumes are made at the deployment's site, which is fixed for that.
    pub async fn copy(&self, api: &ApiClient, wanted: &mut Deploy, out: Out) -> Result<(), CliError> {
        if self.pending.is_empty() {
            return Ok(());
        }
        // An earlier service may have filled a shared volume since the check.
        let list = volumes::list(api, tenant_of(wanted), out).await?;
        for path in &self.pending {
            let site = match find(&list, &path.volume, wanted.site.as_deref()) {
                Some(found) => found.site,
                None => {
                    let site: SiteId = api.post(&["v1", "deployments", "site"], wanted).await?;
                    wanted.site = Some(site.to_string());
                    site
                }
            };
            let found = find(&list, &path.volume, Some(&site.to_string()));
            let plan = path.compare(api, found, wanted, out).await?;
            if !plan.is_current && self.may_send(path, &plan, found, &list)? {
                let done = path.ask(api, (site, wanted), Some(plan.needed), out).await?;
                found.iter().flat_map(|_| path.describe(&done)).for_each(|note| eprintln!("note: {note}"));
            }
        }
        Ok(())
    }

    /// Another operator's site gets files only if the user has named it. A plan without changes is then left undone.
    fn may_send(
        &self,
        path: &ScannedPath,
        plan: &FillPlan,
        found: Option<&VolumeView>,
        list: &VolumeList,
    ) -> Result<bool, CliError> {
        let is_named = |found: &VolumeView| self.named_site.as_ref().is_some_and(|site| volumes::is_at(found, site));
        match found.filter(|found| list.foreign.contains(&found.site) && !is_named(found)) {
            Some(found) if plan.changes() => Err(path.refusal(
                format!(
                    "it has changed, and its volume is at {}, which has not proved to be your operator's",
                    found.site_name
                ),
                "migrate its container to one of your sites, or name that site in `x-godwit.site`",
            )),
            foreign => Ok(foreign.is_none()),
        }
    }
}

impl ScannedPath {
    fn of(volume: &PathVolume) -> Result<Self, CliError> {
        let (mut manifest, skipped) =
            Manifest::scan(&volume.source, &volume.nested).map_err(|error| CliError::Input {
                what: format!("read {}", volume.shown),
                reason: error.to_string(),
                remedy: match error.kind() {
                    std::io::ErrorKind::Unsupported => {
                        "correct that, or pin the container, which then uses the path itself"
                    }
                    _ => "run the command as a user who can read all of it",
                }
                .to_owned(),
            })?;
        manifest.is_read_only = is_read_only_copy(&volume.name);
        let path = Self { volume: volume.clone(), manifest: Arc::new(manifest) };
        skipped.into_iter().for_each(|one| note_skipped(&path.listed(&[RawPath(one)])));
        Ok(path)
    }

    /// Declines a site of 0.4.0 for a path that it would not keep whole.
    async fn refuse_old_site(
        &self,
        api: &ApiClient,
        found: Option<&VolumeView>,
        wanted: &Deploy,
    ) -> Result<(), CliError> {
        let Some(entry) = self.manifest.beyond_old_sites() else { return Ok(()) };
        let site: SiteId = match found {
            Some(found) => found.site,
            None => api.post(&["v1", "deployments", "site"], wanted).await?,
        };
        let is_old = |one: &SiteView| one.announced.as_ref().is_some_and(|its| its.newest_rules < RELEASE_5_RULES);
        let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await?;
        let Some(old) = sites.iter().find(|one| one.site == site && is_old(one)) else { return Ok(()) };
        let entry = self.listed(std::slice::from_ref(entry));
        let reason =
            format!("{entry} has extended attributes or is a FIFO, which {} keeps only from Godwit 0.5.0 on", old.name);
        Err(self.refusal(reason, "upgrade that site, or run the container at another"))
    }

    async fn compare(
        &self,
        api: &ApiClient,
        found: Option<&VolumeView>,
        wanted: &Deploy,
        out: Out,
    ) -> Result<FillPlan, CliError> {
        match found {
            Some(found) => self.ask(api, (found.site, wanted), None, out).await,
            None => Ok(first_plan(&self.manifest)),
        }
    }

    /// Fills the volume with the `needed` files, or without them compares it. Conflicts are an error.
    async fn ask(
        &self,
        api: &ApiClient,
        (site, wanted): (SiteId, &Deploy),
        needed: Option<Vec<RawPath>>,
        out: Out,
    ) -> Result<FillPlan, CliError> {
        let (PathVolume { name, shown, source, .. }, manifest) = (self.volume.clone(), Arc::clone(&self.manifest));
        let action = if needed.is_some() { FileAction::Fill } else { FileAction::Compare };
        let work = move |input: &mut dyn BufRead, output: &mut dyn Write| {
            match needed {
                Some(needed) => manifest.send(&source, &needed, output)?,
                None => write_line(&*manifest, output)?,
            }
            output.flush().and_then(|()| read_line(input, PLAN_MAX))
        };
        let (files, what) = (RemoteFiles::of_volume(&name, tenant_of(wanted), site), format!("copy {shown} to {name}"));
        let plan: FillPlan = files.exchange(api, &action, &what, work, out).await?;
        if !plan.conflicts.is_empty() {
            return Err(self.refusal(
                format!("the container's files would be lost, because the host has changed {}", self.listed(&plan.conflicts)),
                &format!("copy each one way or the other with `godwit cp --volume`, as {name}:PATH; if it has become a directory or a link, or was one, delete it in the container"),
            ));
        }
        if !plan.hidden.is_empty() {
            return Err(self.refusal(
                format!("a new bind of a path in it would hide the container's {}", self.listed(&plan.hidden)),
                &format!("fetch these with `godwit cp --volume {name}:PATH`, and apply once without the new bind"),
            ));
        }
        Ok(plan)
    }

    fn listed(&self, paths: &[RawPath]) -> String {
        let shown = |path: &RawPath| format!("{}/{}", self.volume.shown.trim_end_matches('/'), path.0.display());
        let mut names: Vec<_> =
            paths.iter().take(NAMED_MAX).map(|path| shown(path).trim_end_matches('/').to_owned()).collect();
        names.extend((paths.len() > NAMED_MAX).then(|| format!("and {} more", paths.len() - NAMED_MAX)));
        names.join(", ").replace(char::is_control, "?")
    }

    fn refusal(&self, reason: String, remedy: &str) -> CliError {
        CliError::Input { what: self.volume.shown.clone(), reason, remedy: remedy.to_owned() }
    }

    fn describe(&self, plan: &FillPlan) -> Vec<String> {
        let parts = [
            (&plan.written, "gets"),
            (&plan.removed, "loses"),
            (&plan.spared, "keeps these, which are gone from the host, until you delete them in the container:"),
        ];
        let parts = parts.into_iter().filter(|(paths, _)| !paths.is_empty());
        parts.map(|(paths, verb)| format!("the volume {} {verb} {}", self.volume.name, self.listed(paths))).collect()
    }
}

/// Whether a path volume has files that the host lacked at the last fill.
pub async fn has_own_files(
    api: &ApiClient,
    name: &str,
    (site, wanted): (SiteId, &Deploy),
    out: Out,
) -> Result<bool, CliError> {
    let work = |input: &mut dyn BufRead, output: &mut dyn Write| {
        write_line(&Manifest::hiding_all(), output)?;
        output.flush().and_then(|()| read_line::<FillPlan>(input, PLAN_MAX))
    };
    let files = RemoteFiles::of_volume(name, tenant_of(wanted), site);
    Ok(!files.exchange(api, &FileAction::Compare, &format!("read {name}"), work, out).await?.hidden.is_empty())
}
