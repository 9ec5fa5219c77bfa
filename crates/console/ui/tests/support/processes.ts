// Starts `ottla` processes on loopback, and ends them when the test file does.

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";

export const TIMEOUT_MS = Number(process.env.OTTLA_TEST_TIMEOUT_MS ?? 60_000);
export const directory = mkdtempSync(join(tmpdir(), "ottla-console-"));

const running = new Set<ChildProcessWithoutNullStreams>();

process.on("exit", () => {
  for (const child of running) child.kill("SIGKILL");
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});

export function start(words: string[]): ChildProcessWithoutNullStreams {
  // A developer's profile must not select another cluster.
  const env = { ...process.env, XDG_CONFIG_HOME: directory, TMPDIR: directory };
  const child = spawn(process.env.OTTLA_BIN ?? "ottla", words, { env });
  running.add(child);
  child.on("exit", () => running.delete(child));
  // A process may end before it has read its input.
  child.stdin.on("error", () => {});
  return child;
}

export async function stop(child: ChildProcessWithoutNullStreams, signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
  if (!running.has(child)) return;
  child.kill(signal);
  await once(child, "exit");
}

export async function stopAll(): Promise<void> {
  await Promise.all([...running].map((child) => stop(child)));
}

/** Runs a command, and returns its standard output. */
export async function ottla(words: string[], input: string | Buffer = ""): Promise<string> {
  const child = start(words);
  const [out, errors] = [child.stdout.toArray(), child.stderr.toArray()];
  child.stdin.end(input);
  const [code] = await once(child, "exit");
  if (code !== 0) throw new Error(`ottla ${words.join(" ")}: exit ${code}: ${Buffer.concat(await errors)}`);
  return Buffer.concat(await out).toString();
}

/** Waits until `check` returns a true value without throwing. */
export async function until<T>(what: string, check: () => T | Promise<T>): Promise<NonNullable<T>> {
  let reason = "";
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await delay(100)) {
    try {
      const result = await check();
      if (result) return result;
    } catch (error) {
      reason = `: ${error}`;
    }
  }
  throw new Error(`timed out waiting for ${what}${reason}`);
}

/** Starts a process, and waits until its output matches. */
export async function serve(words: string[], ready: RegExp): Promise<[ChildProcessWithoutNullStreams, string]> {
  const child = start(words);
  let output = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (output += chunk));
  await until(`ottla ${words[0]}`, () => ready.test(output) || !running.has(child));
  const found = ready.exec(output);
  if (!found) throw new Error(`ottla ${words.join(" ")} exited: ${output}`);
  return [child, found[1] ?? found[0]];
}

export interface Cluster {
  process: ChildProcessWithoutNullStreams;
  bootstrap: string;
  console: string;
  faults: string;
  /** Runs a command, given as one string if no word contains a space. */
  run: (command: string | string[], input?: string | Buffer) => Promise<string>;
}

export function commandsFor(options: string[]): Cluster["run"] {
  return (command, input) => ottla([...options, ...(Array.isArray(command) ? command : command.split(" "))], input);
}

export async function startDev(options: string[], overrides: string[] = []): Promise<Cluster> {
  const all = [
    "ottla.durability=os",
    "offsets.topic.num.partitions=3",
    "transaction.state.log.num.partitions=3",
    "share.coordinator.state.topic.num.partitions=3",
    "ottla.schema.registry.listener=none",
    ...overrides,
  ];
  if (!options.includes("--nodes")) all.push("ottla.http.listener=127.0.0.1:0");
  const [child, line] = await serve(
    ["dev", "--format", "json", ...options, ...all.flatMap((it) => ["--override", it])],
    /^\{.*\}$/m,
  );
  const addresses = JSON.parse(line);
  return { ...addresses, process: child, run: commandsFor(["-b", addresses.bootstrap]) };
}

export async function startConsole(options: string[]): Promise<{ url: string; access_code: string | null }> {
  return JSON.parse((await serve(["console", "--json", "--listen", "127.0.0.1:0", ...options], /^\{[\s\S]*^\}/m))[1]);
}

export async function freePort(): Promise<number> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

/** Calls the console's API as its page does. */
export async function api(
  url: string,
  name: string,
  body: object = {},
  headers: Record<string, string> = {},
): Promise<Response> {
  return fetch(`${url}api/${name}`, {
    method: "POST",
    headers: { "x-ottla-console": "1", ...headers },
    body: JSON.stringify(body),
  });
}

/** A line of `ottla produce --input json` for the order with this number. */
export function order(id: number, timestamp?: number): string {
  const value = {
    id,
    status: ["paid", "shipped", "refunded"][id % 7 === 0 ? 2 : id % 2],
    total: ((id * 3779) % 20000) / 100,
    customer: { id: `c-${(id * 31) % 997}`, country: ["DE", "US", "JP", "BR"][id % 4] },
    items: [{ sku: `sku-${id % 50}`, quantity: 1 + (id % 3) }],
  };
  const headers = [["source", id % 3 === 0 ? "app" : "web"]];
  return `${JSON.stringify({ key: `order-${id}`, value: JSON.stringify(value), headers, timestamp_ms: timestamp })}\n`;
}

/** Produces a few hundred orders per second until the process is stopped. */
export function startLoad(bootstrap: string, topic: string): ChildProcessWithoutNullStreams {
  const child = start([
    "-b",
    bootstrap,
    "--client-id",
    "checkout",
    "--timeout",
    "120",
    "produce",
    topic,
    "--input",
    "json",
  ]);
  child.stderr.resume();
  let id = 1_000_000;
  const burst = (): string =>
    Array.from({ length: 30 + Math.round(20 * Math.sin(Date.now() / 9000)) }, () => order(id++)).join("");
  const timer = setInterval(() => child.stdin.writableNeedDrain || child.stdin.write(burst()), 100);
  child.on("exit", () => clearInterval(timer));
  return child;
}
