// Builds the assets into the directory that the first argument names. `cargo xtask console` runs it.

import { copyFile } from "node:fs/promises";
import { join } from "node:path";
import { build } from "esbuild";

const outdir = process.argv[2];
if (outdir === undefined) throw new Error("usage: node build.mjs DIRECTORY");

const notice = `/*! Includes Preact, Copyright (c) 2015-present Jason Miller, and uPlot, Copyright (c) 2022 Leon Sorokin,
under the MIT License: https://opensource.org/license/mit */`;

await build({
  entryPoints: [
    { in: "src/main.tsx", out: "console" },
    { in: "src/styles/index.css", out: "console" },
  ],
  outdir,
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox120", "safari17.5"],
  banner: { js: notice },
  logLevel: "warning",
});
for (const file of ["index.html", "icon.svg"]) await copyFile(join("src", file), join(outdir, file));
