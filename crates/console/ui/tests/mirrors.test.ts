// The page of mirrors, from the first copy to a failover.

import { after } from "node:test";
import { browserTest, closeAll, inspect, see } from "./support/browser";
import { startDev, stop } from "./support/processes";

after(closeAll);

browserTest("a mirror is shown while it copies, loses its source and is failed over", async (page) => {
  const [source, target] = await Promise.all([startDev([]), startDev([])]);
  await page.goto(`${target.console}mirrors`);
  await see(page, "No mirrors");

  await source.run("topic create orders --partitions 3");
  await source.run("produce orders", "a\nb\n");
  await target.run(`mirror create old --source ${source.bootstrap} --topic orders`);
  const row = page.getByRole("row", { name: /orders/ });
  await see(row, "copying");
  await inspect(page, "mirrors");

  await stop(source.process);
  await see(row, "waiting");
  await see(page, /cannot use the source/);
  await inspect(page, "mirrors-unreachable");

  await target.run("mirror failover old --yes");
  await see(row, "promoted");
});
