// One node: a new user's first steps, and records that are hostile, large or encoded.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before } from "node:test";
import type { Payload } from "../src/lib/types";
import { browserTest, click, closeAll, downloaded, fill, inspect, see, submit } from "./support/browser";
import { createProduceAndFind } from "./support/main_views";
import { api, type Cluster, directory, startDev, stop, until } from "./support/processes";

const USER = '{"type":"record","name":"User","fields":[{"name":"name","type":"string"},{"name":"age","type":"int"}]}';
const SCHEMAS: Record<string, object> = {
  "/schemas/ids/1": { schema: USER },
  "/subjects/encoded-value/versions/latest": { id: 1, schema: USER },
  "/schemas/ids/2": {
    schemaType: "PROTOBUF",
    schema: 'syntax = "proto3"; import "shop/money.proto"; message Sale { Money price = 1; }',
    references: [{ name: "shop/money.proto", subject: "shop/money", version: 1 }],
  },
  "/subjects/shop%2Fmoney/versions/1?deleted=true": {
    schemaType: "PROTOBUF",
    schema: 'syntax = "proto3"; message Money { int32 cents = 1; }',
  },
  "/schemas/ids/3": { schemaType: "JSON", schema: "{}" },
  "/schemas/ids/4": {
    schemaType: "PROTOBUF",
    schema: `syntax = "proto3"; option (a) = ${"{a:".repeat(100_000)}1${"}".repeat(100_000)}; message M {}`,
  },
  "/schemas/ids/5": {
    schema: JSON.stringify({
      type: "array",
      items: {
        type: "record",
        name: "R",
        fields: Array.from({ length: 50 }, (_, at) => ({ name: `f${at}`, type: "null" })),
      },
    }),
  },
};
const registry = createServer(({ url, headers }, response) => {
  const schema = SCHEMAS[url ?? ""];
  response
    .writeHead(headers.authorization !== `Basic ${btoa("reader:secret")}` ? 401 : schema ? 200 : 404)
    .end(JSON.stringify(schema));
});
const data = join(directory, "data");
let node: Cluster;

function startNode(): Promise<Cluster> {
  const url = `http://127.0.0.1:${(registry.address() as AddressInfo).port}`;
  return startDev(
    ["--data", data],
    [`ottla.console.schema.registry.url=${url}`, "ottla.console.schema.registry.basic.auth.user.info=reader:secret"],
  );
}

before(async () => {
  await once(registry.listen(0, "127.0.0.1"), "listening");
  node = await startNode();
});
after(() => closeAll().then(() => registry.close()));

browserTest("a new user produces, finds and reads a record", async (page) => {
  await page.goto(node.console);
  await see(page, "No topics yet");
  await inspect(page, "empty");
  await createProduceAndFind(page, node.console);
  await click(page, "Produce");
  await inspect(page, "produce");
});

