// The ledger's pages: records, blocks, and the check of a proof.

import { useMesh } from "../../api/live";
import { Page, Subpages } from "../../components/layout";
import { count } from "../../format";
import { Blocks } from "./Blocks";
import { CheckProof } from "./CheckProof";
import { Records } from "./Records";

const PAGES = [
  { href: "/ledger", label: "Records" },
  { href: "/ledger/blocks", label: "Blocks" },
  { href: "/ledger/check", label: "Check a proof" },
];

export default function Ledger({ tab }: { tab: string | undefined }) {
  const { height } = useMesh();
  return (
    <Page title="Ledger" lead={`The signed history that all sites share, at height ${count(height)}.`}>
      <Subpages current={tab ? `/ledger/${tab}` : "/ledger"} pages={PAGES} />
      {tab === "blocks" ? <Blocks /> : tab === "check" ? <CheckProof /> : <Records />}
    </Page>
  );
}
