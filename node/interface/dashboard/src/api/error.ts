// The error that every failed request and every refused input becomes.

import type { Schemas } from "./types";

/** A refusal or failure, with what the user can do about it. */
export class ApiError extends Error {
  /** The last lines that a failed program wrote. */
  output: string[] = [];

  constructor(
    message: string,
    readonly remedy?: string | null,
    /** The HTTP status; 0 if there was no response. */
    readonly status = 0,
  ) {
    super(message);
  }
}

export const unreachable = () =>
  new ApiError("The site does not answer", "Check your network, and that godwit runs: `systemctl status godwit`");

/** The fields of a JSON body. A proxy's error is no JSON, and has none. */
function fieldsOf(body: string): object {
  try {
    return { ...(JSON.parse(body) as object) };
  } catch {
    return {};
  }
}

/** The error that a response's status and body stand for. */
export function refusal(status: number, body: string): ApiError {
  const fault: Partial<Schemas["Fault"]> = fieldsOf(body);
  if (fault.error) return new ApiError(fault.error, fault.remedy, status);
  return new ApiError(`The site answered with status ${status}`, "Try again in a moment", status);
}

/** Whether a body is a site's health, which comes with status 503 if it lists problems. */
export const isHealthReport = (body: string) => "healthy" in fieldsOf(body);
