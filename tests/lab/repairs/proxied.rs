//! A server with a standing backlog on a UNIX socket moves away and back, under load through a published port.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, Client, cases, import};

const DEPLOY: &str =
    "deploy cases --name proxied --cpus 1 --memory 128m -p 8080:7000 --entrypoint python3 -- /srv/proxied.py";

pub fn no_request_fails(mesh: &Mesh) -> Result<()> {
    import(mesh.node(1), &cases::TIMERS)?;
    mesh.node(1).say(&DEPLOY.split_whitespace().collect::<Vec<_>>())?;
    let server = Application::find(mesh, mesh.node(1), &cases::TIMERS, "proxied")?;
    let mut load = Client::start(server.client(&["python3", "/srv/proxied.py", "10.99.0.1", "8080"]))?;
    mesh.moves_and_settles("proxied", "s1", "s3")?;
    mesh.moves_and_settles("proxied", "s3", "s1")?;
    let outcome = load.ask("end")?;
    ensure!(outcome.starts_with("0 of "), "{outcome}");
    mesh.node(1).say(&["rm", "--force", "proxied"]).map(drop)
}
