// The Protobuf schema that the user has pasted for a topic. Only the browser keeps it.

export interface PastedSchema {
  source: string;
  /** Empty if keys are decoded without the schema. */
  keyMessage: string;
  /** Empty for the first message that no other one uses. */
  valueMessage: string;
}

/** Storage may be blocked or full; a schema then lasts until the page is loaded again. */
const inMemory = new Map<string, PastedSchema | null>();

const storageKey = (topic: string): string => `ottla-proto:${topic}`;

export function loadSchema(topic: string): PastedSchema | null {
  const known = inMemory.get(topic);
  if (known !== undefined) return known;

  try {
    return JSON.parse(localStorage.getItem(storageKey(topic)) ?? "null");
  } catch {
    return null;
  }
}

/** Returns whether the browser has stored the change. */
export function saveSchema(topic: string, schema: PastedSchema | null): boolean {
  inMemory.set(topic, schema);

  try {
    if (schema) localStorage.setItem(storageKey(topic), JSON.stringify(schema));
    else localStorage.removeItem(storageKey(topic));
    return true;
  } catch {
    return false;
  }
}
