// `ottla console` against a cluster of three combined nodes, of which only node 1 runs Kafka.

import assert from "node:assert/strict";
import { after } from "node:test";
import { browserTest, closeAll, inspect, see } from "./support/browser";
import { startConsole } from "./support/processes";

const bootstrap = process.env.OTTLA_BOOTSTRAP;
assert.ok(bootstrap, "OTTLA_BOOTSTRAP is not set");
after(closeAll);

browserTest("the overview says which nodes run Kafka, and what an acknowledgement means", async (page) => {
  await page.goto((await startConsole(["-b", bootstrap])).url);
  for (const text of ["Kafka and Ottla", /only Ottla's replicas fsync/, "Runs"]) await see(page, text);
  await page.getByRole("row", { name: /Broker 1 live Kafka/ }).waitFor();
  await page.getByRole("row", { name: /Broker 2 live Ottla/ }).waitFor();
  await page.getByRole("row", { name: /^1 standby/ }).waitFor();
  await inspect(page, "mixed");
});