browserTest("hostile records, group ids and client ids stay text", async (page) => {
  const markup = '<img src=x onerror=alert(1)><script>alert(2)</script>"><a href="javascript:alert(3)">';
  const values = [
    markup,
    "=HYPERLINK(A1)",
    "safe\u202etxt.exe",
    `${"[".repeat(20_000)}${"]".repeat(20_000)}`,
    '{"__proto__":{"a":"</pre>"}}',
  ];
  await node.run("topic create hostile");
  await node.run(
    "produce hostile --input json",
    values.map((value) => `${JSON.stringify({ key: markup, value, headers: [[markup, markup]] })}\n`).join(""),
  );
  for (const [offset, text] of [markup, "=HYPERLINK(A1)", "safe\\u202etxt.exe", "[[[[", '"</pre>"'].entries()) {
    await page.goto(`${node.console}topic?name=hostile&open=0:${offset}`);
    await see(page.getByRole("region", { name: "Record", exact: true }), offset === 3 ? /\[\s+\[/ : text);
    assert.equal(await page.locator("main img, main script, a[href^=javascript]").count(), 0);
  }
  await click(page, "Export");
  const csv = (await downloaded(page, () => submit(page, { Format: "CSV" }))).toString();
  assert.ok(csv.startsWith("\ufeffpartition,offset,") && csv.includes(`,"'=HYPERLINK(A1)",`), csv.slice(0, 300));
  for (const id of [markup, "..", "--yes", "a/b?c#d %41\n$(x)'"]) {
    await node.run(["--client-id", markup, "consume", "hostile", `--group=${id}`, "--from-beginning", "--exit-at-end"]);
    await page.goto(`${node.console}groups`);
    await page.getByRole("table").getByRole("link").click();
    await click(page, "Rebalances");
    await see(page.getByRole("table"), `${markup} at`);
    assert.equal(await page.locator("h1").textContent(), id);
    await click(page, "Delete group");
    await submit(page);
    await see(page, "No groups");
  }
});

browserTest("Avro, Protobuf and JSON Schema records are decoded and filtered", async (page) => {
  const framed = [
    "\0\0\0\0\x01\x06Ada\x48",
    "\0\0\0\0\x02\0\x0a\x03\x08\xe2\x09",
    '\0\0\0\0\x03{"plain":true}',
    "\0\0\0\0\x09unknown",
  ];
  await node.run("topic create encoded");
  await node.run("produce encoded --input json", framed.map((it) => `{"value_base64":"${btoa(it)}"}\n`).join(""));
  await page.goto(`${node.console}topic?name=encoded&open=0:3`);
  for (const text of [
    '{"name":"Ada","age":36}',
    '{"price":{"cents":1250}}',
    '{"plain":true}',
    /schema 9: .* responded with 404 Not Found/,
  ])
    await see(page, text);
  await inspect(page, "encoded");
  await page.goto(
    `${node.console}topic?name=encoded&filter=${encodeURIComponent("value.age > 30 or value.price.cents = 1250")}`,
  );
  await see(page, "2 records · 4 of 4 offsets searched");

  await click(page, "Produce");
  await fill(page.getByRole("dialog"), { Encoding: "JSON with a schema", Value: '{"name":"Bob","age":"old"}' });
  await page.getByRole("dialog").locator("button[type=submit]").click();
  await see(page, "field age: expected int");
  await inspect(page, "produce-schema");
  await submit(page, { Value: '{"name":"Bob","age":41}' });
  await page.goto(`${node.console}topic?name=encoded`);
  await see(page, '{"name":"Bob","age":41}');
});

browserTest("a deep schema is decoded, and a record that exhausts the decoder's memory is not", async (page) => {
  // An array of 400,000 records, each with 50 nulls.
  const nulls = "\x80\xea\x30\0";
  const framed = ["\0\0\0\0\x04\0", `\0\0\0\0\x05${nulls}`, "\0\0\0\0\x01\x06Ada\x48"];
  await node.run("topic create bombs");
  await node.run("produce bombs --input json", framed.map((it) => `{"value_base64":"${btoa(it)}"}\n`).join(""));

  await page.goto(`${node.console}topic?name=bombs&from=oldest&open=0:1`);
  await see(page, /Not decoded: schema 5: .*(too much memory|crashed the transcoder|took too long)/);
  await see(page, '{"name":"Ada","age":36}');
  await see(page, /^{}$/);

  await page.close();
  const formats = { key: "auto", value: "auto" };
  const decode = async (): Promise<Payload> => {
    const response = await api(node.console, "record", {
      topic: "bombs",
      partition: 0,
      offset: "2",
      formats,
      raw: false,
    });
    return (await response.json()).value;
  };

  const signalDecoder = async (signal: NodeJS.Signals): Promise<void> => {
    assert.equal((await decode()).format, "avro");
    const tasks = `/proc/${node.process.pid}/task`;
    const children = await until("the node's children", () =>
      readdirSync(tasks).flatMap((it) => readFileSync(`${tasks}/${it}/children`, "utf8").match(/\d+/g) ?? []),
    );

    assert.equal(children.length, 1);
    process.kill(Number(children[0]), signal);
  };

  // A decoder that hangs fails one record. It may respond before it stops, or crash on a last request of the page.
  await until("a timeout", async () => {
    await signalDecoder("SIGSTOP");
    const results = [await decode(), await decode()];
    return results.some((it) => /took too long/.test(it.error ?? ""));
  });

  // One that has died is replaced.
  await signalDecoder("SIGKILL");
  assert.equal((await decode()).format, "avro");
});

browserTest("a record that would be too large when escaped is left out of an export, with a warning", async (page) => {
  await node.run("topic create escapes");
  await node.run("produce escapes", "small\n");
  await node.run("-X max.request.size=70000000 produce escapes --compression gzip", "\x01".repeat(8 << 20));

  await page.goto(`${node.console}topic?name=escapes`);
  await click(page, "Export");
  const file = await downloaded(page, () => submit(page, { Format: "NDJSON, exact bytes" }));
  assert.equal(JSON.parse(file.toString()).value, "small");
  await see(page, /skipped offset 1 of partition 0/);
});

browserTest("10 MB records are listed, searched, shown and downloaded", async (page) => {
  const value = (id: number): string => JSON.stringify({ padding: "é".repeat(5_000_000), id });
  await node.run("topic create large --config max.message.bytes=20MB");
  await node.run(
    "-X max.request.size=20000000 produce large",
    Array.from({ length: 6 }, (_, id) => `${value(id)}\n`).join(""),
  );
  await page.goto(`${node.console}topic?name=large`);
  await see(page, "6 records, newest first");
  await page.goto(`${node.console}topic?name=large&filter=value.id%3D1&open=0:1`);
  await see(page, "1 record · 6 of 6 offsets searched");
  await click(page, "Show more");
  await see(page, "Only the beginning is shown");
  assert.ok((await downloaded(page, () => click(page, "Download the value"))).toString() === value(1));
});

browserTest("a batch that cannot be read is skipped alone, with a warning", async (page) => {
  await node.run("topic create headers");
  for (const count of [0, 10_001, 0]) {
    await node.run(
      "produce headers --input json",
      JSON.stringify({ value: "v", headers: Array(count).fill(["", null]) }),
    );
  }
  for (const from of ["newest", "oldest"]) {
    await page.goto(`${node.console}topic?name=headers&from=${from}`);
    await see(page, `2 records, ${from} first`);
    await see(page, "Skipped the batch at offset 1");
  }
});

browserTest("a scan reports deleted records and a recreated topic", async (page) => {
  const create = async (): Promise<void> => {
    await node.run("topic create changing");
    await node.run("produce changing", "a\n".repeat(200));
  };
  await create();
  await page.goto(`${node.console}topic?name=changing&from=oldest`);
  await see(page, "50 records, oldest first");
  await node.run("topic trim changing --before 100 --yes");
  await click(page, "Load more");
  await see(page, "the oldest records were deleted during the scan");
  await see(page, "100 records, oldest first");

  // A refresh that finds no topic would restart the scan, so the page's requests wait.
  let recreated = Promise.resolve();
  await page.route("**/*", (route) => recreated.then(() => route.fallback()));
  recreated = node.run("topic delete changing --yes").then(create);
  await recreated;

  await click(page, "Load more");
  await see(page, "The topic was deleted and created again");
});

browserTest("an exact export is oldest first, also under a quota", async (page) => {
  const values = Array.from({ length: 3000 }, (_, id) => String(id).padEnd(1000));
  await node.run("topic create throttled");
  await node.run("produce throttled", values.join("\n"));
  await node.run("quota alter --client ottla-console --set consumer_byte_rate=250000");
  await page.goto(`${node.console}topic?name=throttled`);
  await click(page, "Export");
  const file = await downloaded(page, () =>
    submit(page, { Format: "NDJSON, exact bytes", "At most": "10,000 records" }),
  );
  assert.deepEqual(
    file
      .toString()
      .trimEnd()
      .split("\n")
      .map((it) => JSON.parse(it).value),
    values,
  );
  await node.run("quota alter --client ottla-console --delete consumer_byte_rate");
});

browserTest("offsets above 2^53 stay exact", async (page) => {
  const base = 2n ** 53n + 1n;
  await node.run("topic create far");
  await node.run("consume far --exit-at-end");
  await stop(node.process, "SIGTERM");
  // The name of an empty segment sets the log's start offset.
  const log = join(data, "far-0");
  for (const file of readdirSync(log).filter((it) => it.endsWith("index"))) rmSync(join(log, file));
  renameSync(join(log, `${"0".repeat(20)}.log`), join(log, `${String(base).padStart(20, "0")}.log`));
  node = await startNode();
  await node.run("produce far", "a\nb\nc\n");
  await node.run("consume far --group readers --from-beginning --count 2");
  await page.goto(`${node.console}group?id=readers`);
  await click(page, `${base + 2n}`);
  await see(page, `Partition 0, offset ${base + 2n}`);
  await see(page.getByRole("region", { name: "Record", exact: true }), /^c$/);
  await see(page, "1 record, oldest first");
  await page.goto(`${node.console}topic?name=far`);
  await see(page, "3 records, newest first");
  assert.deepEqual(
    await page.getByRole("link", { name: /^Offset/ }).allInnerTexts(),
    [base + 2n, base + 1n, base].map(String),
  );
});
