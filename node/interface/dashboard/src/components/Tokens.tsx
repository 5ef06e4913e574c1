// API tokens: a user's own, or for an admin those of all users.

import { NativeSelect, TextInput } from "@mantine/core";
import { KeyRound } from "lucide-react";
import { api, bodyOf, http } from "../api/client";
import { useHasRole } from "../api/session";
import { DAY_MS } from "../format";
import { DialogButton, IN_ROW, Secret, type Fields } from "./actions";
import { DataTable } from "./DataTable";
import { Empty, Loaded } from "./feedback";
import { Card } from "./layout";
import { When } from "./values";

const LIFETIMES = [
  ...[30, 90, 365].map((days) => ({ value: String(days), label: `${days} days` })),
  { value: "", label: "Until it is revoked" },
];

async function create(fields: Fields) {
  const body = { label: fields.text("label"), ttl_ms: fields.number("days", DAY_MS) };
  const { secret } = await bodyOf(http.POST("/v1/tokens", { body }));
  return (
    <Secret value={secret}>
      Copy the token; it is not shown again. Send it as <code>authorization: Bearer TOKEN</code>.
    </Secret>
  );
}

export function Tokens() {
  const tokens = api.useQuery("get", "/v1/tokens");
  const isAdmin = useHasRole("admin");
  const actions = (
    <DialogButton label="Create token" title="Create an API token" submit="Create" action={create}>
      <TextInput name="label" label="Purpose" placeholder="deploy script" maxLength={63} required data-autofocus />
      <NativeSelect name="days" label="Valid for" data={LIFETIMES} />
    </DialogButton>
  );
  return (
    <Card title="API tokens" actions={actions} flush>
      <Loaded query={tokens}>
        {(rows) => (
          <DataTable
            rows={rows}
            rowKey={(token) => token.id}
            empty={
              <Empty icon={KeyRound} title="No tokens">
                A token lets a script act with your role. For the command line, run{" "}
                <code>godwit login {location.origin}</code>.
              </Empty>
            }
            columns={[
              { title: "Purpose", cell: (token) => token.label },
              isAdmin && { title: "User", cell: (token) => token.user },
              { title: "Created", cell: (token) => <When ms={token.created_ms} /> },
              {
                title: "Expires",
                cell: ({ expires_ms }) => (expires_ms ? <When ms={expires_ms} /> : "never"),
              },
              {
                title: "",
                cell: ({ id, label }) => (
                  <DialogButton
                    label="Revoke"
                    title={`Revoke ${label}?`}
                    danger
                    button={IN_ROW}
                    action={() => http.DELETE("/v1/tokens/{token}", { params: { path: { token: id } } })}
                  >
                    <p>Whatever uses this token is refused from then on.</p>
                  </DialogButton>
                ),
              },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}
