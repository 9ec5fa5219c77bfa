// Calls to the console's server.

import type { CommandOutput, Failure, Rows, Status } from "./types";

export class ApiError extends Error implements Failure {
  readonly exit: string;
  readonly hint: string | null;

  constructor(failure: Failure) {
    super(failure.message);
    this.exit = failure.exit;
    this.hint = failure.hint;
  }
}

/** Emits `signed-out` when the session has ended, and `changed` after a change to the cluster. */
export const events = new EventTarget();

const NOT_SIGNED_IN = 428;

export async function call<T>(name: string, body: object = {}, signal?: AbortSignal): Promise<T> {
  const headers = { "content-type": "application/json", "x-ottla-console": "1" };
  const request = { method: "POST", headers, body: JSON.stringify(body), signal: signal ?? null };
  const response = await fetch(`api/${name}`, request).catch(() => {
    const hint = "Check that its process is running, or open the console on another broker.";
    throw new ApiError({ exit: "Connection", message: "the console's server does not respond", hint });
  });
  if (response.ok) return response.json();
  if (response.status === NOT_SIGNED_IN) events.dispatchEvent(new Event("signed-out"));
  if (response.headers.get("content-type") === "application/json") throw new ApiError(await response.json());
  throw new ApiError({
    exit: "Failed",
    message: (await response.text()).slice(0, 500) || response.statusText,
    hint: null,
  });
}

/** Runs an `ottla` command on the server. */
export function run<T>(words: string[], signal?: AbortSignal): Promise<CommandOutput<T>> {
  return call("command", { words }, signal);
}

/** Runs a command that has either a result or an error. */
export async function query<T>(words: string[], signal?: AbortSignal): Promise<T> {
  const output = await run<T>(words, signal);
  if (output.errors[0]) throw new ApiError(output.errors[0]);
  return output.result;
}

export interface BrokerRows<T> extends Rows<T & { broker: number }> {
  atMs: number;
  errors: Failure[];
}

/** The rows of a status page from all Ottla brokers. */
export async function statusRows<T>(page: string, signal?: AbortSignal): Promise<BrokerRows<T>> {
  const { atMs, brokers, errors } = await call<Status<Rows<T>>>("status", { page }, signal);
  const rows = brokers.flatMap(({ broker, page }) => page?.rows.map((row) => ({ ...row, broker })) ?? []);
  return { atMs, rows, errors, total: brokers.reduce((sum, it) => sum + (it.page?.total ?? 0), 0) };
}

export function toFailure(error: unknown): Failure {
  return error instanceof ApiError ? error : { exit: "Failed", message: String(error), hint: null };
}
