// The admin's pages for users, tenants and the log of actions.

import { useHasRole } from "../../api/session";
import { Empty } from "../../components/feedback";
import { Page, Subpages } from "../../components/layout";
import { Accounts } from "./Accounts";
import { Actions } from "./Actions";
import { Tenants } from "./Tenants";

const PAGES = [
  { href: "/users", label: "Users" },
  { href: "/users/tenants", label: "Tenants" },
  { href: "/users/actions", label: "Log of actions" },
];

export default function Users({ tab }: { tab: string | undefined }) {
  return (
    <Page
      title="Users and tenants"
      lead="This site’s own users, and those of the identity provider who have signed in here."
    >
      {useHasRole("admin") ? (
        <>
          <Subpages current={tab ? `/users/${tab}` : "/users"} pages={PAGES} />
          {tab === "tenants" ? <Tenants /> : tab === "actions" ? <Actions /> : <Accounts />}
        </>
      ) : (
        <Empty title="Only admins manage users">Ask an admin of this site for the change that you need.</Empty>
      )}
    </Page>
  );
}
