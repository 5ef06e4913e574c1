// The check of a proof file by the site.

import { useMutation } from "@tanstack/react-query";
import { send } from "../../api/client";
import { ApiError } from "../../api/error";
import type { Schemas } from "../../api/types";
import { Actor } from "../../components/Actor";
import { Loading, Notice, Problem } from "../../components/feedback";
import { FileDrop } from "../../components/FileDrop";
import { Card, Facts } from "../../components/layout";
import { ContainerLink, Id, SiteLink, Status } from "../../components/values";
import { bytes, count, MIB, time } from "../../format";

/** Far more than any proof; the site has its own limit. */
const SIZE_MAX = 64 * MIB;

async function check(file: File) {
  if (file.size > SIZE_MAX)
    throw new ApiError(`A file of ${bytes(file.size)} is not a proof`, "Download one under Records.");
  const headers = { "content-type": "application/octet-stream" };
  const response = await send(new Request("/v1/proofs/check", { method: "POST", headers, body: file }));
  return (await response.json()) as Schemas["ProofCheck"];
}

export function CheckProof() {
  const { mutate, reset, variables: file, data, error, isPending } = useMutation({ mutationFn: check });
  const proved = data?.proved;
  return (
    <>
      <Card>
        <div className="form">
          <p>
            A proof shows that the validators committed one record. This site checks its signatures. To check it without
            trusting any site, run <code>godwit verify</code> on your own machine.
          </p>
          <FileDrop
            label="Proof file"
            hint="Each record has one to download."
            file={file}
            onChange={(chosen) => (chosen ? mutate(chosen) : reset())}
          />
        </div>
      </Card>
      {isPending && <Loading />}
      <Problem error={error} />
      {data?.valid === false && (
        <Notice
          tone="error"
          title={`The proof is not valid: ${data.problem ?? ""}`}
          remedy="Do not rely on it. Ask its sender for a new one."
        />
      )}
      {proved && (
        <Card
          title="What it proves"
          actions={
            data.valid ? <Status tone="good">The proof is valid</Status> : <Status tone="bad">Of another mesh</Status>
          }
        >
          <div className="form" role="status">
            <p>{proved.summary}</p>
            <Facts
              facts={{
                Kind: proved.kind,
                Container: proved.container && <ContainerLink id={proved.container} name={proved.container_name} />,
                "Signed by": <SiteLink id={proved.author} name={proved.author_name} />,
                "Caused by": proved.actor && <Actor actor={proved.actor} />,
                Block: count(proved.height),
                Time: time(proved.time_ms),
                Validators: `${proved.signers} of ${proved.validators} signed`,
                Record: <Id id={proved.record} />,
                Mesh: <Id id={proved.mesh} />,
              }}
            />
          </div>
        </Card>
      )}
    </>
  );
}
