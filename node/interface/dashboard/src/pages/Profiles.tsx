// Named profiles, and the delay models of those that describe a service.

import { Button, TextInput } from "@mantine/core";
import { SlidersHorizontal } from "lucide-react";
import { useCallback, useMemo } from "react";
import { Link } from "wouter";
import { api, FOLLOW_LEDGER, http } from "../api/client";
import { useHasRole } from "../api/session";
import type { Schemas } from "../api/types";
import { DialogButton, IN_ROW, type Fields } from "../components/actions";
import { Chart, type ChartOptions } from "../components/Chart";
import { DataTable } from "../components/DataTable";
import { DeviceShare } from "../components/devices";
import { Empty, Loaded } from "../components/feedback";
import { Card, Facts, Page } from "../components/layout";
import { gpuShareOf, ResourceInputs, resourcesOf, TenantInput } from "../components/resources";
import { bytes, cores, duration, NONE } from "../format";
import { WHOLE_STEPS } from "../logic/axes";

type Profile = Schemas["ProfileView"];
type Workload = Schemas["WorkloadView"];

/** The points at which a delay model is drawn. */
const SAMPLES = 60;

const fullName = ({ name, tenant }: Profile) => (tenant ? `${tenant}/${name}` : name);

function add(fields: Fields) {
  const body = {
    ...resourcesOf(fields),
    gpu_share: gpuShareOf(fields),
    name: fields.text("name"),
    tenant: fields.optional("tenant"),
    deadline_ms: fields.number("delay") ?? 0,
    priority: fields.number("priority") ?? undefined,
  };
  return http.POST("/v1/profiles", { body });
}

