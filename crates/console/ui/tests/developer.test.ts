// What an application developer needs: columns, an end time, transaction marks, resending, and a stuck consumer's lag.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { GroupView } from "../src/lib/types";
import { browserTest, click, closeAll, fill, inspect, see, submit } from "./support/browser";
import { startHangingTransaction } from "./support/hanging";
import { api, type Cluster, order, serve, start, startDev, stop, until } from "./support/processes";

const BACKFILL_MS = Date.now() - 3_600_000;
let node: Cluster;

const jsonLines = (records: object[]): string => records.map((it) => `${JSON.stringify(it)}\n`).join("");

async function consumeAll(topic: string): Promise<{ key: string; value: string; headers: string[][] }[]> {
  const lines = await node.run(`consume ${topic} --from-beginning --exit-at-end --json`);
  return JSON.parse(`[${lines.trimEnd().replaceAll("\n", ",")}]`);
}

before(async () => {
  node = await startDev([], ["ottla.console.cluster.name=staging", "transaction.partition.verification.enable=false"]);

  await node.run("topic create backlog");
  await node.run("produce backlog", "a\n".repeat(10));
  await node.run("consume backlog --group slow --from-beginning --count 3");
});
after(closeAll);

browserTest("the list has chosen fields as columns, and ends at a time", async (page) => {
  const first = Date.now() - 100_000;
  await node.run("topic create orders --partitions 3");
  await node.run("produce orders --input json", Array.from({ length: 40 }, (_, id) => order(id, first + id)).join(""));

  await page.goto(`${node.console}topic?name=orders&until=${first + 7}`);
  await see(page, "8 records, newest first");
  assert.equal(await page.title(), "orders · staging · Ottla");

  await page.getByText("Columns, formats").click();
  await fill(page, { Columns: "value.status, items[0].sku, header.source, missing" });
  await click(page, "Search");
  await see(page.locator("thead"), "header.source");
  await see(page, "8 records, newest first");

  const cells = await page.locator("tbody tr").first().locator("td.key").allInnerTexts();
  assert.deepEqual(cells, ["order-7", "refunded", "sku-7", "web", ""]);
  await inspect(page, "columns");
});

browserTest("an end time also finds the records behind a later one", async (page) => {
  await node.run("topic create backfill");
  for (const batch of [[1000], [9000], [2000], [3000], [9000], [9000, 4000]]) {
    const records = batch.map((timestamp) => ({ value: "v", timestamp_ms: BACKFILL_MS + timestamp }));
    await node.run("produce backfill --input json", jsonLines(records));
  }

  for (const from of ["newest", "oldest"]) {
    await page.goto(`${node.console}topic?name=backfill&from=${from}&until=${BACKFILL_MS + 5000}&filter=v`);
    await see(page, "4 records · 7 of 7 offsets searched");
  }
});

browserTest("text that JSON escapes is found, and shown as text", async (page) => {
  await node.run("topic create names");
  await node.run("produce names", '{"name":"Zo\\u00eb"}\n{"name":"Zoe"}\n');

  await page.goto(`${node.console}topic?name=names&filter=${encodeURIComponent("zoë")}&open=0:0`);
  await see(page, "1 record · 2 of 2 offsets searched");
  await see(page.getByRole("region", { name: "Record", exact: true }), '"Zoë"');
});

browserTest("uncommitted and aborted records are marked, and not resent", async (page) => {
  await node.run("topic create payments payments-draft payments-copy");
  await node.run("produce payments", "plain\n");
  await startHangingTransaction(node.bootstrap, "payments");

  await page.goto(`${node.console}topic?name=payments&open=0:1`);
  await see(page.getByRole("table"), "uncommitted");

  await click(page, "Resend");
  await submit(page, { "To topic": "payments-draft" });
  await see(page, "Sent 1 record to payments-draft, but perhaps not all");
  await see(page, "Skipped partition 0 from offset 1");

  await node.run("txn abort payments 0 1 --yes");
  await page.reload();
  await see(page.getByRole("table"), "aborted");
  await see(page, "Producer 777777, epoch 0 · aborted transaction");
  await inspect(page, "aborted");

  await click(page, "Resend");
  await submit(page, { "To topic": "payments-copy" });
  await see(page, "Sent 1 record to payments-copy");
  assert.equal(await node.run("consume payments-copy --from-beginning --exit-at-end"), "plain\n");
});

browserTest("dead letters return to their topic, in order and without their error headers", async (page) => {
  const trace = ["trace", "t"];
  const letter = (id: number): object => ({
    value: `v${id}`,
    headers: [
      trace,
      ["kafka_dlt-original-topic", id % 2 === 0 ? "other" : "mail"],
      ["kafka_dlt-exception-message", "x"],
    ],
  });
  await node.run("topic create mail --partitions 3");
  await node.run("topic create mail-dlt");
  await node.run("produce mail-dlt --input json", jsonLines(Array.from({ length: 2400 }, (_, id) => letter(id))));

  await page.goto(`${node.console}topic?name=mail-dlt&open=0:0`);
  await click(page, "Resend");
  await see(page.getByRole("dialog"), "staging");
  await inspect(page, "redrive");
  await submit(page, { "At most": "10,000 records" });
  await see(page, "Sent 1,200 records to mail");
  await see(page, "Skipped 1,200 records");

  const redriven = (await consumeAll("mail")).map(({ key, value, headers }) => ({ key, value, headers }));
  const expected = Array.from({ length: 1200 }, (_, at) => ({ key: null, value: `v${2 * at + 1}`, headers: [trace] }));
  assert.deepEqual(redriven, expected);

  await click(page, "Resend this record");
  await submit(page, { "To topic": "mail", Mode: "Copy, with all headers" });
  assert.equal((await consumeAll("mail")).at(-1)?.headers.length, 3);
});

