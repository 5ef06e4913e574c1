// Users, registrations that wait for approval, and open invitations.

import { NativeSelect } from "@mantine/core";
import { Mail } from "lucide-react";
import { useState } from "react";
import { api, bodyOf, http } from "../../api/client";
import { ROLES, useIdentity } from "../../api/session";
import type { Schemas, UserRole } from "../../api/types";
import { isProvided } from "../../api/oidc";
import { ActionButton, DialogButton, IN_ROW, Secret, type Fields } from "../../components/actions";
import { DataTable } from "../../components/DataTable";
import { Empty, Loaded } from "../../components/feedback";
import { Card } from "../../components/layout";
import { Status, When } from "../../components/values";
import { fromNow, NONE } from "../../format";

type User = Schemas["UserView"];

const REFRESH = { refetchInterval: 5000 };

const ROLE_HELP: Record<UserRole, string> = {
  viewer: "Reads, also containers' logs.",
  deployer: "Also deploys, stops, removes and migrates containers.",
  admin: "Also manages users, members and this site.",
};

const rightsOf = (fields: Fields) => ({ role: fields.text("role") as UserRole, tenant: fields.optional("tenant") });

function RightsInputs({ user }: { user?: User }) {
  const [role, setRole] = useState(user?.role ?? "viewer");
  const tenants = api.useQuery("get", "/v1/tenants");
  return (
    <>
      <NativeSelect
        name="role"
        label="Role"
        description={ROLE_HELP[role]}
        data={ROLES}
        value={role}
        onChange={(event) => setRole(event.currentTarget.value as UserRole)}
        data-autofocus
      />
      {role !== "admin" && (
        <Loaded query={tenants}>
          {(rows) => (
            <NativeSelect
              name="tenant"
              label="Tenant"
              description="A tenant's user sees only that tenant's containers."
              data={[{ value: "", label: "None: sees all containers" }, ...rows.map(({ name }) => name)]}
              defaultValue={user?.tenant ?? ""}
            />
          )}
        </Loaded>
      )}
    </>
  );
}

async function showLink(call: Promise<{ data?: Schemas["NewUserInvitation"] }>) {
  const { secret, expires_ms } = await bodyOf(call);
  return (
    <Secret value={`${location.origin}/#/invite/${secret}`}>
      Send this link to the user. It works once, expires {fromNow(expires_ms)}, and is not shown again.
    </Secret>
  );
}

export function Accounts() {
  const users = api.useQuery("get", "/v1/users", {}, REFRESH);
  const invite = (
    <DialogButton
      label="Invite a user"
      title="Invite a user"
      submit="Create link"
      button={{ variant: "filled" }}
      action={(fields) => showLink(http.POST("/v1/user-invitations", { body: rightsOf(fields) }))}
    >
      <RightsInputs />
    </DialogButton>
  );
  return (
    <>
      <Card title="Users" actions={invite} flush>
        <Loaded query={users}>
          {(rows) => (
            <DataTable
              rows={rows.toSorted((a, b) => Number(b.pending) - Number(a.pending))}
              rowKey={(user) => user.name}
              empty={<Empty title="No users">Invite the first one.</Empty>}
              columns={[
                { title: "Name", cell: (user) => user.name },
                {
                  title: "Role",
                  cell: (user) => (user.pending ? <Status tone="warn">awaits approval</Status> : user.role),
                },
                { title: "Tenant", cell: (user) => user.tenant ?? NONE },
                { title: "Added", cell: (user) => <When ms={user.created_ms} /> },
                { title: "", cell: (user) => <UserButtons user={user} /> },
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Invitations />
    </>
  );
}

function UserButtons({ user }: { user: User }) {
  const params = { path: { user: user.name } };
  const isSelf = useIdentity().name === user.name;
  const remove = () => http.DELETE("/v1/users/{user}", { params });
  if (user.pending) {
    return (
      <span className="actions">
        <DialogButton
          label="Approve"
          title={`Approve ${user.name}`}
          button={{ ...IN_ROW, variant: "filled" }}
          action={(fields) => http.POST("/v1/users/{user}/approve", { params, body: rightsOf(fields) })}
        >
          <RightsInputs />
        </DialogButton>
        <DialogButton label="Reject" title={`Reject ${user.name}?`} danger button={IN_ROW} action={remove}>
          <p>The registration is deleted.</p>
        </DialogButton>
      </span>
    );
  }
  if (isSelf) return <span className="muted">you</span>;
  return (
    <span className="actions">
      {!isProvided(user) && (
        <DialogButton
          label="Edit"
          title={`Rights of ${user.name}`}
          submit="Save"
          button={IN_ROW}
          action={(fields) => http.POST("/v1/users/{user}", { params, body: rightsOf(fields) })}
        >
          <RightsInputs user={user} />
        </DialogButton>
      )}
      {user.role !== "admin" && (
        <ActionButton
          {...IN_ROW}
          action={() => http.POST("/v1/users/{user}/positions", { params, body: { allowed: !user.positions } })}
        >
          {user.positions ? "Deny positions" : "Allow positions"}
        </ActionButton>
      )}
      {!isProvided(user) && (
        <DialogButton
          label="Reset password"
          title={`Reset the password of ${user.name}`}
          submit="Reset password"
          button={IN_ROW}
          action={() => showLink(http.POST("/v1/users/{user}/reset", { params }))}
        >
          <p>The user&apos;s password, sessions and tokens end at once.</p>
          <p>You get a link with which the user sets a new password.</p>
        </DialogButton>
      )}
      <DialogButton label="Remove" title={`Remove ${user.name}?`} danger button={IN_ROW} action={remove}>
        <p>The user&apos;s sessions and tokens end at once. Containers keep running.</p>
        {isProvided(user) && <p>The user can sign in again until the identity provider disables the account.</p>}
      </DialogButton>
    </span>
  );
}

function Invitations() {
  const invitations = api.useQuery("get", "/v1/user-invitations", {}, REFRESH);
  const revoke = (id: string) => http.DELETE("/v1/user-invitations/{id}", { params: { path: { id } } });
  return (
    <Card title="Open links" flush>
      <Loaded query={invitations}>
        {(rows) => (
          <DataTable
            rows={rows}
            rowKey={(row) => row.id}
            empty={
              <Empty icon={Mail} title="No open links">
                Invitations and password resets are listed here until they are used or expire.
              </Empty>
            }
            columns={[
              { title: "For", cell: (row) => (row.user ? `password of ${row.user}` : `a new ${row.role}`) },
              { title: "Tenant", cell: (row) => row.tenant ?? NONE },
              { title: "Created by", cell: (row) => row.created_by },
              { title: "Expires", cell: (row) => <When ms={row.expires_ms} /> },
              {
                title: "",
                cell: (row) => (
                  <ActionButton {...IN_ROW} action={() => revoke(row.id)}>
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
