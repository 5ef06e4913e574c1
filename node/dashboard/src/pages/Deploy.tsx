// The form that deploys a container, from an image by name or from an uploaded archive.

import { Button, Checkbox, NativeSelect, Progress, SegmentedControl, Textarea, TextInput } from "@mantine/core";
import { useEffect, useRef, useState } from "react";
import { useLocation, useSearchParams } from "wouter";
import { api, ApiError, bodyOf, http } from "../api/client";
import { sortedSites, useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import { readEvents, uploadImage } from "../api/streams";
import type { Schemas } from "../api/types";
import { Form, type Fields } from "../components/actions";
import { ConstraintInputs, constraintsOf } from "../components/constraints";
import { Empty } from "../components/feedback";
import { FileDrop } from "../components/FileDrop";
import { Card, Page } from "../components/layout";
import { ProtectionInputs, protectionOf } from "../components/protection";
import { DeploymentResources, resourcesOf, TenantInput } from "../components/resources";
import { toast, toastError } from "../components/Toasts";
import { bytes, capitalize, linesOf } from "../format";

const SOURCES = [
  { value: "name", label: "By name" },
  { value: "archive", label: "Upload an archive" },
];

const MODES = [{ value: "", label: "Default" }, "hybrid", "pre-copy", "post-copy", "stop-and-copy"];

interface Step {
  task: string;
  done: number;
  /** 0 while unknown. */
  total: number;
  cancel?: () => void;
}

export default function Deploy() {
  return (
    <Page title="Deploy a container" parent={{ label: "Containers", href: "/containers" }}>
      {useHasRole("deployer") ? (
        <DeployForm />
      ) : (
        <Empty title="A viewer cannot deploy">Ask an admin of this site for the role deployer.</Empty>
      )}
    </Page>
  );
}

function port(text: string): Schemas["Port"] {
  const [, host, container, protocol] = /^(\d{1,5}):(\d{1,5})(?:\/(tcp|udp))?$/.exec(text) ?? [];
  const numbers = { host: Number(host), container: Number(container) };
  if (!Object.values(numbers).every((number) => number >= 1 && number <= 65_535)) {
    throw new ApiError(
      `\`${text}\` is not a published port`,
      "Write HOST:CONTAINER, such as `8080:80` or `53:53/udp`.",
    );
  }
  return { ...numbers, protocol: protocol === "udp" ? "udp" : "tcp" };
}

/** The request without its image. Fields that the site may fill in are left out when they are empty. */
function requestOf(fields: Fields): Omit<Schemas["Deploy"], "image"> {
  const optional = (name: string) => fields.optional(name) ?? undefined;
  return {
    ...resourcesOf(fields),
    ...protectionOf(fields),
    constraints: constraintsOf(fields),
    shared_network: fields.text("shared_network") !== "",
    name: optional("name"),
    site: optional("site"),
    tenant: optional("tenant"),
    profile: optional("profile"),
    mode: optional("mode"),
    max_delay_ms: fields.number("delay") ?? 0,
    max_downtime_ms: fields.number("downtime") ?? 0,
    ports: (fields.text("ports").match(/[^\s,]+/g) ?? []).map(port),
    volumes: linesOf(fields.raw("volumes")).map((path) => path.trim()),
    env: linesOf(fields.raw("env")),
    command: linesOf(fields.raw("command")),
  };
}

/** Uploads the archive if there is one, and deploys. It goes on when the user leaves the page. */
function useDeployment() {
  const [, navigate] = useLocation();
  const [step, setStep] = useState<Step>();
  // A deployment that fails is tried again without a second upload.
  const uploaded = useRef<{ file: File; name: string; image: string }>(null);
  const isShown = useRef(false);
  useEffect(() => {
    isShown.current = true;
    return () => {
      isShown.current = false;
    };
  }, []);

  const upload = async (file: File, name: string) => {
    if (uploaded.current?.file === file && uploaded.current.name === name) return uploaded.current.image;
    const { upload_limit_bytes: limit } = await bodyOf(http.GET("/v1/images"));
    if (file.size > limit) {
      const remedy = "Deploy the image by name from a registry, or ask an admin to raise the setting `upload_limit`.";
      throw new ApiError(`The archive has ${bytes(file.size)}, and this site accepts ${bytes(limit)}`, remedy);
    }
    const stop = new AbortController();
    const report = (done: number) =>
      setStep(
        done < file.size
          ? { task: "Upload the archive", done, total: file.size, cancel: () => stop.abort() }
          : { task: "Load the image", done: 0, total: 0 },
      );
    report(0);
    const { names, image: id } = await uploadImage(file, name, stop.signal, report);
    uploaded.current = { file, name, image: names[0] ?? id };
    return uploaded.current.image;
  };

  const run = async (request: Schemas["Deploy"]) => {
    setStep({ task: "Start the container", done: 0, total: 0 });
    const stop = new AbortController();
    const onEvent = (_: string, data: unknown) => {
      const notice = data as Schemas["Notice"];
      if ("subject" in notice && notice.subject === request.image) setStep(notice);
    };
    // The deployment reports its own errors, and does not need this stream.
    readEvents("/v1/events", stop.signal, onEvent).catch(() => undefined);
    return bodyOf(http.POST("/v1/containers", { body: request })).finally(() => stop.abort());
  };

  const deploy = async (fields: Fields, file: File | undefined) => {
    try {
      setStep(undefined);
      const request = requestOf(fields);
      const image = file ? await upload(file, fields.text("tag")) : fields.text("image");
      const { container, name, owner_name } = await run({ ...request, image });
      toast(`Deployed ${name} at ${owner_name}`);
      if (isShown.current) navigate(`/containers/${container}`);
    } catch (error) {
      if (!isShown.current) toastError(error);
      throw error;
    }
  };
  return { step, deploy };
}

function DeployForm() {
  const { step, deploy } = useDeployment();
  const [source, setSource] = useState("name");
  const [file, setFile] = useState<File>();
  const onSource = (next: string) => {
    setSource(next);
    setFile(undefined);
  };
  return (
    <div className="narrow">
      <Form submit="Deploy" action={(fields) => deploy(fields, file)} progress={step && <StepProgress step={step} />}>
        <Card
          title="Image"
          actions={<SegmentedControl size="xs" aria-label="Source" data={SOURCES} value={source} onChange={onSource} />}
        >
          {source === "name" ? (
            <ImageName />
          ) : (
            <div className="form">
              <FileDrop
                label="Image archive"
                hint="From docker save, or an OCI layout in a tar file."
                file={file}
                onChange={setFile}
              />
              <TextInput name="tag" label="Image name" placeholder="The name in the archive" maxLength={255} />
            </div>
          )}
        </Card>
        <Card title="Container">
          <ContainerInputs />
        </Card>
        <details className="card">
          <summary>Ports, volumes, environment, arguments and migration</summary>
          <div className="form card-body">
            <TextInput
              name="ports"
              label="Published ports"
              description="The mesh reaches the container's own address without any."
              placeholder="8080:80, 53:53/udp"
            />
            <Textarea
              name="volumes"
              label="Volumes"
              description="Directories in the container, one on each line. They move with it."
              placeholder="/var/lib/redis"
              resize="vertical"
            />
            <Textarea
              name="env"
              label="Environment"
              description="One variable on each line."
              placeholder="KEY=VALUE"
              resize="vertical"
              spellCheck={false}
            />
            <Textarea
              name="command"
              label="Arguments"
              description="One on each line, without quotes. They replace the image's CMD."
              resize="vertical"
              spellCheck={false}
            />
            <div className="fields">
              <NativeSelect name="mode" label="Migration mode" data={MODES} />
              <TextInput name="downtime" label="Downtime limit (ms)" type="number" min={0} placeholder="No limit" />
            </div>
          </div>
        </details>
        <details className="card">
          <summary>Constraints and network</summary>
          <div className="form card-body">
            <ConstraintInputs />
            <Checkbox name="shared_network" label="Also join the network that all operators share" />
          </div>
        </details>
      </Form>
    </div>
  );
}

function ImageName() {
  const names = api.useQuery("get", "/v1/images").data?.images.flatMap((image) => image.names) ?? [];
  return (
    <>
      <TextInput
        name="image"
        label="Image"
        description="One that this site has, or can pull from a registry."
        placeholder="redis:7"
        list="images"
        autoComplete="off"
        autoCapitalize="none"
        maxLength={255}
        required
      />
      <datalist id="images">
        {names.map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  );
}

function ContainerInputs() {
  const mesh = useMesh();
  const [address] = useSearchParams();
  const profiles = api.useQuery("get", "/v1/profiles").data ?? [];
  const [chosen, choose] = useState(address.get("profile") ?? "");
  const profile = profiles.find(({ id }) => id === chosen);
  const sites = sortedSites(mesh.sites)
    .filter((site) => site.site !== mesh.site && site.role !== "observer")
    .map((site) => ({
      value: site.site,
      label: site.state === "green" ? site.name : `${site.name} (${site.state})`,
      disabled: site.state === "away",
    }));
  const here = { value: "", label: `${mesh.sites.get(mesh.site)?.name ?? ""} (this site)` };
  const asked = sites.find(({ value }) => value === address.get("site"));
  return (
    <div className="form">
      <div className="fields">
        <TextInput name="name" label="Name" placeholder="Derived from the image" autoCapitalize="none" maxLength={63} />
        <NativeSelect name="site" label="Site" data={[here, ...sites]} defaultValue={asked?.value} />
        {profiles.length > 0 && (
          <NativeSelect
            label="Profile"
            data={[
              { value: "", label: "None" },
              ...profiles.map(({ id, name, tenant }) => ({ value: id, label: tenant ? `${tenant}/${name}` : name })),
            ]}
            value={chosen}
            onChange={(event) => choose(event.currentTarget.value)}
          />
        )}
        <TenantInput key={profile?.id} initial={profile?.tenant} />
      </div>
      <input type="hidden" name="profile" value={profile?.name ?? ""} />
      <DeploymentResources profile={profile} />
      <ProtectionInputs />
    </div>
  );
}

function StepProgress({ step: { task, done, total, cancel } }: { step: Step }) {
  return (
    <div className="progress">
      <div className="actions">
        <span role="status">{capitalize(task)}…</span>
        <span className="muted">{total > 0 && `${bytes(done)} of ${bytes(total)}`}</span>
        {cancel && (
          <Button size="compact-sm" variant="default" onClick={cancel}>
            Cancel upload
          </Button>
        )}
      </div>
      <Progress aria-label={task} value={total > 0 ? (100 * done) / total : 100} animated={total === 0} />
    </div>
  );
}
