// The console of a three-node cluster under load.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before } from "node:test";
import { browserTest, click, closeAll, fill, inspect, see, submit } from "./support/browser";
import { startHangingTransaction } from "./support/hanging";
import { alterAndDeleteTopic, browseLikeAConsumer, resetOffsets } from "./support/main_views";
import { api, type Cluster, start, startConsole, startDev, startLoad, stop, until } from "./support/processes";

let cluster: Cluster;
const bucket = mkdtempSync(join(tmpdir(), "ottla-bucket-"));

function consume(options: string): ReturnType<typeof start> {
  const child = start(["-b", cluster.bootstrap, "--timeout", "120", "consume", ...options.split(" ")]);
  child.stdout.resume();
  child.stderr.resume();
  return child;
}

before(async () => {
  cluster = await startDev(
    ["--nodes", "3"],
    [
      "transaction.partition.verification.enable=false",
      `ottla.tier.url=file://${bucket}`,
      "rlmm.config.remote.log.metadata.topic.num.partitions=1",
    ],
  );
  await cluster.run("topic create orders --partitions 6 --replication-factor 3");
  startLoad(cluster.bootstrap, "orders");
  consume("orders --group shipping --client-id shipping-1");
  consume("orders --group shipping --client-id shipping-2");
});
after(closeAll);
after(() => rmSync(bucket, { recursive: true, force: true }));

browserTest("records are browsed, filtered and exported as a consumer reads them", (page) =>
  browseLikeAConsumer(page, cluster.console, cluster.run),
);
browserTest("offsets are reset after a preview", (page) => resetOffsets(page, cluster.console, cluster.run));
browserTest("a topic is altered, trimmed and deleted", (page) =>
  alterAndDeleteTopic(page, cluster.console, cluster.run),
);

browserTest("a tiered topic shows its remote size and copy lag", async (page) => {
  await cluster.run("topic create cold --partitions 1 -c remote.storage.enable=true -c segment.bytes=1MiB");
  for (let batch = 0; batch < 3; batch++) await cluster.run("produce cold", `${"x".repeat(700_000)}\n`);
  await until(
    "the copies",
    async () => JSON.parse(await cluster.run("tier status cold --json"))[0].remote_segments === 2,
  );
  await page.goto(`${cluster.console}topic?name=cold&tab=partitions`);
  await click(page, "Tiered storage");
  await see(page.getByRole("table"), /1\.3\d* MiB/);
  await see(page, /Records not copied\s*1/);
  await inspect(page, "tiering");
});

browserTest("a hanging transaction is found from the stuck group, and aborted", async (page) => {
  await cluster.run("topic create payments --replication-factor 3");
  await cluster.run("produce payments", "before\n");
  await cluster.run("consume payments --group ledger --from-beginning --exit-at-end");
  const leader = JSON.parse(await cluster.run("topic describe payments --json"))[0].partitions[0].leader;
  await startHangingTransaction(cluster.bootstrap.split(",")[leader - 1] ?? "", "payments");
  await cluster.run("produce payments", "after\n");
  const consumer = consume("payments --group ledger --read-committed --client-id ledger-1");
  await page.goto(`${cluster.console}group?id=ledger`);
  await see(page, "A hanging transaction blocks read_committed consumers");
  await see(page, "ledger-1");
  await inspect(page, "group");
  await click(page, "Show transactions");
  await see(page.getByRole("row", { name: /hanging/ }), "ledger");
  await inspect(page, "transactions");
  await click(page, "Abort");
  await inspect(page, "abort");
  assert.equal(await submit(page), "ottla txn abort payments 0 1 --yes");
  await see(page, "No open transactions");
  await until(
    "the consumer to continue",
    async () => JSON.parse(await cluster.run("group describe ledger --json"))[0].total_lag === 0,
  );
  await stop(consumer);
});

browserTest("a rebalance loop is found from the overview, with its cause", async (page) => {
  await page.goto(cluster.console);
  for (let restart = 0; restart < 4; restart++)
    await cluster.run("consume orders --group search --client-id indexer --from-beginning --count 1");
  await see(page, "Group search keeps rebalancing");
  await click(page, "Show the timeline");
  await see(page, /mostly because members leave the group/);
  await see(page.getByRole("table"), /indexer at/);
  await inspect(page, "rebalances");
});

browserTest("a quota that throttles a consumer is found and removed", async (page) => {
  await page.goto(`${cluster.console}quotas`);
  await click(page, "Add quota");
  const command = await submit(page, { Quota: "consumer_byte_rate", "Client id": "analytics-1", Limit: "20000" });
  assert.equal(command, "ottla quota alter --client analytics-1 --set consumer_byte_rate=20000");
  const consumer = consume("orders --group analytics --from-beginning --client-id analytics-1");
  await page.goto(`${cluster.console}group?id=analytics`);
  await see(page, "A quota throttles client analytics-1");
  await click(page, "Clients");
  await see(page.locator("tr", { hasText: "analytics-1" }), "consumer_byte_rate");
  await see(page.locator("tr", { hasText: "checkout" }), /KiB\/s/);
  await inspect(page, "clients");
  await click(page, "Quotas");
  await see(page, /on average/);
  await inspect(page, "quotas");
  await click(page, "Remove");
  await submit(page);
  await see(page, "No quotas");
  await stop(consumer);
});

