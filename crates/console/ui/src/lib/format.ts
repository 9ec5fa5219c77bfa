// Formats numbers, times and untrusted text.

import type { Int } from "./types";

export const NONE = "–";

const integers = new Intl.NumberFormat("en-US");
const compact = new Intl.NumberFormat("en-US", { notation: "compact", maximumSignificantDigits: 3 });

export function count(value: Int | bigint | null | undefined): string {
  return value == null ? NONE : integers.format(BigInt(value));
}

export function plural(value: Int | bigint, noun: string): string {
  return `${count(value)} ${noun}${BigInt(value) === 1n ? "" : "s"}`;
}

/** A lag that is unknown in some partitions is a lower bound. */
export function lagText(total: Int | bigint | null, known: Int | bigint): string {
  if (total !== null) return count(total);
  return BigInt(known) > 0n ? `≥ ${count(known)}` : "unknown";
}

export function approximate(value: number): string {
  return compact.format(value);
}

/** `end - start`, exactly and at least zero. */
export function distance(start: Int | null, end: Int | null): bigint | null {
  if (start === null || end === null) return null;
  const difference = BigInt(end) - BigInt(start);
  return difference < 0n ? 0n : difference;
}

export function sum(values: (Int | bigint | null)[]): bigint {
  return values.reduce<bigint>((total, value) => total + BigInt(value ?? 0), 0n);
}

export function bytes(value: number | null | undefined): string {
  if (value == null) return NONE;
  const power = Math.min(Math.max(Math.floor(Math.log2(value) / 10), 0), 5);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(power === 0 || scaled >= 100 ? 0 : 1))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB"][power]}`;
}

export function duration(seconds: number | null | undefined): string {
  if (seconds == null) return NONE;
  if (seconds === 0) return "0 s";
  if (seconds < 1) return `${Number((seconds * 1000).toPrecision(3))} ms`;
  if (seconds < 120) return `${Number(seconds.toFixed(seconds < 10 ? 1 : 0))} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172800 ? `${Number((seconds / 3600).toFixed(1))} h` : `${Number((seconds / 86400).toFixed(1))} days`;
}

/** The local time as `2024-01-31 10:00:00.000`; a value that is not a date stays a number. */
export function time(millis: Int): string {
  const date = new Date(Number(millis));
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60000);
  if (Number(millis) < 0 || Number.isNaN(local.getTime())) return millis === -1 ? NONE : String(millis);
  return local.toISOString().replace("T", " ").slice(0, -1);
}

/** A text that starts with a name, such as a config key, is left as it is. */
export function capitalize(text: string): string {
  return /^[a-z]+[._]\w/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

/** Replaces control characters, and those that reorder or hide text, with visible escapes. */
export function visible(text: string): string {
  return text.replace(/[^\P{Cc}\t\n\r]|[\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069\ufeff]/gu, (char) => {
    return `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
}

/** Writes `[0, 1, 2, 5]` as `0–2, 5`. */
export function ranges(numbers: number[]): string {
  const sorted = numbers.toSorted((one, other) => one - other);
  const parts = sorted.map((it, at) => {
    const [continues, isContinued] = [sorted[at - 1] === it - 1, sorted[at + 1] === it + 1];
    if (continues) return isContinued ? "" : `–${it}`;
    return at === 0 ? `${it}` : `, ${it}`;
  });
  return parts.join("");
}

/** Sixteen bytes per line, with their position and their ASCII characters. */
export function hexDump(hex: string): string {
  const rows = (hex.match(/.{1,32}/g) ?? []).map((row, at) => {
    const pairs = row.match(/../g) ?? [];
    const ascii = pairs.map((pair) => String.fromCharCode(Number.parseInt(pair, 16)).replace(/[^ -~]/, "."));
    return `${(at * 16).toString(16).padStart(5, "0")}  ${(row.match(/.{1,4}/g) ?? []).join(" ").padEnd(39)}  ${ascii.join("")}`;
  });
  return rows.join("\n");
}

export function quotaValue(quota: string, value: number): string {
  if (quota.endsWith("byte_rate")) return `${bytes(value)}/s`;
  return `${Number(value.toPrecision(3))}${quota === "request_percentage" ? "%" : "/s"}`;
}
