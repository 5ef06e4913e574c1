// The mesh's membership: validators, proposals, members and invitations.

import { Checkbox, NativeSelect, NumberInput } from "@mantine/core";
import { Mail, Vote } from "lucide-react";
import { api, bodyOf, FOLLOW_LEDGER, http } from "../api/client";
import { sortedSites, useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import type { Schemas } from "../api/types";
import { ActionButton, DialogButton, IN_ROW, Secret, type Fields } from "../components/actions";
import { DataTable } from "../components/DataTable";
import { Empty, Loaded, Notice, Prose } from "../components/feedback";
import { Card, Figure, Page } from "../components/layout";
import { RoleButtons } from "../components/RoleButtons";
import { toast } from "../components/Toasts";
import { Id, Operator, SiteLink, SiteStatus, Status, When } from "../components/values";
import type { Tone } from "../logic/state";
import { count, fromNow, HOUR_MS, NONE, plural } from "../format";

/** Proposals and invitations change without a block. */
const REFRESH = { ...FOLLOW_LEDGER, refetchInterval: 3000 };

const TONES: Record<Schemas["ProposalState"] | Schemas["InvitationState"], Tone> = {
  pending: "warn",
  committed: "good",
  rejected: "bad",
  superseded: "idle",
  open: "busy",
  used: "good",
  expired: "idle",
  revoked: "idle",
};

export default function Members() {
  const isAdmin = useHasRole("admin");
  return (
    <Page title="Members" lead="A quorum of the validators approves each change." actions={isAdmin && <Invite />}>
      <Validators />
      <Proposals />
      <MemberList />
      {isAdmin && <Invitations />}
    </Page>
  );
}

function Invite() {
  const invite = async (fields: Fields) => {
    const body = {
      role: fields.text("role"),
      expires_ms: fields.number("hours", HOUR_MS),
      commands: fields.text("commands") === "" ? undefined : fields.text("commands") === "yes",
      uses: fields.number("uses") ?? 1,
      ephemeral: fields.text("ephemeral") !== "",
    };
    const times = body.uses === 1 ? "once" : plural(body.uses, "time");
    const invited = await bodyOf(http.POST("/v1/invitations", { body }));
    return (
      <Secret value={invited.command}>
        Run this as root on the new machine. It works {times}, expires {fromNow(invited.expires)}, and is not shown
        again.
        {invited.needs_approval && " The admission will wait for the approval of other validators."}
      </Secret>
    );
  };
  const roles = [
    { value: "member", label: "Member: runs containers" },
    { value: "observer", label: "Observer: only follows the ledger" },
  ];
  const commands = [
    { value: "", label: "Only if it is a single site that stays" },
    { value: "yes", label: "Yes" },
    { value: "no", label: "No" },
  ];
  const lifetimes = [
    { value: "1", label: "An hour" },
    { value: "24", label: "A day" },
    { value: "168", label: "A week" },
  ];
  return (
    <DialogButton
      label="Invite a site"
      title="Invite a site"
      submit="Create invitation"
      button={{ variant: "filled" }}
      action={invite}
    >
      <NativeSelect name="role" label="Role" data={roles} data-autofocus />
      <NativeSelect name="hours" label="Valid for" data={lifetimes} />
      <NumberInput name="uses" label="Number of sites" defaultValue={1} min={1} max={1000} allowDecimal={false} />
      <Checkbox name="ephemeral" label="The new site never votes, and is removed after a silence" />
      <NativeSelect name="commands" label="The new site may command your other sites" data={commands} />
    </DialogButton>
  );
}

function Validators() {
  const validators = api.useQuery("get", "/v1/health", {}, REFRESH).data?.validators;
  const isAdmin = useHasRole("admin");
  if (!validators) return null;
  const { total, up, needed, margin, down } = validators;
  const promote = async () => {
    const proposals = await bodyOf(http.POST("/v1/validators/promote"));
    toast(`Proposed ${plural(proposals.length, "promotion")}`);
  };
  return (
    <>
      {validators.should_promote && (
        <Notice
          tone="info"
          title="The mesh should have more validators"
          remedy="With four, the ledger goes on when one of them fails."
          action={
            isAdmin && (
              <DialogButton
                label="Promote"
                title="Promote members to validators?"
                button={{ size: "xs" }}
                action={promote}
              >
                <p>These members are promoted one after the other, until the mesh has four validators.</p>
                <Candidates />
              </DialogButton>
            )
          }
        />
      )}
      <div className="figures">
        <Figure label="Validators up" value={`${up} of ${total}`}>
          {down.length > 0 ? `down: ${down.join(", ")}` : "none is down"}
        </Figure>
        <Figure label="Quorum" value={needed}>
          must sign each block
        </Figure>
        <Figure label="Margin" value={margin < 0 ? "no quorum" : margin}>
          {margin < 0
            ? "nothing can be deployed or moved"
            : margin === 0
              ? "one more failure stops the ledger"
              : "more may fail"}
        </Figure>
      </div>
    </>
  );
}

function Candidates() {
  const mesh = useMesh();
  const own = mesh.sites.get(mesh.site)?.operator;
  return (
    <Loaded query={api.useQuery("get", "/v1/validators/candidates", {}, REFRESH)}>
      {(sites) =>
        sites.map(({ site, name, operator }) =>
          own && operator === own ? (
            <bdi key={site}>{name}</bdi>
          ) : (
            <Checkbox key={site} label={`Give ${name} a vote, although it is not known to be your site`} required />
          ),
        )
      }
    </Loaded>
  );
}

function Proposals() {
  const proposals = api.useQuery("get", "/v1/proposals", {}, REFRESH);
  const isAdmin = useHasRole("admin");
  return (
    <Card title="Proposals" flush>
      <Loaded query={proposals}>
        {(rows) => (
          <DataTable
            rows={rows}
            rowKey={(row) => row.proposal}
            pageSize={10}
            empty={
              <Empty icon={Vote} title="No proposals">
                A change that needs this site&apos;s approval appears here, such as the admission of another
                operator&apos;s site.
              </Empty>
            }
            columns={[
              { title: "Change", cell: (row) => <Change proposal={row} /> },
              { title: "Proposed by", cell: (row) => row.proposer_name },
              { title: "State", cell: (row) => <Status tone={TONES[row.state]}>{row.state}</Status> },
              {
                title: "Approvals",
                cell: (row) =>
                  row.state === "pending" ? `${row.approved_by.length} of ${row.approvals_needed}` : NONE,
                numeric: true,
              },
              isAdmin && { title: "", cell: (row) => row.can_decide && <Decision proposal={row} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Change({ proposal }: { proposal: Schemas["ProposalView"] }) {
  const waiting = proposal.waiting_for.length > 0 && `Waiting for ${proposal.waiting_for.join(", ")}`;
  return (
    <>
      {proposal.what}
      {proposal.state === "pending" && (
        <div className="muted">{proposal.blocked ? <Prose text={proposal.blocked} /> : waiting}</div>
      )}
    </>
  );
}

function Decision({ proposal }: { proposal: Schemas["ProposalView"] }) {
  const params = { path: { proposal: proposal.proposal } };
  const what = (
    <p>
      <bdi>{proposal.proposer_name}</bdi> proposes: <strong>{proposal.what}</strong>
    </p>
  );
  return (
    <span className="actions">
      <DialogButton
        label="Approve"
        title="Approve this change?"
        button={{ ...IN_ROW, variant: "filled" }}
        action={() => http.POST("/v1/proposals/{proposal}/approve", { params })}
      >
        {what}
        <p>This site signs it. A signature cannot be taken back.</p>
      </DialogButton>
      <DialogButton
        label="Reject"
        title="Reject this change?"
        danger
        button={IN_ROW}
        action={() => http.POST("/v1/proposals/{proposal}/reject", { params })}
      >
        {what}
      </DialogButton>
    </span>
  );
}

function MemberList() {
  const mesh = useMesh();
  const isAdmin = useHasRole("admin");
  const suspended = api.useQuery("get", "/v1/members", {}, FOLLOW_LEDGER).data?.suspended ?? [];
  const remove = async (site: string) => {
    await http.POST("/v1/proposals", { body: { action: { membership: { remove: site } } } });
    toast("Proposed the removal");
  };
  return (
    <Card title="Members" flush>
      <DataTable
        rows={sortedSites(mesh.sites)}
        rowKey={(site) => site.site}
        pageSize={10}
        empty={null}
        columns={[
          { title: "Name", cell: (site) => <SiteLink id={site.site} /> },
          { title: "Role", cell: (site) => site.role, nowrap: true },
          { title: "Operator", cell: (site) => <Operator id={site.operator} /> },
          {
            title: "State",
            cell: (site) =>
              suspended.includes(site.site) ? <Status tone="bad">suspended</Status> : <SiteStatus site={site} />,
          },
          { title: "Containers", cell: (site) => count(site.containers), numeric: true },
          { title: "Id", cell: (site) => <Id id={site.site} /> },
          isAdmin && {
            title: "",
            cell: (site) => (
              <span className="actions">
                {!suspended.includes(site.site) && <RoleButtons site={site} />}
                {site.site === mesh.site ? (
                  <span className="muted nowrap">this site</span>
                ) : (
                  <DialogButton
                    label="Remove"
                    title={`Remove ${site.name}?`}
                    submit="Propose removal"
                    danger
                    button={IN_ROW}
                    action={() => remove(site.site)}
                  >
                    <p>
                      It leaves the mesh once the validators approve, and needs a new invitation to return. If it still
                      runs, prefer <code>godwit leave</code> there, which moves its containers first.
                    </p>
                  </DialogButton>
                )}
              </span>
            ),
          },
        ]}
      />
    </Card>
  );
}

function Invitations() {
  const invitations = api.useQuery("get", "/v1/invitations", {}, REFRESH);
  const revoke = (invitation: string) =>
    http.DELETE("/v1/invitations/{invitation}", { params: { path: { invitation } } });
  return (
    <Card title="Invitations" flush>
      <Loaded query={invitations}>
        {(rows) => (
          <DataTable
            rows={rows}
            rowKey={(row) => row.invitation}
            pageSize={10}
            empty={
              <Empty icon={Mail} title="No invitations">
                Choose Invite a site to get the one command that joins another machine.
              </Empty>
            }
            columns={[
              { title: "Id", cell: (row) => <Id id={row.invitation} /> },
              { title: "Role", cell: (row) => (row.ephemeral ? `ephemeral ${row.role}` : row.role) },
              { title: "State", cell: (row) => <Status tone={TONES[row.state]}>{row.state}</Status> },
              { title: "Uses", cell: (row) => [row.sites?.length ?? 0, row.uses ?? 1].join(" of ") },
              { title: "Used by", cell: (row) => row.used_by ?? NONE },
              {
                title: "Expires",
                cell: (row) => (row.state === "open" ? <When ms={row.expires} /> : NONE),
              },
              {
                title: "",
                cell: (row) =>
                  row.state === "open" && (
                    <ActionButton {...IN_ROW} action={() => revoke(row.invitation)}>
                      Revoke
                    </ActionButton>
                  ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
