// What the list and the detail view need to know about a key or value.

import { visible } from "./format";
import { unescapeJson } from "./json";
import type { Payload } from "./types";

/** Whether it is in Confluent's wire format. Without a registry, this is a guess from its first bytes. */
export function hasSchemaId({ schemaId, format, text, bytes }: Payload): boolean {
  return schemaId !== null || (format === "hex" && /^000000(?!0000)/.test(text) && bytes > 8);
}

/** The text to show for a payload that is not binary. */
export function readable(format: Payload["format"], text: string): string {
  return visible(format === "json" ? unescapeJson(text) : text);
}
