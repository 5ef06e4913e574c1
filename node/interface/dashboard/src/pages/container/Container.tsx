// One container: its header, its condition, and the section that the address names.

import { lazy, Suspense } from "react";
import { api, FOLLOW_LEDGER } from "../../api/client";
import { useMesh, withLive } from "../../api/live";
import { Loaded, Loading } from "../../components/feedback";
import { Page, Subpages } from "../../components/layout";
import { ContainerStatus, SiteLink } from "../../components/values";
import { shortId } from "../../format";
import { Condition, Pending } from "./Condition";
import { Configuration } from "./Configuration";
import { Controls } from "./Controls";
import { Edit } from "./Edit";
import { Overview } from "./Overview";
import { Revisions } from "./Revisions";
import { pathOf, useRights, type View } from "./shared";

const Terminal = lazy(() => import("./Terminal"));

const PARENT = { label: "Containers", href: "/containers" };

export default function Container({ id, tab }: { id: string; tab: string | undefined }) {
  const live = useMesh().containers.get(id);
  const details = api.useQuery("get", "/v1/containers/{container}", pathOf(id), {
    ...FOLLOW_LEDGER,
    refetchInterval: 5000,
  });
  if (!details.data || (details.error && !live)) {
    return (
      <Page title={live?.name ?? "Container"} parent={PARENT}>
        <Loaded query={details}>{() => null}</Loaded>
      </Page>
    );
  }
  const view = withLive(details.data, live);
  const lead = (
    <>
      <bdi>{view.image}</bdi> at <SiteLink id={view.owner} />
    </>
  );
  return (
    <Page
      title={view.name || shortId(id)}
      parent={PARENT}
      badge={<ContainerStatus of={view} />}
      lead={lead}
      actions={<Controls container={view} />}
    >
      <Pending view={view} />
      <Condition view={view} />
      <Sections view={view} tab={tab} />
    </Page>
  );
}

function Sections({ view, tab }: { view: View; tab: string | undefined }) {
  const may = useRights(view);
  const base = `/containers/${view.container}`;
  const overview = { href: base, label: "Overview", content: <Overview container={view} /> };
  const configuration = tab === "edit" && may.revise ? <Edit view={view} /> : <Configuration view={view} />;
  const pages = [
    overview,
    { href: `${base}/configuration`, label: "Configuration", content: configuration },
    { href: `${base}/revisions`, label: "Revisions", content: <Revisions view={view} /> },
    ...(may.operate ? [{ href: `${base}/terminal`, label: "Terminal", content: <Terminal view={view} /> }] : []),
  ];
  const current =
    pages.find(({ href }) => href === `${base}/${tab === "edit" ? "configuration" : (tab ?? "")}`) ?? overview;
  return (
    <>
      <Subpages current={current.href} pages={pages} />
      <Suspense fallback={<Loading />}>{current.content}</Suspense>
    </>
  );
}
