// The steps that must work on any Kafka-compatible cluster.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import { click, downloaded, fill, see, submit } from "./browser";
import { type Cluster, order, until } from "./processes";

export async function createProduceAndFind(page: Page, url: string): Promise<void> {
  await page.goto(new URL("/", url).href);
  await click(page, "Create topic");
  const created = await submit(page, { Name: "first", Partitions: "2", Retention: "2d" });
  assert.equal(created, "ottla topic create first --partitions 2 --config retention.ms=2d");
  await click(page, "Produce a record");
  await submit(page, { Key: "greeting", Value: '{"text":"hello","big":12345678901234567890}', Headers: "from=test" });
  await click(page, "Produce");
  await submit(page, { Value: "something else" });
  await see(page, "2 records, newest first");
  await page.keyboard.press("/");
  await page.keyboard.type("value.text = hello\n");
  await see(page, "1 record · 2 of 2 offsets searched");
  await page.getByRole("link", { name: /^Offset \d+ of/ }).press("Enter");
  // The URL alone restores the view.
  await page.reload();
  const record = page.getByRole("region", { name: "Record", exact: true });
  await see(record, "12345678901234567890");
  await see(record, "test");
}

/** Exports with every start, and compares with `ottla consume`. The timestamps are distinct, so the order is defined. */
export async function browseLikeAConsumer(page: Page, url: string, run: Cluster["run"]): Promise<void> {
  const start = Date.now() - 100_000;
  await run("topic create history --partitions 5");
  for (const [round, codec] of ["none", "zstd", "lz4"].entries()) {
    const ids = Array.from({ length: 900 }, (_, at) => round * 900 + at);
    await run(`produce history --input json --compression ${codec}`, ids.map((id) => order(id, start + id)).join(""));
  }
  type Line = { partition: number; offset: number; timestamp_ms: number; value: string };
  const parse = (text: string): Line[] =>
    text
      .split("\n")
      .filter(Boolean)
      .map((line) => JSON.parse(line));
  const all = parse(await run("consume history --from-beginning --exit-at-end --json")).sort(
    (one, other) => one.timestamp_ms - other.timestamp_ms,
  );
  assert.equal(all.length, 2700);
  const refunds = all.filter((it) => JSON.parse(it.value).status === "refunded" && JSON.parse(it.value).total > 100);
  const filter = `filter=${encodeURIComponent("value.status = refunded and value.total > 100")}`;
  for (const [query, expected] of [
    ["", all.toReversed()],
    ["from=oldest", all],
    [`from=time&at=${start + 2000}`, all.slice(2000)],
    ["from=offset&at=100&partition=3", all.filter((it) => it.partition === 3 && it.offset >= 100)],
    [filter, refunds.toReversed()],
    [`from=oldest&${filter}`, refunds],
  ] as const) {
    await page.goto(`${url}topic?name=history&${query}`);
    await click(page, "Load more");
    const links = page.getByRole("link", { name: /^Offset \d+ of/ });
    await until("two pages", async () => (await links.count()) === 100);
    assert.deepEqual(
      await links.allInnerTexts(),
      expected.slice(0, 100).map((it) => String(it.offset)),
      query,
    );
    await click(page, "Export");
    const file = await downloaded(page, () =>
      submit(page, { Format: "NDJSON, exact bytes", "At most": "10,000 records" }),
    );
    const oldestFirst = query.includes("from=") ? expected : expected.toReversed();
    const byPartition = (lines: Line[]): Line[] => lines.toSorted((one, other) => one.partition - other.partition);
    assert.deepEqual(byPartition(parse(file.toString())), byPartition(oldestFirst), query);
  }
  await page.goto(`${url}topic?name=history`);
  await click(page, "Export");
  const newest = await downloaded(page, () =>
    submit(page, { Format: "NDJSON, exact bytes", "At most": "100 records" }),
  );
  assert.deepEqual(parse(newest.toString()), all.slice(-100));
  await page.goto(`${url}topic?name=history&from=live&filter=fresh`);
  await see(page, "Waiting for records…");
  await until(
    "the tail to show a new record",
    async () => (await run("produce history", "stale\nfresh news\n")) === "" && page.getByText("fresh news").count(),
  );
  assert.equal(await page.getByText("stale").count(), 0);
}

export async function resetOffsets(page: Page, url: string, run: Cluster["run"]): Promise<void> {
  await run("topic create invoices");
  await run(
    "produce invoices --input json",
    Array.from({ length: 10 }, (_, id) => order(id, Date.now() - 600_000)).join(""),
  );
  await run("consume invoices --group billing --from-beginning --exit-at-end");
  await page.goto(`${url}topic?name=invoices&tab=consumers`);
  await click(page, "billing");
  await click(page, "Reset offsets");
  await fill(page.getByRole("dialog"), { "Reset to": "Shift by", "Records; negative goes back": "-4" });
  await see(page, "skip 0 records and read 4 records again");
  assert.equal(JSON.parse(await run("group describe billing --json"))[0].total_lag, 0, "the preview changes nothing");
  assert.equal(await submit(page), "ottla group reset-offsets billing --shift-by=-4 --yes");
  await see(page, "The group has lag but no members");
  await see(page.getByRole("table"), "10 min");
  await page.goto(`${url}topic?name=__consumer_offsets&filter=key.group%3Dbilling+value.offset%3D6`);
  await see(page, /"type":"OffsetCommit","group":"billing","topic":"invoices"/);
}

export async function alterAndDeleteTopic(page: Page, url: string, run: Cluster["run"]): Promise<void> {
  await run("topic create scratch");
  await run("produce scratch", "1\n2\n3\n");
  await page.goto(`${url}topic?name=scratch&tab=configs&q=retention`);
  await click(page, "Edit retention.ms");
  assert.equal(await submit(page, { Value: "3d" }), "ottla config alter topic scratch --set retention.ms=3d");
  await see(page, "259200000");
  await click(page, "Delete records");
  await fill(page.getByRole("dialog"), { Delete: "Before an offset", Offset: "2" });
  await see(page, "permanently deletes 2 records");
  await submit(page);
  assert.equal(await run("consume scratch --from-beginning --exit-at-end"), "3\n");
  await click(page, "Partitions");
  await click(page, "Add partitions");
  await submit(page);
  await see(page, "Partition 1");
  await click(page, "Delete topic");
  await see(page, "permanently deletes 1 record in 2 partitions");
  assert.ok(await page.getByRole("dialog").locator("button[type=submit]").isDisabled());
  await submit(page, { "Type the topic's name to confirm": "scratch" });
  await until("the topic to be deleted", async () => !(await run("topic list")).includes("scratch"));
}
