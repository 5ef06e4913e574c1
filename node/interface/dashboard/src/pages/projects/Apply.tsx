// Takes a Compose file, shows its plan, and applies the file that was planned.

import { Button, Checkbox, FileButton, Textarea, TextInput, type TextareaProps } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { Upload } from "lucide-react";
import { useRef, useState } from "react";
import { Link, useSearchParams } from "wouter";
import { bodyOf, http } from "../../api/client";
import { ApiError } from "../../api/error";
import { useHasRole } from "../../api/session";
import type { Schemas } from "../../api/types";
import { ActionButton, Form, IN_ROW, type Fields } from "../../components/actions";
import { describe, Empty, Loading, Notice } from "../../components/feedback";
import { Card, Page } from "../../components/layout";
import { TenantInput } from "../../components/resources";
import { toastError } from "../../components/Toasts";
import { bytes, fromNow, MIB, wordsOf } from "../../format";
import { blankVariables, checkVariables, projectHref } from "../../logic/projects";
import { PARENT, RunReport } from "./Run";

/** The site's limit on a request. */
const SIZE_MAX = MIB;

const EXAMPLE = "name: shop\nservices:\n  cache:\n    image: redis:7";

export default function Apply() {
  const [address] = useSearchParams();
  const name = address.get("name");
  return (
    <Page title={name ? `Update ${name}` : "Apply a Compose file"} parent={PARENT}>
      {useHasRole("deployer") ? (
        name ? (
          <Update key={address.toString()} project={name} tenant={address.get("tenant") ?? undefined} />
        ) : (
          <Steps />
        )
      ) : (
        <Empty title="A viewer cannot apply">Ask an admin of this site for the role deployer.</Empty>
      )}
    </Page>
  );
}

const fileOf = (fields: Fields): Schemas["ProjectFile"] => ({
  compose: fields.raw("compose"),
  env: fields.raw("env"),
  name: fields.optional("name"),
  tenant: fields.optional("tenant"),
  profiles: wordsOf(fields.text("profiles")),
  remove_orphans: fields.text("remove_orphans") !== "",
  skip_unreachable: fields.text("skip_unreachable") !== "",
});

/** Begins with the file that the site keeps. The site logs each read of it, so it is fetched once. */
function Update({ project, tenant }: { project: string; tenant?: string }) {
  const { data } = useQuery({
    queryKey: ["project file", project, tenant],
    queryFn: (): Promise<Start> =>
      bodyOf(http.GET("/v1/projects/{project}/file", { params: { path: { project }, query: { tenant } } })).then(
        (kept) => ({ kept }),
        (error: unknown) => ({ error }),
      ),
    staleTime: "static",
    gcTime: 0,
  });
  return data ? <Steps {...data} /> : <Loading />;
}

/** The kept file, or the reason why there is none. */
interface Start {
  kept?: Schemas["AppliedFile"];
  error?: unknown;
}

function Origin({ kept, error }: Start) {
  if (!kept) return Boolean(error) && <Notice tone="warning" {...describe(error)} />;
  return (
    <Notice
      tone={kept.outdated ? "warning" : "info"}
      title={`This is the file that ${kept.user} applied ${fromNow(kept.applied_ms)}`}
      remedy={kept.outdated ? "The containers may differ from it by now. The plan shows what it would change." : null}
    />
  );
}

function Steps({ kept, error }: Start) {
  const [sent, setSent] = useState<{ run: string; body: Schemas["ProjectFile"] }>();
  const start = async (kind: "plan" | "apply", body: Schemas["ProjectFile"]) => {
    checkVariables(kept?.variables ?? [], body.env ?? "");
    const { run } = await bodyOf(http.POST(`/v1/projects/${kind}`, { body }));
    setSent({ run, body });
  };
  return (
    <div className="narrow form">
      {/* The form stays mounted, so that it keeps what was typed. */}
      <div hidden={sent !== undefined}>
        <Form submit="Show the plan" action={(fields) => start("plan", fileOf(fields))}>
          <Origin kept={kept} error={error} />
          <Inputs kept={kept} />
        </Form>
      </div>
      {sent && (
        <RunReport
          id={sent.run}
          footer={(run) => (
            <div className="actions form-buttons">
              {run?.kind === "apply" && run.state === "running" && (
                <span className="muted">It goes on if you leave this page.</span>
              )}
              <Button variant="default" onClick={() => setSent(undefined)}>
                Back to the file
              </Button>
              {run?.kind === "plan" && (
                <ActionButton variant="filled" disabled={run.state !== "done"} action={() => start("apply", sent.body)}>
                  Apply
                </ActionButton>
              )}
              {run?.kind === "apply" && (
                <Button component={Link} href={projectHref(run.project, run.tenant)}>
                  Go to the project
                </Button>
              )}
            </div>
          )}
        />
      )}
    </div>
  );
}

function Inputs({ kept }: Start) {
  const variables = kept?.variables ?? [];
  const [address] = useSearchParams();
  return (
    <>
      <Source
        title="Compose file"
        name="compose"
        description="A file that names other files or directories needs godwit apply on the machine that has them."
        placeholder={EXAMPLE}
        initial={kept?.compose}
        rows={16}
        required
      />
      <Source
        title="Variables"
        name="env"
        description="The project's .env file, if it has one. The site does not keep its values for the next update."
        placeholder="KEY=VALUE"
        initial={blankVariables(variables)}
        rows={Math.min(variables.length + 2, 12)}
      />
      <Card>
        <div className="form">
          <div className="fields">
            <TextInput
              name="name"
              label="Project name"
              placeholder="The name in the file"
              defaultValue={address.get("name") ?? ""}
              maxLength={63}
              autoCapitalize="none"
            />
            <TextInput
              name="profiles"
              label="Compose profiles"
              defaultValue={kept?.profiles.join(", ")}
              placeholder="None"
              autoCapitalize="none"
            />
            <TenantInput initial={address.get("tenant")} />
          </div>
          <Checkbox name="remove_orphans" label="Remove the project's containers that the file no longer has" />
          <Checkbox name="skip_unreachable" label="Skip the services at sites that do not answer" />
        </div>
      </Card>
    </>
  );
}

/** A text that is typed, pasted, or read from a file. */
function Source({ title, initial = "", ...textarea }: TextareaProps & { title: string; initial?: string }) {
  const [text, setText] = useState(initial);
  const reset = useRef<() => void>(null);
  const read = async (file: File | null) => {
    // Otherwise the browser ignores a second choice of the same file.
    reset.current?.();
    if (!file) return;
    if (file.size > SIZE_MAX)
      throw new ApiError(`The file has ${bytes(file.size)}, and this site accepts ${bytes(SIZE_MAX)}`);
    setText(await file.text());
  };
  const upload = (
    <FileButton resetRef={reset} onChange={(file) => void read(file).catch(toastError)}>
      {(button) => (
        <Button {...IN_ROW} {...button} leftSection={<Upload size={14} />}>
          Upload
        </Button>
      )}
    </FileButton>
  );
  return (
    <Card title={title} actions={upload}>
      <Textarea
        {...textarea}
        className="source"
        aria-label={title}
        wrap="off"
        resize="vertical"
        spellCheck={false}
        value={text}
        onChange={(event) => setText(event.currentTarget.value)}
      />
    </Card>
  );
}
