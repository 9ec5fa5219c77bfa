// The schema pages, with a broker's own registry and without a registry.

import assert from "node:assert/strict";
import { after } from "node:test";
import { browserTest, click, closeAll, fill, inspect, see } from "./support/browser";
import { api, freePort, startDev } from "./support/processes";

const MARKUP = "<img src=x onerror=alert(1)>";
const ID = { name: "id", type: "long", doc: MARKUP };
const TOTAL = { name: "total", type: "shop.Money" };
const NOTE = { name: "note", type: ["null", "string"], default: null };

const record = (name: string, ...fields: object[]): string =>
  JSON.stringify({ type: "record", name, namespace: "shop", fields });

after(closeAll);

browserTest("a topic leads to its subject, with versions, a diff and a compatibility check", async (page) => {
  const node = await startDev([], [`ottla.schema.registry.listener=127.0.0.1:${await freePort()}`]);
  await node.run("topic create orders");
  await node.run("schema register money -", record("Money", { name: "cents", type: "long" }));
  for (const schema of [record("Order", ID, TOTAL), record("Order", ID, TOTAL, NOTE)])
    await node.run("schema register orders-value - --reference shop.Money=money:1", schema);

  await page.goto(`${node.console}schemas`);
  await see(page.getByRole("row", { name: /orders-value/ }), "BACKWARD");
  await inspect(page, "schemas");

  await page.goto(`${node.console}topic?name=orders&tab=schemas`);
  await click(page, "orders-value");
  await see(page.locator("pre"), MARKUP);
  await see(page.getByRole("table", { name: "References" }), "shop.Money");
  await inspect(page, "subject");

  await click(page, "Versions");
  await inspect(page, "subject-versions");
  await click(page, "Changes");
  await see(page.locator(".diff .added"), '"name": "note"');
  await inspect(page, "subject-diff");

  await click(page, "Check compatibility");
  await fill(page, { Schema: record("Order", ID, TOTAL, { name: "country", type: "string" }) });
  await click(page, "Check");
  await see(page, "Incompatible at level BACKWARD");
  await see(page.getByRole("listitem"), "country");
  await inspect(page, "subject-check");

  await fill(page, { Schema: record("Order", ID, TOTAL) });
  assert.equal(await page.getByText("Incompatible").count(), 0);
  await click(page, "Check");
  await see(page, /^Compatible at level/);
  assert.equal(JSON.parse(await node.run("schema versions orders-value --json")).length, 2);

  const command = await api(node.console, "command", { words: ["schema", "compare", node.console] });
  assert.match(await command.text(), /only available on the command line/);
});

browserTest("without a registry, the page says how to get one", async (page) => {
  const node = await startDev([], ["ottla.schema.registry.listener=none"]);

  await page.goto(`${node.console}schemas`);
  await see(page, "ottla.schema.registry.listener");
  await inspect(page, "schemas-missing");
});
