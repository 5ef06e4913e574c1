//! The routes that list Compose projects, and plan, apply and remove one.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, Created};
use crate::body::{Body, LargeBody, Params, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::guard::{Delegation, Visit};
use crate::project_runs::{ProjectJob, ProjectRuns};
use crate::users::provided::is_provided;
use crate::users::{DelegatedRights, Users};
use crate::view::{AppliedFile, ComposeSupport, ProjectFile, ProjectRemoval, ProjectRun, ProjectRunKind, ProjectView};

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::new().routes(routes!(projects)).routes(routes!(plan_project));
    let router = router.routes(routes!(apply_project)).routes(routes!(remove_project));
    router
        .routes(routes!(project_runs))
        .routes(routes!(project_run))
        .routes(routes!(project_file))
        .routes(routes!(compose_support))
}

impl<S: Sync> FromRequestParts<S> for ProjectRuns {
    type Rejection = ApiProblem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiProblem> {
        parts.extensions.get().cloned().ok_or_else(|| ApiProblem::new(Kind::Unavailable, "this API runs no projects"))
    }
}

/// The extractors of a route that starts a run.
type Starter = (ProjectRuns, Caller, Visit, Result<Users, ApiProblem>);

async fn start(
    (runs, caller, visit, users): Starter,
    kind: ProjectRunKind,
    mut file: ProjectFile,
) -> Created<ProjectRun> {
    file.tenant = caller.tenant_for(file.tenant.as_deref().filter(|name| !name.is_empty()))?;
    if file.tenant.as_deref().is_some_and(|name| !godwit_options::is_name(name)) {
        return Err(ApiProblem::new(Kind::Invalid, "`tenant` is no tenant's name"));
    }
    // The provider can end its user's session, and has no password here.
    let token = visit.credential.clone().filter(|_| visit.token_key().is_some() || is_provided(&caller.name));
    let rights = visit.credential.as_ref().map(|_| DelegatedRights::new(users?, caller.clone(), token));
    let delegation = Delegation { rights: rights.transpose()?, caller, via: visit.via, from: visit.from };
    let run = runs.start(ProjectJob { kind, file }, delegation).await?;
    visit.describe(&run.project);
    Ok((StatusCode::ACCEPTED, Json(run)))
}

impl Api {
    async fn projects(&self) -> Result<Vec<ProjectView>, ApiProblem> {
        let (mut containers, mut all) = (self.containers().await?, BTreeMap::<_, Vec<_>>::new());
        containers.sort_by(|one, other| one.name.cmp(&other.name));
        for container in containers.into_iter().filter(|one| !one.foreign) {
            if let Some(project) = container.project.clone() {
                all.entry((project, container.tenant.clone())).or_default().push(container);
            }
        }
        Ok(all.into_iter().map(|((name, tenant), containers)| ProjectView { name, tenant, containers }).collect())
    }
}

/// List the Compose projects of this site's operator, with their containers.
#[utoipa::path(get, path = "/v1/projects", responses((status = OK, body = Vec<ProjectView>), (status = "default", body = ApiProblem)))]
async fn projects(State(api): State<Api>) -> Answer<Vec<ProjectView>> {
    api.projects().await.map(Json)
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct OfTenant {
    /// The project's tenant; the caller's if absent.
    tenant: Option<String>,
}

/// Get the Compose file that was last applied to a project through this site's API.
///
/// The caller needs at least the rights of the user who applied it.
#[utoipa::path(get, path = "/v1/projects/{project}/file", params(("project" = String, Path, description = "The project's name."), OfTenant),
    responses((status = OK, body = AppliedFile), (status = "default", body = ApiProblem)))]
async fn project_file(
    runs: ProjectRuns,
    caller: Caller,
    PathParam(name): PathParam,
    Params(of): Params<OfTenant>,
) -> Answer<AppliedFile> {
    let slot = runs.slot(&name, caller.tenant_for(of.tenant.as_deref())?);
    slot.ok_or_else(|| ApiProblem::new(Kind::NotFound, "this API keeps no files"))?.show(&caller).await.map(Json)
}

/// Start a run that checks a Compose file and lists what applying it would change.
#[utoipa::path(post, path = "/v1/projects/plan", request_body = ProjectFile,
    responses((status = ACCEPTED, body = ProjectRun), (status = "default", body = ApiProblem)))]
async fn plan_project(starter: Starter, LargeBody(file): LargeBody<ProjectFile>) -> Created<ProjectRun> {
    start(starter, ProjectRunKind::Plan, file).await
}

/// Start a run that applies a Compose file.
#[utoipa::path(post, path = "/v1/projects/apply", request_body = ProjectFile,
    responses((status = ACCEPTED, body = ProjectRun), (status = "default", body = ApiProblem)))]
async fn apply_project(starter: Starter, LargeBody(file): LargeBody<ProjectFile>) -> Created<ProjectRun> {
    start(starter, ProjectRunKind::Apply, file).await
}

/// Start a run that removes a project's containers, and keeps its named volumes.
#[utoipa::path(post, path = "/v1/projects/{project}/down", params(("project" = String, Path, description = "The project's name.")),
    request_body = ProjectRemoval, responses((status = ACCEPTED, body = ProjectRun), (status = "default", body = ApiProblem)))]
async fn remove_project(
    State(api): State<Api>,
    starter: Starter,
    PathParam(name): PathParam,
    Body(removal): Body<ProjectRemoval>,
) -> Created<ProjectRun> {
    let tenant = starter.1.tenant_for(removal.tenant.as_deref())?;
    if !api.projects().await?.iter().any(|one| one.name == name && one.tenant == tenant) {
        return Err(ApiProblem::new(Kind::NotFound, format!("the project `{name}` has no containers")));
    }
    start(starter, ProjectRunKind::Down, ProjectFile { name: Some(name), tenant, ..ProjectFile::default() }).await
}

/// List the caller's last runs, the newest first. An admin gets all users'.
#[utoipa::path(get, path = "/v1/project-runs", responses((status = OK, body = Vec<ProjectRun>), (status = "default", body = ApiProblem)))]
async fn project_runs(runs: ProjectRuns, caller: Caller) -> Json<Vec<ProjectRun>> {
    Json(runs.seen_by(&caller, None))
}

/// Get a run's progress or result.
#[utoipa::path(get, path = "/v1/project-runs/{run}", params(("run" = String, Path, description = "The run's id.")),
    responses((status = OK, body = ProjectRun), (status = "default", body = ApiProblem)))]
async fn project_run(runs: ProjectRuns, caller: Caller, PathParam(id): PathParam) -> Answer<ProjectRun> {
    runs.seen_by(&caller, Some(&id)).pop().map(Json).ok_or_else(|| {
        ApiProblem::new(Kind::NotFound, "the site does not know this run; a restart of the site ends all")
            .remedy("plan the project again to see what is left to do")
    })
}

/// Get whether this site refuses a Compose file with lost keys, and the sites' architectures.
#[utoipa::path(get, path = "/v1/compose", responses((status = OK, body = ComposeSupport), (status = "default", body = ApiProblem)))]
async fn compose_support(State(api): State<Api>) -> Answer<ComposeSupport> {
    api.site.reads.compose_support().await.map(Json)
}
