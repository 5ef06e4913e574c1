//! A client that holds connections harms only itself.

use std::net::TcpListener;
use std::os::unix::net::UnixStream;

use super::*;

/// More than any listener keeps.
const MANY: u32 = 300;

/// Settings under which no timeout frees a connection during a test.
fn patient() -> Settings {
    Settings::usual().with("deadline_scale", godwit_os::deadline::SCALE_MAX)
}

#[test]
fn a_tenant_that_holds_connections_harms_only_itself_and_the_ledger_goes_on() -> Result<()> {
    let site = Site::up("users-streams", &patient())?;
    for tenant in ["acme", "zenith"] {
        site.root().say(&["tenant", "add", tenant])?;
    }
    let user = |name, tenant| site.user(name, "deployer", Some(tenant)).map(|token| bearer(&token));
    let (greedy, other) = ([user("eve", "acme")?, user("mel", "acme")?], user("ana", "zenith")?);
    let events = site.request(&other, "GET /v1/events", &Value::Null)?;
    ensure!(status(&events)? == 200);

    // Two users, from many addresses and from the other tenant's.
    let mut held = Vec::new();
    for request in ["GET /v1/overview/events", "GET /v1/events"] {
        for (from, who) in (0..MANY).zip(greedy.iter().cycle()) {
            let stream = send(from, site.api, &head(who, request, 0))?;
            held.extend((status(&stream)? == 200).then_some(stream));
        }
        let others = site.request(&other, request, &Value::Null)?;
        ensure!(status(&others)? == 200, "the other tenant is refused {request}");
        held.push(others);
    }
    for _ in 0..MANY {
        held.push(send(0, site.api, "GET /v1/sta")?);
    }
    ensure!(site.status(&greedy[0], "GET /v1/status")? == 429);

    let height = site.root().status()?.height;
    let mut add = site.root().godwit()?;
    add.env("GODWIT_API_TOKEN", other.rsplit(' ').next().unwrap_or_default());
    add.args(["--api", &format!("http://{}", site.api), "profile", "add", "web", "--cpus", "1", "--memory", "64m"]);
    artifacts::run(&mut add)?;
    ensure!(site.root().status()?.height > height, "the ledger has not committed");
    events.set_nonblocking(true)?;
    let read = std::io::read_to_string(events);
    ensure!(read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock), "the other's stream was closed");

    drop(held);
    site.mesh.until("the tenant has its share back", LONG, |_| {
        ensure!(site.status(&greedy[0], "GET /v1/overview/events")? == 200);
        Ok(())
    })
}

#[test]
fn idle_and_slow_anonymous_connections_keep_nobody_from_the_api_or_the_ingress() -> Result<()> {
    let ingress = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let site = Site::up("users-anonymous", &patient().with("ingress_listen", ingress))?;
    let scraper = bearer(&site.user("scraper", "viewer", None)?);
    for (to, request) in [(ingress, "GET /.godwit/site"), (site.api, "GET /metrics")] {
        for sent in ["", "GET /v1/au", &head(NOBODY, "POST /v1/auth/login", 100)] {
            for addresses in [1, MANY] {
                let _held = (0..MANY).map(|n| send(n % addresses, to, sent)).collect::<Result<Vec<_>>>()?;
                ensure!(status(&send(0, to, &head(&scraper, request, 0))?)? == 200, "{request}");
            }
        }
    }
    Ok(())
}

#[test]
fn root_gets_in_although_it_has_many_streams_open() -> Result<()> {
    let site = Site::up("users-socket", &patient())?;
    let mut held = Vec::new();
    for _ in 0..MANY {
        let mut stream = UnixStream::connect(site.root().socket())?;
        stream.write_all(head(NOBODY, "GET /v1/events", 0).as_bytes())?;
        held.push(stream);
    }
    site.root().get("/v1/status").map(drop)
}
