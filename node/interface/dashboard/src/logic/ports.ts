// Published ports as users write them.

import { ApiError } from "../api/error";
import type { Schemas } from "../api/types";
import { wordsOf } from "../format";

type Port = Schemas["Port"];

function parsePort(text: string): Port {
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

export const parsePorts = (text: string) => wordsOf(text).map(parsePort);

export const portText = ({ host, container, protocol }: Port) =>
  `${host}:${container}${protocol === "udp" ? "/udp" : ""}`;

/** The name by which the API removes a port. */
export const portKey = ({ host, protocol = "tcp" }: Port) => `${host}/${protocol}`;

/** The ports in a container that are known to speak no HTTP: SSH, mail, DNS, LDAP, message brokers and databases. */
const NOT_HTTP = [
  22, 25, 53, 143, 389, 465, 587, 636, 993, 1433, 1883, 3306, 5432, 5672, 6379, 8883, 9092, 11211, 27017,
];

const HTTPS = [443, 8443, 9443];

/** The address for a browser of a port at a site. The site reports its own address, so only an IP address is accepted. */
export function portUrl(port: Schemas["PortView"], siteAddress?: string | null): URL | undefined {
  if (port.protocol !== "tcp" || NOT_HTTP.includes(port.container)) return undefined;
  const candidates = port.addresses?.length ? port.addresses : [siteAddress ?? ""];
  // A loopback address would lead to the browser's own machine.
  const address = candidates.find((one) => /^([\d.]+|[\da-f]*:[\da-f:]+)$/.test(one) && !/^(127\.|::1$)/.test(one));
  if (!address) return undefined;
  const scheme = HTTPS.includes(port.container) || HTTPS.includes(port.host) ? "https" : "http";
  const url = `${scheme}://${address.includes(":") ? `[${address}]` : address}:${port.host}/`;
  return URL.canParse(url) ? new URL(url) : undefined;
}
