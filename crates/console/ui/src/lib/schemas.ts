// What the server reports about a schema registry.

import { call } from "./api";
import type { Failure } from "./types";

export function askRegistry<T>(query: string, fields: object, signal: AbortSignal): Promise<T> {
  return call("schemas", { query, ...fields }, signal);
}

export interface Subjects {
  names: string[];
  /** Set if there is no registry. */
  missing: Failure | null;
  /** Whether the list has only the subjects of topics that the user may describe. */
  isLimited: boolean;
}

export interface SubjectSummary {
  subject: string;
  schema_type: string;
  version: number;
  id: number;
  /** Null if the user may not read it. */
  compatibility: string | null;
  deleted: boolean;
}

export interface VersionSummary {
  version: number;
  id: number;
  schema_type: string;
  deleted: boolean;
}

export interface Subject {
  latest: SubjectSummary;
  versions: VersionSummary[];
}

export interface Reference {
  name: string;
  subject: string;
  version: number;
}

export interface Schema extends VersionSummary {
  guid: string | null;
  /** The text for reading. */
  schema: string;
  references: Reference[];
  metadata: unknown;
  rule_set: unknown;
}

export interface Hunk {
  old_start: number;
  new_start: number;
  lines: { change: "unchanged" | "removed" | "added"; text: string }[];
}

export interface Compatibility {
  compatible: boolean;
  compatibility: string | null;
  reasons: string[];
  warnings: string[];
}

export const SCHEMA_TYPES: [value: string, label: string][] = [
  ["AVRO", "Avro"],
  ["PROTOBUF", "Protobuf"],
  ["JSON", "JSON Schema"],
];

export function typeName(type: string): string {
  return SCHEMA_TYPES.find(([value]) => value === type)?.[1] ?? type;
}

const CONTEXT = /^:\.[^:]*:/;

/** Whether TopicNameStrategy, or TopicRecordNameStrategy with a qualified name, gives `topic` this subject. */
export function isSubjectOf(topic: string, subject: string): boolean {
  const name = subject.replace(CONTEXT, "");
  return name.startsWith(`${topic}-`) && /^(key|value|\w+(\.\w+)+)$/.test(name.slice(topic.length + 1));
}

/** A reference without a context is in that of its referrer. */
export function referencedSubject(referrer: string, { subject }: Reference): string {
  return CONTEXT.test(subject) ? subject.replace(/^:\.:/, "") : (CONTEXT.exec(referrer)?.[0] ?? "") + subject;
}