browserTest("a share group's record in flight is archived", async (page) => {
  await cluster.run("topic create jobs");
  await cluster.run("config alter group workers --set share.auto.offset.reset=earliest");
  await cluster.run("produce jobs", `${"x".repeat(900_000)}\n`);
  // Nothing reads this consumer's output, so it never acknowledges the record.
  const consumer = start([
    "-b",
    cluster.bootstrap,
    "--client-id",
    "worker-1",
    "consume",
    "jobs",
    "--share-group",
    "workers",
  ]);
  await page.goto(`${cluster.console}group?id=workers&tab=in-flight`);
  await see(page.getByRole("table", { name: "Records in flight" }), "worker-1");
  await inspect(page, "in-flight");
  await click(page, "Archive offset 0 of jobs-0");
  assert.equal(await submit(page), "ottla group archive workers jobs 0 0 --yes");
  await see(page, "No records are in flight");
  await stop(consumer);
});

browserTest("a reassignment shows its plan and its progress", async (page) => {
  await cluster.run("topic create archive --replication-factor 1");
  await cluster.run("produce archive", `${"x".repeat(100_000)}\n`.repeat(40));
  await page.goto(`${cluster.console}topic?name=archive&tab=partitions`);
  await click(page, "Reassign");
  await fill(page.getByRole("dialog"), { Change: "The replication factor", Replicas: "2", Throttle: "10kB" });
  await see(page.getByRole("table", { name: "Plan" }), "archive-0");
  await inspect(page, "reassign");
  await submit(page);
  await see(page, /0 of 1 partitions done/);
  await see(page.getByRole("table"), /of 3\.8 MiB/);
  await inspect(page, "reassignments");
  await cluster.run("partition throttle none");
  await see(page, "finished");
  assert.equal(JSON.parse(await cluster.run("topic describe archive --json"))[0].partitions[0].isr.length, 2);
  await click(page, "Balance the cluster");
  await see(page.getByRole("dialog"), /The plan moves|Nothing needs to move/);
});

browserTest("the remaining views are accessible in both themes and at 400 px", async (page) => {
  for (const [name, path, text] of [
    ["overview", "", /KiB\/s/],
    ["topics", "topics", /MiB/],
    ["records", "topic?name=orders&filter=value.status+%3D+refunded&open=0:3", /"customer"/],
    ["partitions", "topic?name=orders&tab=partitions", "Partition 5"],
    ["configs", "topic?name=orders&tab=configs", "cleanup.policy"],
    ["groups", "groups", "shipping"],
    ["members", "group?id=shipping&tab=members", "shipping-2"],
    ["no-authorizer", "acls", "The brokers have no authorizer"],
    ["not-found", "topic?name=ordres", "Did you mean orders?"],
  ] as const) {
    await page.goto(cluster.console + path);
    await see(page, text);
    await inspect(page, name);
  }
});

browserTest("open pages report a broker that dies, and recover", async (page) => {
  const control = (path: string): Promise<Response> => fetch(`http://${cluster.faults}/${path}`, { method: "POST" });
  const tail = await page.context().newPage();
  await tail.goto(`${cluster.console}topic?name=orders&from=live`);
  await page.goto(cluster.console);
  await see(page, "healthy");
  await control("kill/3");
  const cause = page.locator(".notice", { hasText: /^Broker 3 is down/ });
  await cause.getByRole("link", { name: "history-0", exact: true }).waitFor();
  await see(page, /Brokers\s*2 of 3/);
  await inspect(page, "broker-down");
  const shown = (): Promise<string[]> =>
    tail.getByRole("link", { name: /^Offset/ }).evaluateAll((all) => all.map((it) => it.ariaLabel ?? ""));
  const [earlier, advanced] = [new Set(await shown()), new Set<string | undefined>()];
  await until("the tail to advance in every partition", async () => {
    for (const label of await shown()) if (!earlier.has(label)) advanced.add(label.split(" ").at(-1));
    return advanced.size === 6;
  });
  await control("start/3");
  await see(page, "healthy");
  const standalone = await startConsole(["-b", cluster.bootstrap.split(",")[0] ?? ""]);
  const listTopics = async (): Promise<boolean> =>
    (await api(standalone.url, "topics", { statistics: false })).status === 200;
  assert.ok(await listTopics());
  // This is the node that serves the page, and the standalone console's bootstrap broker.
  await control("kill/1");
  await until("new connections to use the other brokers", async () =>
    (await Promise.all([1, 2, 3, 4].map(listTopics))).every(Boolean),
  );
  await see(page, "the console's server does not respond");
  await see(page, "What you see below is from before this error");
  await control("start/1");
  await see(page, "healthy");
  const newest = await tail.locator("tbody tr").first().innerText();
  await until("the tail to continue", async () => (await tail.locator("tbody tr").first().innerText()) !== newest);
});
