// The form that deploys a container, from an image by name or from an uploaded archive.

import { Checkbox, NativeSelect, SegmentedControl, Textarea, TextInput } from "@mantine/core";
import { useRef, useState } from "react";
import { useLocation, useSearchParams } from "wouter";
import { api, bodyOf, http } from "../api/client";
import { sortedSites, useMesh } from "../api/live";
import { useHasRole } from "../api/session";
import { readEvents, uploadImage, type Step } from "../api/streams";
import type { Schemas } from "../api/types";
import { followVolumes } from "../api/volumes";
import { Form, useIsShown, type Fields } from "../components/actions";
import { ScheduleInputs } from "../components/backups";
import { ConstraintInputs, constraintsOf } from "../components/constraints";
import { Empty } from "../components/feedback";
import { ArchiveInputs } from "../components/FileDrop";
import { Card, Page } from "../components/layout";
import { PortInputs } from "../components/ports";
import { ProtectionInputs, protectionOf } from "../components/protection";
import { DeploymentResources, gpuShareOf, resourcesOf, TenantInput } from "../components/resources";
import { StepProgress } from "../components/StepProgress";
import { BaselineInput, HealthInputs, RestartInput, SleepInput } from "../components/supervision";
import { toast } from "../components/Toasts";
import { linesOf, wordsOf } from "../format";
import { scheduleOf } from "../logic/backups";
import { baselineOf } from "../logic/baseline";
import { healthOf } from "../logic/health";
import { parsePorts } from "../logic/ports";
import { isOwnHost } from "../logic/rights";
import { sleepAfterMs } from "../logic/sleep";
import { parseVolumes } from "../logic/volumes";

const SOURCES = [
  { value: "name", label: "By name" },
  { value: "archive", label: "Upload an archive" },
];

const MODES = [{ value: "", label: "Default" }, "pre-copy", "hybrid", "post-copy", "stop-and-copy"];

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

/** The request without its image. Fields that the site may fill in are left out when they are empty. */
function requestOf(fields: Fields): Omit<Schemas["Deploy"], "image"> {
  const optional = (name: string) => fields.optional(name) ?? undefined;
  const { named, unnamed } = parseVolumes(fields.raw("volumes"));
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
    ports: parsePorts(fields.text("ports")),
    volumes: unnamed,
    options: {
      named_volumes: named,
      restart: fields.text("restart"),
      health: healthOf((input) => fields.text(input)),
      host: {
        device_share: gpuShareOf(fields),
        backup: scheduleOf((input) => fields.text(input)),
        baseline: baselineOf(fields.text("baseline")),
        sleep_after_ms: sleepAfterMs(fields.text("sleepAfter")) || undefined,
      },
      network: { entry_sites: wordsOf(fields.text("entry_sites")), lan_address: optional("lan_address") },
    },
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
  const isShown = useIsShown();

  const upload = async (file: File, name: string) => {
    if (uploaded.current?.file === file && uploaded.current.name === name) return uploaded.current.image;
    uploaded.current = { file, name, image: await uploadImage(file, name, setStep) };
    return uploaded.current.image;
  };

  const run = async (request: Schemas["Deploy"]) => {
    setStep({ task: "Start the container" });
    const stop = new AbortController();
    const onEvent = (_: string, data: unknown) => {
      const notice = data as Schemas["Notice"];
      if ("subject" in notice && notice.subject === request.image) setStep(notice);
    };
    // The deployment reports its own errors, and does not need this stream.
    readEvents("/v1/events", stop.signal, onEvent).catch(() => undefined);
    return bodyOf(http.POST("/v1/containers", { body: request })).finally(() => stop.abort());
  };

  const deploy = async (fields: Fields) => {
    setStep(undefined);
    const request = requestOf(fields);
    const site = await followVolumes(request.options?.named_volumes ?? {}, request.tenant, request.site);
    const file = fields.file("file");
    const image = file ? await upload(file, fields.text("tag")) : fields.text("image");
    const { container, name, owner_name } = await run({ ...request, site, image });
    toast(`Deployed ${name} at ${owner_name}`);
    if (isShown.current) navigate(`/containers/${container}`);
  };
  return { step, deploy };
}

function DeployForm() {
  const { step, deploy } = useDeployment();
  const [source, setSource] = useState("name");
  return (
    <div className="narrow">
      <Form submit="Deploy" action={deploy} progress={step && <StepProgress step={step} />}>
        <Card
          title="Image"
          actions={
            <SegmentedControl size="xs" aria-label="Source" data={SOURCES} value={source} onChange={setSource} />
          }
        >
          {source === "name" ? <ImageName /> : <ArchiveInputs />}
        </Card>
        <Card title="Container">
          <ContainerInputs />
        </Card>
        <details className="card">
          <summary>Ports, volumes, environment, arguments and migration</summary>
          <div className="form card-body">
            <PortInputs ports={{ name: "ports" }} entrySites={{ name: "entry_sites" }} />
            <TextInput
              name="lan_address"
              label="LAN address"
              description="It moves with the container, and all ports answer there. The setting lan_addresses must allow it."
              placeholder="192.168.1.50"
            />
            <Textarea
              name="volumes"
              label="Volumes"
              description="NAME:PATH or PATH, one on each line. A named one outlives the container; the next starts where it is kept."
              placeholder="data:/var/lib/redis"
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
    .filter((site) => site.site !== mesh.site && isOwnHost(site))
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
      <RestartInput />
      <SleepInput />
      <BaselineInput />
      <HealthInputs />
      <ProtectionInputs />
      <ScheduleInputs />
    </div>
  );
}
