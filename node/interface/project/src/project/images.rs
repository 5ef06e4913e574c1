//! Brings each service's image to a site: by a pull there, or by a build with this machine's Docker.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::process::Stdio;

use godwit_api::text_causes::complete_revised;
use godwit_api::view::{Deploy, ImageList, ImageView, KeyLoss, PullImage, Revise, Revised};
use godwit_protocol::ImageId;
use godwit_protocol::bounded::Text;
use tokio::process::Command;

use super::losses::Sites;
use super::plan::{CHECK, Step};
use super::{ApplyFlags, of_service};
use crate::client::ApiClient;
use crate::compose::{ImageBuild, PullPolicy};
use crate::terminal::error::{ApiError, CliError};
use crate::terminal::output::Out;

/// The image that the site has under a deployment's name for it.
pub(super) fn find(list: Option<&ImageList>, wanted: &Deploy) -> Option<ImageId> {
    let name = wanted.image.as_str().trim_start_matches("docker.io/").trim_start_matches("library/");
    let names = [wanted.image.to_string(), name.to_owned(), format!("{name}:latest")];
    list?.images.iter().find(|image| image.names.iter().any(|its| names.contains(its))).map(|image| image.image)
}

/// Adds a new image to a planned revision whose site has not seen that image. Such a site takes another name for another tag of the
/// `present` image. `known` is the image that the command's site has under the wanted name, or that this run has built.
/// Returns whether the image is new.
pub(super) fn plan_unseen(known: Option<ImageId>, present: ImageId, changes: &mut Vec<String>) -> bool {
    let is_renamed = changes.iter().any(|name| name == "image");
    let is_new = known.map_or(is_renamed, |image| image != present);
    if is_new && !is_renamed {
        changes.insert(0, "image".to_owned());
    }
    is_new
}

