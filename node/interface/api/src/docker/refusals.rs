//! Refuses the requests that the mesh's Docker API lacks, each with the `godwit` command that does the same.

use axum::http::Method;

use crate::error::{ApiProblem, Kind};

pub(super) fn of_write(method: &Method, path: &[&str]) -> ApiProblem {
    let command = match *path {
        ["containers", "create"] => "deploy",
        ["containers", _] | ["containers", "prune", ..] if method == Method::DELETE || path[1] == "prune" => "rm",
        ["containers", _, action @ ("start" | "stop" | "restart" | "update" | "exec")] => action,
        ["containers", _, "kill"] => "stop",
        ["containers", _, "pause"] => "sleep",
        ["containers", _, "unpause"] => "wake",
        ["containers", _, "archive"] => "cp",
        ["containers", _, "attach" | "resize"] | ["exec", ..] => "exec",
        ["containers", _, "checkpoints", ..] | ["commit"] => "checkpoint",
        ["images", "load" | "create"] => "load",
        ["images", ..] => "image",
        ["volumes", ..] => "volume",
        ["build" | "session" | "networks" | "services" | "secrets" | "configs", ..] => "apply",
        _ => "help",
    };
    ApiProblem::new(Kind::Forbidden, "this is Godwit's Docker API, which only reads")
        .remedy(format!("use `godwit {command}`"))
}

pub(super) fn of_read(path: &[&str]) -> ApiProblem {
    let command = match *path {
        ["containers", _, "archive" | "export"] => "cp",
        ["containers", _, "top"] => "exec",
        ["images", ..] => "image list",
        ["volumes", ..] => "volume list",
        ["system", "df"] => "df",
        ["nodes" | "swarm", ..] => "sites",
        ["services" | "tasks", ..] => "fleets",
        _ => "help",
    };
    let error = format!("Godwit's Docker API has no /{}", path.join("/"));
    ApiProblem::new(Kind::NotFound, error).remedy(format!("use `godwit {command}`"))
}
