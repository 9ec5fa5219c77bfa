// `ottla console` against the Apache Kafka broker at `KAFKA_BOOTSTRAP`.

import assert from "node:assert/strict";
import { after, before } from "node:test";
import { browserTest, click, closeAll, inspect, see } from "./support/browser";
import { alterAndDeleteTopic, browseLikeAConsumer, createProduceAndFind, resetOffsets } from "./support/main_views";
import { commandsFor, startConsole } from "./support/processes";

const bootstrap = process.env.KAFKA_BOOTSTRAP;
assert.ok(bootstrap, "KAFKA_BOOTSTRAP is not set");
const run = commandsFor(["-b", bootstrap]);
let url: string;

before(async () => {
  ({ url } = await startConsole(["-b", bootstrap]));
});
after(closeAll);

browserTest("a record is produced, found and read", (page) => createProduceAndFind(page, url));
browserTest("records are browsed, filtered and exported as a consumer reads them", (page) =>
  browseLikeAConsumer(page, url, run),
);
browserTest("offsets are reset after a preview", (page) => resetOffsets(page, url, run));
browserTest("a topic is altered, trimmed and deleted", (page) => alterAndDeleteTopic(page, url, run));

browserTest("the other views work, and those that need Ottla are hidden", async (page) => {
  await page.goto(url);
  for (const text of ["healthy", "Records since this page was opened", /free of/, "leader"]) await see(page, text);
  await inspect(page, "kafka");
  assert.equal(await page.getByRole("link", { name: "Clients" }).count(), 0);
  for (const [view, text] of [
    ["Transactions", "No open transactions"],
    ["Reassignments", "No partition is being reassigned"],
    ["ACLs", "The brokers have no authorizer"],
    ["Users", "No SCRAM users"],
    ["Quotas", "No quotas"],
    ["Groups", "billing"],
    ["billing", "Lag in records"],
  ] as const) {
    await click(page, view);
    await see(page, text);
    assert.equal(await page.getByRole("alert").count(), 0, view);
  }
  assert.equal(await page.getByRole("link", { name: "Rebalances" }).count(), 0);
});