/// Lets each container keep its image if the command's site has an older one under the unchanged name. That site judges it.
pub(super) async fn pass_over_stale_tags(api: &ApiClient, steps: &mut [Step<'_>]) {
    for step in steps {
        let Some((old, present)) = step.old.as_ref().zip(step.kept_image()) else { continue };
        step.has_stale_tag &= !step.is_fresh;
        if step.is_fresh || step.image.is_none_or(|image| image == present) {
            continue;
        }
        let (path, patch) = (
            ["v1", "containers", &old.view.container.to_string(), "revisions"],
            [("image".to_owned(), step.wanted.image.as_str().into())],
        );
        let question =
            Revise { patch: Some(patch.into_iter().collect()), dry_run: true, skip_image: true, ..Revise::default() };
        // The checks that follow report a container that cannot be revised.
        let planned: Option<Revised> = api.post(&path, &question).await.ok();
        let note = planned.and_then(|planned| complete_revised(planned).stale_tag_note);
        if let Some(note) = &note {
            eprintln!("note: {}: {note}", old.view.name);
            step.image = Some(present);
        }
        step.has_stale_tag = note.is_some();
    }
}

/// A site without an engine has no list.
pub(super) async fn list(api: &ApiClient) -> Option<ImageList> {
    api.get(&["v1", "images"], &[]).await.ok()
}

/// Has the command's site pull the images whose `pull_policy` is due. Returns the policies that it does not follow.
pub(super) async fn refresh_all(api: &ApiClient, steps: &mut [Step<'_>], out: Out) -> Result<Vec<KeyLoss>, CliError> {
    if !steps.iter().any(|step| matches!(step.service.pull_policy, PullPolicy::After(_))) {
        return Ok(Vec::new());
    }
    let (sites, mut asked, mut losses) = (Sites::of(api).await?, BTreeSet::new(), Vec::new());
    for index in 0..steps.len() {
        let (service, name) = (steps[index].service, steps[index].wanted.image.clone());
        let PullPolicy::After(max_age_ms) = service.pull_policy else { continue };
        // A digest names one image for ever.
        let can_change = !name.as_str().contains("sha256:") && service.build.as_ref().is_none_or(|its| its.may_pull);
        let loss = |why: &str| {
            let lost = format!("the image is pulled only if it is absent: {why}");
            KeyLoss::new(&format!("services.{}.pull_policy", service.name), &lost)
        };
        let elsewhere = sites.find(steps[index].site().as_deref()).filter(|site| !site.local);
        if let Some(site) = elsewhere.filter(|site| can_change && sites.has_other_architecture(site)) {
            losses.push(loss(&format!("{} has another architecture; apply the file there", site.name)));
            continue;
        }
        if !can_change || asked.contains(&(name.to_string(), max_age_ms)) {
            continue;
        }
        let bar = out.progress(&format!("pull {name}"));
        let pulled = api.post(&["v1", "images", "pull"], &PullImage { image: name.clone(), max_age_ms }).await;
        bar.finish_and_clear();
        let can_build = steps.iter().any(|step| step.wanted.image == name && step.service.build.is_some());
        match pulled {
            Ok(ImageView { image, .. }) => {
                for step in steps.iter_mut().filter(|step| step.wanted.image == name) {
                    step.image = Some(image);
                    step.is_fresh |= max_age_ms.0 == 0;
                }
                asked.insert((name.to_string(), max_age_ms));
            }
            // The user is a tenant's.
            Err(error) if error.is_absent() => losses.push(loss(&error.to_string())),
            Err(error) if can_build => eprintln!("note: {error}"),
            // The service's site may have the login or the engine that this one lacks.
            Err(ApiError::Refused(problem)) if elsewhere.is_some() => losses.push(loss(&problem.error)),
            Err(error) => return Err(of_service(service, error.into())),
        }
    }
    Ok(losses)
}

/// Builds each image that is absent, or is to be built again. Several services may run one.
pub(super) async fn build_all(
    api: &ApiClient,
    steps: &mut [Step<'_>],
    flags: &ApplyFlags,
    out: Out,
) -> Result<(), CliError> {
    let mut built = BTreeSet::new();
    for index in 0..steps.len() {
        let step = &steps[index];
        let (Some(build), name) = (&step.service.build, step.wanted.image.clone()) else { continue };
        let is_absent = step.image.is_none() && (step.action.deploys() || step.fleet.is_some());
        let is_available = async || {
            build.may_pull
                && (flags.skip_images
                    || step.kept_image().is_some()
                    || api.post_empty(CHECK, &step.wanted).await.is_ok())
        };
        let is_due = flags.build || build.is_always_built || is_absent && !is_available().await;
        if flags.no_build || !is_due || !built.insert(name.to_string()) {
            continue;
        }
        let image = match &build.obstacle {
            Some(obstacle) => Err(cannot_build(obstacle.clone())),
            None if flags.skip_images => continue,
            // A dry run leaves the name with the present image, or the next run would deploy the new one unasked.
            None if flags.dry_run && !is_absent => docker_build(build, None).await,
            None => build_and_load(api, build, &step.wanted, out).await,
        };
        let image = image.map_err(|error| of_service(step.service, error))?;
        for step in steps.iter_mut().filter(|step| step.wanted.image == name) {
            (step.image, step.is_built, step.is_fresh) = (Some(image), true, true);
        }
    }
    Ok(())
}

async fn build_and_load(api: &ApiClient, build: &ImageBuild, wanted: &Deploy, out: Out) -> Result<ImageId, CliError> {
    let image = docker_build(build, Some(wanted.image.as_str())).await?;
    // This machine's Docker may be the site's engine.
    if find(list(api).await.as_ref(), wanted) == Some(image) {
        return Ok(image);
    }
    let directory = scratch()?;
    let archive = directory.path().join("image.tar");
    let is_tagged = wanted.image.as_str().rsplit('/').next().is_some_and(|last| last.contains(':'));
    let name = format!("{}{}", wanted.image, if is_tagged { "" } else { ":latest" });
    run(Command::new("docker").args(["save", "--output"]).arg(&archive).args(["--", &name])).await?;
    Ok(crate::client::images::load(api, archive, Some(Text::clipped(&name)), out).await?.image)
}

async fn docker_build(build: &ImageBuild, name: Option<&str>) -> Result<ImageId, CliError> {
    let (directory, mut docker) = (scratch()?, Command::new("docker"));
    let [id_file, dockerfile] = ["id", "Dockerfile"].map(|name| directory.path().join(name));
    docker.arg("build").args(&build.options).arg("--iidfile").arg(&id_file).envs(build.environment.clone());
    // An attestation has the time in it, and would give each build a new id.
    docker.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
    if let Some(name) = name {
        docker.args(build.tags.iter().map(String::as_str).chain([name]).map(|tag| format!("--tag={tag}")));
    }
    if let Some(text) = &build.inline {
        std::fs::write(&dockerfile, text).map_err(CliError::file("write", &dockerfile))?;
        docker.arg("--file").arg(&dockerfile);
    }
    run(docker.args(["--", &build.context])).await?;
    let id = std::fs::read_to_string(&id_file).map_err(CliError::file("read", &id_file))?;
    id.trim().trim_start_matches("sha256:").parse().map_err(|_| cannot_build("Docker gave no image id".to_owned()))
}

fn scratch() -> Result<tempfile::TempDir, CliError> {
    tempfile::tempdir().map_err(CliError::file("create a directory in", &std::env::temp_dir()))
}

/// Docker's output goes to standard error, because standard output has the command's result.
async fn run(docker: &mut Command) -> Result<(), CliError> {
    let reason = match docker.stdin(Stdio::null()).stdout(std::io::stderr()).kill_on_drop(true).status().await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("Docker failed with {status}"),
        Err(error) if error.kind() == ErrorKind::NotFound => "this machine has no `docker`".to_owned(),
        Err(error) => format!("cannot run `docker`: {error}"),
    };
    Err(cannot_build(reason))
}

fn cannot_build(reason: String) -> CliError {
    let remedy = "correct that, or build the image elsewhere and `godwit load` it; no container was changed".to_owned();
    CliError::Input { what: "build".to_owned(), reason, remedy }
}

/// An image travels without its name. If the container has moved to a site that cannot pull that name, it keeps its image. So it
/// does if the name is stale.
pub(super) async fn pull(
    api: &ApiClient,
    wanted: &mut Deploy,
    kept_image: Option<ImageId>,
    has_stale_tag: bool,
) -> Result<(), ApiError> {
    if let Some(image) = kept_image.filter(|_| has_stale_tag) {
        wanted.image = Text::clipped(&format!("sha256:{image}"));
        return api.post_empty(CHECK, wanted).await;
    }
    let by_name = api.post_empty(CHECK, wanted).await;
    let Some(image) = kept_image.filter(|_| by_name.is_err()) else { return by_name };
    let name = std::mem::replace(&mut wanted.image, Text::clipped(&format!("sha256:{image}")));
    api.post_empty(CHECK, wanted).await.or(by_name)?;
    eprintln!("note: the site cannot pull {name}, so the container keeps its image");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchecked_image_needs_a_restart_unless_it_is_the_present_one() {
        let (present, other) = (ImageId([1; 32]), ImageId([2; 32]));
        for (known, change, expected) in [
            (None, "image", ("image", true)),
            (Some(other), "image", ("image", true)),
            (Some(other), "cpu_m", ("image cpu_m", true)),
            (Some(present), "image", ("image", false)),
            (None, "cpu_m", ("cpu_m", false)),
        ] {
            let mut changes = vec![change.to_owned()];
            let restarts = plan_unseen(known, present, &mut changes);
            assert_eq!((changes.join(" ").as_str(), restarts), expected);
        }
    }
}
