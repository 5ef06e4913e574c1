// A container's published ports, and the sites at which they answer.

import { TextInput, type TextInputProps } from "@mantine/core";
import { ExternalLink } from "lucide-react";
import { Fragment } from "react";
import { api } from "../api/client";
import type { Schemas } from "../api/types";
import { NONE } from "../format";
import { portKey, portUrl } from "../logic/ports";

export function PortInputs({ ports, entrySites }: { ports: TextInputProps; entrySites: TextInputProps }) {
  return (
    <div className="fields">
      <TextInput
        label="Published ports"
        description="The mesh reaches the container without any."
        placeholder="8080:80, 53:53/udp"
        {...ports}
      />
      <TextInput
        label="Publish at"
        description="Names of your sites, or all."
        placeholder="Its first site, and where it runs"
        autoCapitalize="none"
        {...entrySites}
      />
    </div>
  );
}

export function Ports({ view }: { view: Schemas["ContainerView"] }) {
  const { ports = [] } = view;
  if (ports.length === 0) return NONE;
  return ports.map((port) => (
    <div key={portKey(port)}>
      <code className="nowrap">
        {port.host} → {port.container}/{port.protocol}
      </code>{" "}
      at {port.answers_at.length === 0 && "no site"}
      {port.answers_at.map((site, index) => (
        <Fragment key={site}>
          {index > 0 && ", "}
          <PortAt port={port} site={site} />
        </Fragment>
      ))}
      {port.addresses?.length ? `, only on ${port.addresses.join(", ")}` : null}
      {port.home && port.home !== view.owner_name && (
        <>
          ; its home is <bdi>{port.home}</bdi>
        </>
      )}
      {port.refused?.map(({ site, reason }) => (
        <div key={site} className="warn">
          Not at <bdi>{site}</bdi>: {reason}
        </div>
      ))}
    </div>
  ));
}

/** A site's name, as a link to the port there if a browser can open that. */
function PortAt({ port, site }: { port: Schemas["PortView"]; site: string }) {
  const sites = api.useQuery("get", "/v1/sites", {}, { staleTime: 60_000 }).data;
  const url = portUrl(port, sites?.find(({ name }) => name === site)?.capacity?.address);
  if (!url) return <bdi>{site}</bdi>;
  return (
    <a className="outside nowrap" href={url.href} title={url.href} target="_blank" rel="noreferrer">
      {site}:{port.host}
      <ExternalLink size={12} aria-hidden />
    </a>
  );
}
