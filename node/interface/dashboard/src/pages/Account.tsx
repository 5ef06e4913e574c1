// The signed-in user's rights, quota, password and tokens.

import { PasswordInput } from "@mantine/core";
import { api, FOLLOW_LEDGER, http } from "../api/client";
import { isProvided } from "../api/oidc";
import { useIdentity } from "../api/session";
import { DialogButton, type Fields } from "../components/actions";
import { Card, Facts, Page } from "../components/layout";
import { newPassword, NewPasswordInputs } from "../components/passwords";
import { QuotaUse, RESOURCES } from "../components/quotas";
import { toast } from "../components/Toasts";
import { Tokens } from "../components/Tokens";
import { When } from "../components/values";

async function changePassword(fields: Fields) {
  await http.POST("/v1/auth/password", { body: { current: fields.raw("current"), new: newPassword(fields) } });
  toast("Your password is changed");
}

export default function Account() {
  const identity = useIdentity();
  const tenants = api.useQuery("get", "/v1/tenants", {}, { ...FOLLOW_LEDGER, enabled: Boolean(identity.tenant) });
  const tenant = tenants.data?.find(({ name }) => name === identity.tenant);
  const isLocal = !isProvided(identity);
  const actions = isLocal && (
    <DialogButton label="Change password" title="Change your password" action={changePassword}>
      <p>Your other sessions end.</p>
      <PasswordInput
        name="current"
        label="Current password"
        autoComplete="current-password"
        required
        withAsterisk={false}
        data-autofocus
      />
      <NewPasswordInputs label="New password" />
    </DialogButton>
  );
  return (
    <Page
      title="Account"
      lead={isLocal ? "Your account exists at this site only." : "Your identity provider manages your account."}
      actions={actions}
    >
      <Card>
        <Facts
          facts={{
            Name: identity.name,
            Role: identity.role,
            Tenant: identity.tenant ?? "none: you see all tenants",
            "Session ends": identity.expires_ms != null && <When ms={identity.expires_ms} />,
          }}
        />
      </Card>
      {tenant && (
        <Card title={`Quota of ${tenant.name}`}>
          <Facts
            facts={Object.fromEntries(
              RESOURCES.map((resource) => [resource.label, <QuotaUse tenant={tenant} resource={resource} />]),
            )}
          />
        </Card>
      )}
      {isLocal && <Tokens />}
    </Page>
  );
}
