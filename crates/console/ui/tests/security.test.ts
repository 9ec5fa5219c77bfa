// Signing in, permissions, and the modes that limit the console.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { after, before, test } from "node:test";
import type { Page } from "playwright-core";
import { browserTest, click, closeAll, fill, inspect, see, submit } from "./support/browser";
import {
  api,
  commandsFor,
  directory,
  freePort,
  ottla,
  serve,
  startConsole,
  startDev,
  until,
} from "./support/processes";

const TOKEN = "a-token-for-the-metrics-scraper";
const secure = join(directory, "secure");
const port = await freePort();
const connectWith = (file: string): string[] => ["-b", `localhost:${port}`, "-F", join(secure, file)];
const admin = commandsFor(connectWith("user-admin/client.properties"));
let url: string;
let log = "";

const read = (file: string): string => readFileSync(join(secure, file), "utf8");
const passwordOf = (user: string): string =>
  /password="([^"]+)"/.exec(read(`user-${user}/client.properties`))?.[1] ?? "";

async function signIn(page: Page, user: string, password = passwordOf(user)): Promise<void> {
  await fill(page, { User: user, Password: password });
  await click(page, "Sign in");
}

/** Unlike `fetch`, this can set the Host header. */
async function statusWithHost(target: string, host: string): Promise<number> {
  const [response] = await once(
    request(target, { method: "POST", headers: { host, "x-ottla-console": "1" } }).end(),
    "response",
  );
  return response.resume().statusCode;
}

before(async () => {
  const instructions = await ottla(["security", "init", secure, "--nodes", "1", "--user", "alice"]);
  const config = read("node-1/server.properties").replaceAll("://:", "://127.0.0.1:").replaceAll(":9092", `:${port}`);
  const file = join(secure, "node-1/server.properties");
  writeFileSync(file, config.replaceAll(":9093", `:${await freePort()}`));
  const clusterId = `--cluster-id=${/--cluster-id[ =](\S+)/.exec(instructions)?.[1]}`;
  await ottla([
    "storage",
    "format",
    clusterId,
    "--config",
    file,
    "--add-scram",
    `@${join(secure, "node-1/first-users")}`,
  ]);
  writeFileSync(join(secure, "token"), TOKEN);
  const overrides = [
    "ottla.http.listener=127.0.0.1:0",
    "ottla.console.mode=read-write",
    "ottla.console.allowed.hosts=kafka.example",
    `ottla.http.token.file=${join(secure, "token")}`,
  ];
  const words = ["server", file, ...overrides.flatMap((it) => ["--override", it])];
  const [node, address] = await serve(words, /web console at (\S+)/);
  node.stderr.on("data", (chunk) => (log += chunk));
  url = address;
  await admin("topic create public private");
  await admin("produce public", "for everyone\n");
  await admin("produce private", "classified\n");
  await admin("acl grant alice read --topic public");
});
after(closeAll);

test("without a session, only signing in works", async () => {
  for (const name of ["topics", "records", "command", "status", "produce", "job"]) {
    assert.equal((await api(url, name)).status, 428, name);
    assert.equal((await api(url, name, {}, { cookie: `ottla-console-${new URL(url).port}=guess` })).status, 428, name);
  }
});

test("the routes beside the console still need the listener's token", async () => {
  for (const path of ["/metrics", "/groups/history", "/clients", "/console/../metrics"]) {
    assert.equal((await fetch(new URL(path, url))).status, 401, path);
  }

  const headers = { authorization: `Bearer ${TOKEN}` };
  assert.equal((await fetch(new URL("/metrics", url), { headers })).status, 200);
});

browserTest("a user can do only what their ACLs allow", async (page) => {
  await page.goto(`${url}topic?name=public`);
  await signIn(page, "alice", "wrong");
  await see(page, /authentication/i);
  await inspect(page, "sign-in");
  await signIn(page, "alice");
  await see(page, "for everyone");
  await click(page, "Produce");
  await click(page.getByRole("dialog"), "Produce");
  await see(page, "You need Write on topic public");
  await until("the audit log to name the user", () => /User:alice.*Write|Write.*User:alice/i.test(log));
  await page.goto(`${url}topic?name=private`);
  await see(page, /TOPIC_AUTHORIZATION_FAILED/);
  await page.goto(`${url}clients`);
  await see(page, "you need DescribeConfigs on the cluster");
  await page.goto(url);
  await see(page, /Not fully checked: .*metadata quorum/);
  await see(page, /^healthy$/);
  await inspect(page, "restricted");
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie?.httpOnly, cookie?.sameSite, cookie?.path], [true, "Strict", "/console/api"]);
  assert.equal(
    await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, document.cookie])),
    '[{},{},""]',
  );
  const headers = { cookie: `${cookie?.name}=${cookie?.value}` };
  const formats = { key: "auto", value: "auto" };
  const cursor = JSON.stringify({ direction: "Forward", ranges: [{ p: 0, s: 0, e: 1, b: 0, w: 0 }] });
  for (const [name, body] of [
    ["record", { topic: "private", partition: 0, offset: "0", formats, raw: true }],
    [
      "records",
      { topic: "private", from: { cursor }, filter: "", committed: false, formats, limit: 1, output: "preview" },
    ],
    ["command", { words: ["topic", "delete", "public", "--yes"] }],
    ["command", { words: ["acl", "grant", "alice", "all", "--cluster"] }],
    ["status", { page: "group.history" }],
    ["group-history", { group: "any" }],
  ] as const) {
    assert.equal((await api(url, name, body, headers)).status, 403, name);
  }
  await click(page, "Sign out");
  await see(page, "Use your Kafka credentials");
  assert.equal((await api(url, "cluster", {}, headers)).status, 428);
  assert.ok(!log.includes(passwordOf("alice")));
});

