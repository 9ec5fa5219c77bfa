// Builds `ottla` command lines. The same words are shown to the user and run by the server.

type OptionValue = string | boolean | undefined | string[];

/** Options that are empty, false or undefined are left out. A name that starts with `-` stays a name. */
export function words(command: string, names: string[], options: Record<string, OptionValue> = {}): string[] {
  const flags = Object.entries(options).flatMap(([name, value]) => {
    if (typeof value === "boolean") return value ? [`--${name}`] : [];
    const values = Array.isArray(value) ? value : value ? [value] : [];
    return values.flatMap((it) => (it.startsWith("-") ? [`--${name}=${it}`] : [`--${name}`, it]));
  });
  const rest = names.some((name) => name.startsWith("-")) ? [...flags, "--", ...names] : [...names, ...flags];
  return [...command.split(" "), ...rest];
}

/** Control and formatting characters, which a terminal would act on or hide. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;

/** Quotes a word for bash or zsh. */
export function quote(word: string): string {
  if (/^[\w./:@%+,-][\w./:@%+=,-]*$/.test(word)) return word;
  if (!INVISIBLE.test(word)) return `'${word.replaceAll("'", "'\\''")}'`;
  const toBytes = (char: string): string =>
    Array.from(new TextEncoder().encode(char), (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${Array.from(word, (char) => (INVISIBLE.test(char) || "'\\!".includes(char) ? toBytes(char) : char)).join("")}'`;
}

export function commandLine(brokers: string, command: string[]): string {
  return ["ottla", "-b", brokers, ...command].map(quote).join(" ");
}

/** The lines of a text area, trimmed and without blank ones. */
export function lines(text: string): string[] {
  return text
    .split(/[\r\n]+/)
    .map((line) => line.trim())
    .filter(Boolean);
}
