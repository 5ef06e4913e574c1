//! The routes that enrol clients and bind them to containers.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::ClientId;
use godwit_protocol::bounded::List;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{ANSWER_WAIT, Answer, Api, STOP_WAIT};
use crate::body::{Body, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::operation::{Operation, Target};
use crate::resolve::{Candidate, one};
use crate::view::{ClientView, Enroll, Enrolled, Update, Updated};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(clients, enroll)).routes(routes!(unenroll)).routes(routes!(update))
}

/// List the enrolled clients.
#[utoipa::path(get, path = "/v1/clients", responses((status = OK, body = Vec<ClientView>), (status = "default", body = ApiProblem)))]
async fn clients(State(api): State<Api>) -> Answer<Vec<ClientView>> {
    api.site.reads.clients().await.map(Json)
}

/// Enrol a client with a free mesh address. An enrolled client keeps its name and address.
#[utoipa::path(post, path = "/v1/clients", request_body = Enroll,
    responses((status = OK, body = Enrolled), (status = "default", body = ApiProblem)))]
async fn enroll(State(api): State<Api>, Body(enroll): Body<Enroll>) -> Answer<Enrolled> {
    let name = enroll.name.as_str();
    if name.trim().is_empty() || name.contains(char::is_control) {
        return Err(ApiProblem::new(Kind::Invalid, "the client's name is empty or has control characters")
            .remedy("give a name such as car-7"));
    }
    let ask = || api.site.clients.enroll(enroll.clone());
    match ask().await {
        // Another record may have enrolled this client or taken the address first.
        Err(problem) if problem.kind == Kind::Conflict => ask().await.map(Json),
        answer => answer.map(Json),
    }
}

/// End a client's enrolment and free its address. Call it at a validator or at the site that enrolled the client.
#[utoipa::path(delete, path = "/v1/clients/{client}", params(("client" = String, Path, description = "Client name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn unenroll(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let client = client_named(&name, &candidates(&api).await?)?;
    api.site.clients.unenroll(client).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Change a container's clients, constraints or protection.
#[utoipa::path(post, path = "/v1/containers/{container}/update", params(("container" = String, Path, description = "Container name, id or unique id prefix.")), request_body = Update,
    responses((status = OK, body = Updated), (status = "default", body = ApiProblem)))]
async fn update(
    State(api): State<Api>,
    caller: Caller,
    PathParam(name): PathParam,
    Body(update): Body<Update>,
) -> Answer<Updated> {
    let has_clients = !(update.add_clients.is_empty() && update.remove_clients.is_empty());
    if has_clients && caller.tenant.is_some() {
        return Err(ApiProblem::new(
            Kind::Forbidden,
            "clients belong to the whole mesh, so a tenant's user cannot bind one",
        )
        .remedy("ask an admin of this site"));
    }
    let enrolled = if has_clients { candidates(&api).await? } else { Vec::new() };
    let resolve =
        |names: &[String]| names.iter().map(|name| client_named(name, &enrolled)).collect::<Result<Vec<_>, _>>();
    let (add, remove) = (resolve(&update.add_clients)?, resolve(&update.remove_clients)?);
    if let Some(client) = add.iter().find(|client| remove.contains(client)) {
        return Err(ApiProblem::new(Kind::Invalid, format!("client {} is both added and removed", client.short())));
    }
    let container = api.container(&name).await?;
    let constrain = || {
        let operation = Operation::Constrain(Box::new(update.constraints.clone()));
        api.site.command::<()>(STOP_WAIT, Target::Container(container), operation)
    };
    // Constraints come before a new standby, and a pin after the end of the protection.
    let pins_last = update.constraints.pin == Some(true) && update.on_site_loss.is_some_and(|new| new.is_wait());
    if !update.constraints.is_empty() && !pins_last {
        constrain().await?;
    }
    if update.on_site_loss.is_some() || update.checkpoint_every_ms.is_some() {
        let protect = Operation::Protect { on_site_loss: update.on_site_loss, every: update.checkpoint_every_ms };
        api.site.command::<()>(STOP_WAIT, Target::Container(container), protect).await?;
    }
    if pins_last {
        constrain().await?;
    }
    // Constraints must not depend on the consent of the container's owner.
    if !update.constraints.is_empty() && !has_clients {
        let clients = super::container_named(&container.to_string(), &api.containers().await?)?.clients;
        return Ok(Json(Updated { container, clients }));
    }
    let bind = Operation::Bind { add: List::first(add), remove: List::first(remove) };
    api.site.command(ANSWER_WAIT, Target::Container(container), bind).await.map(Json)
}

async fn candidates(api: &Api) -> Result<Vec<Candidate<ClientId>>, ApiProblem> {
    let enrolled = api.site.reads.clients().await?;
    Ok(enrolled.into_iter().map(|view| Candidate { id: view.client, name: view.name }).collect())
}

/// A full id needs no enrolment: a client that only reports signals has none.
fn client_named(name: &str, enrolled: &[Candidate<ClientId>]) -> Result<ClientId, ApiProblem> {
    name.parse().or_else(|_| one("client", name, enrolled))
}
