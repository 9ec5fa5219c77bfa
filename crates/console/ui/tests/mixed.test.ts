// `ottla console` against a cluster in which broker 1 runs Kafka, and broker 2, at `OTTLA_BOOTSTRAP`, runs Ottla.

import assert from "node:assert/strict";
import { after } from "node:test";
import { browserTest, closeAll, inspect, see } from "./support/browser";
import { startConsole } from "./support/processes";

const bootstrap = process.env.OTTLA_BOOTSTRAP;
assert.ok(bootstrap, "OTTLA_BOOTSTRAP is not set");
after(closeAll);

browserTest("the overview says which brokers run Kafka, and what an acknowledgement means", async (page) => {
  await page.goto((await startConsole(["-b", bootstrap])).url);
  for (const text of ["Kafka and Ottla", /only Ottla's replicas fsync/, "Runs"]) await see(page, text);
  await page.getByRole("row", { name: /Broker 1 live Kafka/ }).waitFor();
  await page.getByRole("row", { name: /Broker 2 live Ottla/ }).waitFor();
  await inspect(page, "mixed");
});
