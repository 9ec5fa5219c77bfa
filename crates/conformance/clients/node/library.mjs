// Helpers for the adapters of all libraries.

import { readFileSync } from "node:fs";

/** The library does not support this operation. */
export class Unsupported extends Error {
  name = "Unsupported";
}

/** The trusted CA and the client certificate for a TLS listener. */
export function tlsOf({ authority, identity }) {
  const own = identity && readFileSync(identity, "utf8");
  return { ca: readFileSync(authority, "utf8"), cert: own, key: own };
}

/** Loads a module by its path relative to the library directory. */
export async function library(path) {
  const loaded = await import(`file://${process.env.OTTLA_CLIENTS}/node_modules/${path}`);
  return loaded.default ?? loaded;
}