export default function Profiles() {
  const profiles = api.useQuery("get", "/v1/profiles", {}, FOLLOW_LEDGER);
  const mayDeploy = useHasRole("deployer");
  const actions = mayDeploy && (
    <DialogButton label="Add a profile" title="Add a profile" submit="Add" button={{ variant: "filled" }} action={add}>
      <TextInput
        name="name"
        label="Name"
        description="Lower-case letters, digits, hyphens, dots and underscores."
        maxLength={48}
        required
        data-autofocus
      />
      <ResourceInputs delayLabel="Deadline" />
      <TextInput
        name="priority"
        label="Priority"
        description="0 to 9. The lowest leaves a full site first."
        type="number"
        min={0}
        max={9}
        defaultValue={5}
      />
      <TenantInput />
    </DialogButton>
  );
  return (
    <Page
      title="Profiles"
      lead="Named quotas, priorities and deadlines for containers, shared by all sites."
      actions={actions}
    >
      <Loaded query={profiles}>
        {(rows) => (
          <>
            <Card flush>
              <DataTable
                rows={rows}
                rowKey={(profile) => profile.id}
                empty={
                  <Empty icon={SlidersHorizontal} title="No profiles">
                    Add one to deploy by name with the same limits, or derive one from a service&apos;s real delay with{" "}
                    <code>godwit profile measure</code>.
                  </Empty>
                }
                columns={[
                  { title: "Name", cell: fullName },
                  { title: "CPU", cell: (profile) => cores(profile.cpu_m), numeric: true },
                  { title: "Memory", cell: (profile) => bytes(profile.memory_bytes), numeric: true },
                  {
                    title: "GPUs",
                    cell: ({ gpu, gpu_share }) =>
                      gpu_share ? (
                        <>
                          {gpu} (<DeviceShare share={gpu_share} />)
                        </>
                      ) : (
                        gpu
                      ),
                    numeric: true,
                  },
                  { title: "Kind", cell: (profile) => profile.kind },
                  { title: "Priority", cell: (profile) => profile.priority, numeric: true },
                  { title: "Deadline", cell: (profile) => duration(profile.deadline_ms), numeric: true },
                  mayDeploy && { title: "", cell: (profile) => <ProfileButtons profile={profile} /> },
                ]}
              />
            </Card>
            {rows.map(
              (profile) => profile.service && <Service key={profile.id} profile={profile} service={profile.service} />,
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function ProfileButtons({ profile }: { profile: Profile }) {
  const remove = () => http.DELETE("/v1/profiles/{profile}", { params: { path: { profile: profile.id } } });
  return (
    <span className="actions">
      <Button {...IN_ROW} component={Link} href={`/deploy?profile=${profile.id}`}>
        Deploy
      </Button>
      <DialogButton label="Remove" title={`Remove ${fullName(profile)}?`} danger button={IN_ROW} action={remove}>
        <p>
          Containers that were deployed with it keep their limits.
          {profile.service && " Its service takes no more requests, and its delay models are lost."}
        </p>
      </DialogButton>
    </span>
  );
}

function Service({ profile, service }: { profile: Profile; service: Schemas["ServiceView"] }) {
  return (
    <Card title={`Service ${fullName(profile)}`}>
      <div className="form">
        <Facts
          facts={{
            Image: service.image,
            Port: service.port,
            Containers: `${profile.containers} of at most ${service.max_containers}`,
            "Removed when idle for": duration(service.idle_ms),
            "HTTP ingress": service.publish ? "published" : "not published",
          }}
        />
        <div className="charts">
          {service.workloads.map((workload) => (
            <DelayModel key={workload.name} workload={workload} deadline={profile.deadline_ms} />
          ))}
        </div>
      </div>
    </Card>
  );
}

/** The fitted delay by CPU limit, the measurements behind it, and the deadline. */
function DelayModel({ workload, deadline }: { workload: Workload; deadline: number }) {
  const data = useMemo((): [number[], ...(number | null)[][]] => {
    const { form, a, b, min_cpu_m: least, max_cpu_m: most, points = [] } = workload;
    const measured = new Map(points.map((point) => [point.cpu_m, point.delay_ms]));
    const samples = Array.from({ length: SAMPLES + 1 }, (_, index) =>
      Math.round(least + ((most - least) * index) / SAMPLES),
    );
    const limits = [...new Set([...samples, ...measured.keys()])].sort((x, y) => x - y);
    const model = (cpuM: number) => (form === "inverse" ? (a * 1000) / cpuM + b : a * Math.exp((b * cpuM) / 1000));
    return [limits, limits.map(model), limits.map((cpuM) => measured.get(cpuM) ?? null), limits.map(() => deadline)];
  }, [workload, deadline]);
  const options = useCallback<ChartOptions>(({ line, second, axis }) => {
    const value = (_: unknown, ms: number | null) => duration(ms);
    return {
      cursor: { y: false, drag: { x: false } },
      scales: { x: { time: false }, y: { range: (_, __, most) => [0, most * 1.08] } },
      axes: [
        {
          ...axis,
          size: 26,
          space: 80,
          incrs: WHOLE_STEPS.filter((step) => step >= 10),
          values: (_, ticks) => ticks.map(cores),
        },
        { ...axis, size: 60, incrs: WHOLE_STEPS, values: (_, ticks) => ticks.map(duration) },
      ],
      series: [
        { label: "CPU", value: (_, cpuM: number | null) => (cpuM === null ? NONE : cores(cpuM)) },
        { label: "Model", stroke: line, width: 2, points: { show: false }, value },
        {
          label: "Measured",
          stroke: line,
          fill: line,
          paths: () => null,
          points: { show: true, size: 8, fill: line },
          value,
        },
        { label: "Deadline", stroke: second, dash: [5, 5], points: { show: false }, value },
      ],
    };
  }, []);
  const [a, b] = [workload.a, workload.b].map((number) => +number.toPrecision(4)) as [number, number];
  const formula =
    workload.form === "inverse" ? `${a} / cpu ${b < 0 ? "-" : "+"} ${Math.abs(b)}` : `${a} * exp(${b} * cpu)`;
  return (
    <figure>
      <figcaption>
        <strong>{workload.name}</strong>: <code>{formula}</code> ms
      </figcaption>
      <Chart label={`Delay of ${workload.name} by CPU limit`} options={options} data={data} />
    </figure>
  );
}