browserTest("Protobuf without a registry is shown by field number, or with a pasted schema", async (page) => {
  await node.run("topic create events");
  await node.run("produce events --input json", jsonLines([{ value_base64: btoa("\x0a\x05Ada L\x10\x24") }]));

  await page.goto(`${node.console}topic?name=events&values=protobuf`);
  await see(page, '{"1":"Ada L","2":36}');

  await click(page, "Schema");
  await submit(page, { "Contents of the .proto file": 'syntax = "proto3";\nmessage {' });
  await see(page, /invalid Protobuf schema: 2:9/);

  await click(page, "Schema");
  const source = 'syntax = "proto3";\r\nmessage A {}\r\nmessage User { string name = 1; int32 age = 2; A a = 3; }';
  await submit(page, { "Contents of the .proto file": source });
  await see(page, '{"name":"Ada L","age":36}');

  await page.goto(`${node.console}topic?name=events`);
  await see(page, '{"name":"Ada L","age":36}');
});

browserTest("changes that lose every record, or break consumers, are guarded", async (page) => {
  const button = page.getByRole("dialog").locator("button[type=submit]");
  await node.run("topic create guarded");
  await node.run("produce guarded --input json", jsonLines([{ value_base64: btoa("\0\0\0\0\x01\x06Ada\x48") }]));

  await page.goto(`${node.console}topic?name=guarded&tab=configs&q=retention.ms`);
  await see(page, /Retention\s*7 days/);
  await click(page, "Produce");
  await see(page, "This topic's values start with a schema id");
  await click(page, "Cancel");

  await click(page, "Edit retention.ms");
  await fill(page.getByRole("dialog"), { Value: "7" });
  await see(page, "That is 7 ms");
  assert.ok(await button.isDisabled());
  await submit(page, { Value: "3600000ms" });

  await click(page, "Delete records");
  await fill(page.getByRole("dialog"), { Delete: "All records" });
  await see(page, "No record will be left");
  assert.ok(await button.isDisabled());
  await submit(page, { "Type the topic's name to confirm": "guarded" });
});

browserTest("a consumer that is stuck on its first record has an unknown lag, not 0", async (page) => {
  await node.run("topic create poison");
  await node.run("produce poison", `${"x".repeat(900_000)}\n`);

  // Nothing reads this consumer's output, so it never commits.
  const consumer = start(["-b", node.bootstrap, "consume", "poison", "--group", "stuck", "--from-beginning"]);
  await page.goto(`${node.console}group?id=stuck`);
  await see(page, "The group has never committed in 1 assigned partition");
  await see(page, /Lag\s*unknown/);
  await inspect(page, "never-committed");

  for (const path of ["groups", "topic?name=poison&tab=consumers"]) {
    await page.goto(node.console + path);
    await see(page.getByRole("row", { name: /stuck/ }), "unknown");
  }
  await stop(consumer);
});

test("an export reads each partition once", async () => {
  const records = Array.from({ length: 24_000 }, (_, id) => ({ key: `k${id}`, value: "v".repeat(100) }));
  await node.run("topic create wide --partitions 24");
  await node.run("produce wide --input json --compression none", jsonLines(records));

  const formats = { key: "auto", value: "auto" };
  const query = { topic: "wide", filter: "", committed: false, formats, limit: 100_000, output: "ndjson" };
  const totals = { records: 0, bytes: 0 };

  let from: object | string | null = "oldest";
  while (from !== null) {
    const page: { records: string[]; fetchedBytes: number; cursor: string | null } = await (
      await api(node.console, "records", { ...query, from })
    ).json();

    totals.records += page.records.length;
    totals.bytes += page.fetchedBytes;
    from = page.cursor === null ? null : { cursor: page.cursor };
  }

  assert.equal(totals.records, records.length);
  assert.ok(totals.bytes < 2 * 120 * records.length, `${totals.bytes} bytes were fetched`);
});

browserTest("a group has lag history from before it was opened, and is told about deleted records", async (page) => {
  // A console adds its own samples once it has shown the group, so each attempt uses a new one.
  const history = await until("the coordinator's first sample", async () => {
    const words = ["console", "--json", "--listen", "127.0.0.1:0", "-b", node.bootstrap];
    const [child, url] = await serve(words, /"url": "(.*)"/);
    const view: GroupView = await (await api(url, "group", { id: "slow" })).json();

    await stop(child);
    return view.history?.[1] && view.history;
  });
  assert.deepEqual(history[0]?.slice(1), [7, null]);

  await node.run("topic trim backlog --before 8 --yes");
  await page.goto(`${node.console}group?id=slow`);
  await see(page, "Records were deleted before the group consumed them");
  await see(page, "Up to 5 records in backlog (partition 0)");
});
