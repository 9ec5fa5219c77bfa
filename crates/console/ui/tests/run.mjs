// Runs one test file: `node tests/run.mjs NAME [PATTERN]`. Node 20 cannot load TypeScript, so it is bundled first.

import { spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

const [name, pattern] = process.argv.slice(2);
if (name === undefined) throw new Error("usage: node tests/run.mjs NAME [PATTERN]");
const path = (/** @type {string} */ relative) => fileURLToPath(new URL(relative, import.meta.url));
const outfile = path(`../node_modules/.cache/${name}.mjs`);
const entryPoints = [path(`${name}.test.ts`)];
await build({
  entryPoints,
  outfile,
  bundle: true,
  platform: "node",
  format: "esm",
  packages: "external",
  sourcemap: "inline",
});
const filter = pattern === undefined ? [] : [`--test-name-pattern=${pattern}`];
const options = ["--enable-source-maps", "--test-reporter=spec", ...filter];
process.exitCode = spawnSync(process.execPath, [...options, outfile], { stdio: "inherit" }).status ?? 1;
