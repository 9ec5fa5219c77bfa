// Prints the console's timings on a large cluster. Not part of the regular tests; see docs/develop/console.md.

import { after } from "node:test";
import { browserTest, closeAll, see } from "./support/browser";
import { startDev } from "./support/processes";

const [TOPICS, PARTITIONS, TOPICS_PER_COMMAND, RUNS] = [10_000, 10, 500, 5];

after(closeAll);

async function measure(what: string, run: (at: number) => Promise<unknown>): Promise<void> {
  const times = [];
  for (let at = 0; at < RUNS; at++) {
    const start = performance.now();
    const own = await run(at);
    times.push(Math.round(typeof own === "number" ? own : performance.now() - start));
  }
  console.log(`${what}: median ${times.toSorted((one, other) => one - other)[RUNS >> 1]} ms of ${times.join(", ")}`);
}

browserTest("timings", async (page) => {
  const node = await startDev([]);
  const names = Array.from({ length: TOPICS }, (_, id) => `topic-${id}`);
  for (let at = 0; at < TOPICS; at += TOPICS_PER_COMMAND) {
    await node.run(["topic", "create", "-p", `${PARTITIONS}`, ...names.slice(at, at + TOPICS_PER_COMMAND)]);
  }
  await node.run("produce topic-9999", "a record\n".repeat(1000));
  const open = async (path: string, text: string): Promise<void> => {
    await page.goto(node.console + path);
    await see(page, text);
  };
  // The tests intercept requests, which turns the browser's cache off.
  await measure("first contentful paint", async () => {
    await open("groups", "No groups");
    const paint = await page.waitForFunction(
      () => performance.getEntriesByName("first-contentful-paint")[0]?.startTime,
    );
    return paint.jsonValue();
  });
  await measure("a topic's newest records", () => open("topic?name=topic-9999", "50 records"));
  await measure("the list of topics", () => open("topics", "topic-0"));
  await measure("searching the list", async (at) => {
    await page.getByRole("searchbox").fill(`topic-${5000 + at}`);
    await see(page.getByRole("table"), `topic-${5000 + at}`);
  });
  await measure("the list with offsets and sizes", () => open("topics?q=topic-9999", "1,000"));
  await measure("the overview's diagnosis", () => open("", "healthy"));
});
