// Indents JSON without parsing it, so that numbers keep their digits and truncated text still works.

export interface Token {
  kind: "name" | "string" | "literal" | "plain";
  text: string;
}

const INDENT_MAX = 24;

/** Shows `\u00fc` as `ü`. Escapes of ASCII and control characters stay, so the text remains the same JSON. */
export function unescapeJson(json: string): string {
  return json.replace(/\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}|\\./gis, (escaped) => {
    const units = escaped.length > 2 ? escaped.split(/\\u/i).slice(1) : [];
    const text = String.fromCharCode(...units.map((it) => Number.parseInt(it, 16)));

    return /^[^\p{ASCII}\p{C}\p{Z}]$/u.test(text) ? text : escaped;
  });
}

export function indentJson(json: string): Token[] {
  const tokens: Token[] = [];
  let depth = 0;
  const plain = (text: string): void => {
    const last = tokens.at(-1);
    if (last?.kind === "plain") last.text += text;
    else tokens.push({ kind: "plain", text });
  };
  const newLine = (): string => `\n${"  ".repeat(Math.max(Math.min(depth, INDENT_MAX), 0))}`;
  for (const [text] of json.matchAll(/"[^"\\]*(?:\\.[^"\\]*)*"?|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/gs)) {
    if (text === "{" || text === "[") {
      depth += 1;
      plain(text + newLine());
    } else if (text === "}" || text === "]") {
      depth -= 1;
      plain(newLine() + text);
    } else if (text === ":") {
      const name = tokens.at(-1);
      if (name?.kind === "string") name.kind = "name";
      plain(": ");
    } else if (text === ",") plain(text + newLine());
    else if (/^[{[]/.test(text)) plain(text.replace(/\s/g, ""));
    else tokens.push({ kind: text.startsWith('"') ? "string" : "literal", text });
  }
  return tokens;
}
