import { Button } from "@mantine/core";
import { lazy, Suspense } from "react";
import { Link, Redirect, Route, Switch, useLocation } from "wouter";
import { useLocationProperty } from "wouter/use-browser-location";
import { IdentityContext, useIdentityQuery } from "./api/session";
import { Crashed } from "./components/Crashed";
import { Empty, Loading, Problem } from "./components/feedback";
import { Page } from "./components/layout";
import { Shell } from "./components/Shell";
import Mesh from "./pages/Mesh";

const Account = lazy(() => import("./pages/Account"));
const Apply = lazy(() => import("./pages/projects/Apply"));
const Backups = lazy(() => import("./pages/Backups"));
const Container = lazy(() => import("./pages/container/Container"));
const Containers = lazy(() => import("./pages/Containers"));
const Deploy = lazy(() => import("./pages/Deploy"));
const Entrance = lazy(() => import("./pages/Entrance"));
const Fleets = lazy(() => import("./pages/Fleets"));
const Handoff = lazy(() => import("./pages/Handoff"));
const Handoffs = lazy(() => import("./pages/Handoffs"));
const Images = lazy(() => import("./pages/Images"));
const Ledger = lazy(() => import("./pages/ledger/Ledger"));
const Members = lazy(() => import("./pages/Members"));
const Profiles = lazy(() => import("./pages/Profiles"));
const Project = lazy(() => import("./pages/projects/Project"));
const Projects = lazy(() => import("./pages/projects/Projects"));
const Run = lazy(() => import("./pages/projects/Run"));
const Site = lazy(() => import("./pages/Site"));
const Sites = lazy(() => import("./pages/Sites"));
const Users = lazy(() => import("./pages/users/Users"));
const Vehicle = lazy(() => import("./pages/Vehicle"));
const Vehicles = lazy(() => import("./pages/Vehicles"));
const Volumes = lazy(() => import("./pages/Volumes"));

/** An invitation's secret is in the fragment, which the browser sends to no server. */
const INVITATION = /^#\/invite\/(.+)$/;

export function App() {
  const identity = useIdentityQuery();
  const secret = INVITATION.exec(useLocationProperty(() => location.hash))?.[1];
  const [path] = useLocation();
  if (identity.data === undefined) {
    return (
      <main className="entrance">
        {identity.error ? <Problem error={identity.error} retry={identity.refetch} /> : <Loading />}
      </main>
    );
  }
  if (identity.data === null || secret !== undefined) {
    return (
      <Crashed>
        <Suspense>
          <Entrance secret={secret} />
        </Suspense>
      </Crashed>
    );
  }
  return (
    <IdentityContext value={identity.data}>
      <Shell>
        <Crashed key={path.split("/")[1]}>
          <Suspense fallback={<Loading />}>
            <Routes />
          </Suspense>
        </Crashed>
      </Shell>
    </IdentityContext>
  );
}

function Routes() {
  return (
    <Switch>
      <Route path="/" component={Mesh} />
      <Route path="/sites" component={Sites} />
      <Route path="/sites/:id">{({ id }) => <Site key={id} id={id} />}</Route>
      <Route path="/containers" component={Containers} />
      <Route path="/containers/:id/:tab?">{({ id, tab }) => <Container key={id} id={id} tab={tab} />}</Route>
      <Route path="/fleets" component={Fleets} />
      <Route path="/projects" component={Projects} />
      <Route path="/projects/view" component={Project} />
      <Route path="/projects/apply" component={Apply} />
      <Route path="/projects/runs/:id">{({ id }) => <Run id={id} />}</Route>
      <Route path="/images" component={Images} />
      <Route path="/volumes" component={Volumes} />
      <Route path="/backups" component={Backups} />
      <Route path="/vehicles" component={Vehicles} />
      <Route path="/vehicles/:id">{({ id }) => <Vehicle id={id} />}</Route>
      <Route path="/deploy" component={Deploy} />
      <Route path="/handoffs" component={Handoffs} />
      <Route path="/handoffs/:id">{({ id }) => <Handoff key={id} id={id} />}</Route>
      <Route path="/profiles" component={Profiles} />
      <Route path="/ledger/:tab?">{({ tab }) => <Ledger tab={tab} />}</Route>
      <Route path="/members" component={Members} />
      <Route path="/users/:tab?">{({ tab }) => <Users tab={tab} />}</Route>
      <Route path="/account" component={Account} />
      <Route path={/^\/(sign-in|sign-in\/oidc|register)$/}>
        <Redirect to="/" replace />
      </Route>
      <Route>
        <Page title="Page not found">
          <Empty
            title="The dashboard has no page at this address"
            action={
              <Button component={Link} href="/">
                Go to the mesh
              </Button>
            }
          />
        </Page>
      </Route>
    </Switch>
  );
}