browserTest("an administrator explains a denial, and manages ACLs and users", async (page) => {
  await page.goto(`${url}acls?tab=explain&user=alice&operation=write&type=topic&resource=public`);
  await signIn(page, "admin");
  await see(page, "Denied for User:alice");
  await see(page, "ottla acl grant alice write --topic public");
  await inspect(page, "explain");
  await click(page, "Add ACL");
  await submit(page, { User: "alice", Operation: "write", "Resource name": "pub", Match: "Names with this prefix" });
  await see(page, "Allowed for User:alice");
  await click(page, "Remove");
  assert.equal(await submit(page), "ottla acl revoke User:alice write --topic pub --prefixed");
  await see(page, "Denied for User:alice");
  await click(page, "Users");
  await click(page, "Add user");
  assert.equal(
    await submit(page, { User: "bob", Password: "pa55 wörd" }),
    "ottla user add bob --mechanism SCRAM-SHA-512 < PASSWORD_FILE",
  );
  await see(page, "bob");
  await inspect(page, "users");
  await click(page, "Sign out");
  await signIn(page, "bob", "pa55 wörd");
  await see(page, "you need Describe on the cluster");
  await admin("user delete bob --yes");
  await until("the removed user to be signed out", async () => {
    await page.reload();
    await page.locator("h1").waitFor();
    return (await page.locator("h1").innerText()) === "Sign in";
  });
});

test("remote browsers are rejected while an ACL names a host", async () => {
  const status = (host: string): Promise<number> => statusWithHost(`${url}api/session`, host);
  assert.deepEqual([await status("kafka.example"), await status("rebound.example")], [200, 403]);
  await admin("acl grant alice read --topic private --host 127.0.0.1");
  await until("the ACL to apply", async () => (await status("kafka.example")) === 403);
  assert.equal(await status("localhost"), 200);
  await admin("acl revoke alice read --topic private --host 127.0.0.1");
});

browserTest(
  "ottla console asks for an access code if it has credentials, and otherwise for the user's",
  async (page) => {
    const withCredentials = await startConsole(connectWith("user-admin/client.properties"));
    assert.equal((await api(withCredentials.url, "sign-in", { password: "" })).status, 403);
    await page.goto(`${withCredentials.url}topic?name=private`);
    await fill(page, { "Access code": withCredentials.access_code ?? "" });
    await click(page, "Sign in");
    await see(page, "classified");
    writeFileSync(
      join(secure, "anyone.properties"),
      read("user-alice/client.properties").replace(/^sasl\.jaas\.config(.*\\\n)*.*$/m, ""),
    );
    const without = await startConsole(connectWith("anyone.properties"));
    assert.equal(without.access_code, null);
    await page.goto(`${without.url}topic?name=public`);
    await signIn(page, "alice");
    await see(page, "for everyone");
  },
);

browserTest("a read-only console changes nothing, and one that is off serves nothing", async (page) => {
  const node = await startDev([], ["ottla.console.mode=read-only"]);
  await node.run("topic create kept");
  await page.goto(`${node.console}topic?name=kept`);
  await see(page, "This topic has no records");
  assert.equal(await page.getByRole("button", { name: /Produce|Delete/ }).count(), 0);
  for (const [name, body] of [
    ["command", { words: ["topic", "delete", "kept", "--yes"] }],
    ["job-start", { words: ["cluster", "balance", "--yes"] }],
    ["produce", { topic: "kept", line: '{"value":"x"}' }],
    ["resend", { target: "kept", redrive: false, selection: { record: { topic: "kept", partition: 0, offset: "0" } } }],
  ] as const) {
    assert.equal((await (await api(node.console, name, body)).json()).message, "this console is read-only", name);
  }
  assert.equal((await api(node.console, "cluster", {}, { origin: "http://127.0.0.1:1" })).status, 403);
  assert.equal(await statusWithHost(new URL("/groups/history", node.console).href, "rebound.example"), 403);
  const off = (await startDev([], ["ottla.console.mode=off"])) as unknown as { http: string; console: null };
  const statuses = await Promise.all(
    ["console/", "console/console.js", "metrics"].map(async (it) => (await fetch(`http://${off.http}/${it}`)).status),
  );
  assert.deepEqual(
    [off.console, statuses, (await api(`http://${off.http}/console/`, "session")).status],
    [null, [404, 404, 200], 404],
  );
});
