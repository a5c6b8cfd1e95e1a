// Edits of the configuration's TOML text that keep its comments and layout. The node validates the
// result, and the operator sees the diff before anything is pushed.

const TABLE_HEADER = /^\s*\[\[?\s*[A-Za-z_][\w.\s-]*\]\]?\s*(#.*)?$/;
const SITE_HEADER = /^\s*\[\[\s*site\s*\]\]/;

/** A client to block: an IP address or network, or a part of the `User-Agent` header. */
export interface BlockTarget {
  key: "networks" | "user_agents";
  value: string;
}

export interface ConfigError {
  /** Line number from 1; 0 if the error is not about one line. */
  line: number;
  text: string;
}

/** JSON's string syntax is also valid in TOML. */
const formatList = (values: string[]) => `[${values.map((value) => JSON.stringify(value)).join(", ")}]`;

export function formatSite(hosts: string[], origins: string[]): string {
  return `[[site]]\nhosts = ${formatList(hosts)}\norigins = ${formatList(origins)}\n`;
}

export function appendTable(text: string, table: string): string {
  return `${text.trimEnd()}\n\n${table}`.trimStart();
}

export function formatDenyRule({ key, value }: BlockTarget): string {
  return `[[site.client]]\n${key} = ${formatList([value])}\naction = "deny"\n`;
}

/**
 * Add `rule` to the site named `site`, or to every site if that is empty. It becomes the site's
 * first rule, because only the first matching client rule applies.
 */
export function addFirstRule(text: string, site: string, rule: string): string {
  const lines = text.trimEnd().split("\n");
  const headers = findHeaders(lines);
  for (const [position, start] of [...headers.entries()].reverse()) {
    if (!SITE_HEADER.test(lines[start]!)) continue;
    let end = headers[position + 1] ?? lines.length;
    if (site && findSiteName(lines.slice(start + 1, end).join("\n")) !== site) continue;
    // A comment above the next table belongs to that table.
    while (/^\s*(#.*)?$/.test(lines[end - 1]!)) end -= 1;
    lines.splice(end, 0, "", rule.trimEnd());
  }
  return `${lines.join("\n")}\n`;
}

/** Return the indexes of the lines that start a table, skipping multiline strings. */
function findHeaders(lines: string[]): number[] {
  let open = "";
  return lines.flatMap((line, index) => {
    const isHeader = !open && TABLE_HEADER.test(line);
    const code = !open && line.trimStart().startsWith("#") ? "" : line;
    for (const [quotes] of code.matchAll(/"""|'''/g)) open = open === quotes ? "" : open || quotes;
    return isHeader ? [index] : [];
  });
}

/** Return a site's name as the node derives it: `name`, or else the first host. */
function findSiteName(keys: string): string | undefined {
  const code = keys.replace(/^\s*#.*$/gm, "");
  const host = /^\s*hosts\s*=\s*\[?\s*["']([^"']*)/m.exec(code)?.[1]?.toLowerCase();
  return /^\s*name\s*=\s*["']([^"']*)/m.exec(code)?.[1] ?? (host === "*" ? "default" : host);
}

/** Split the node's message about the file `name` into errors. Each has the form `NAME:LINE: TEXT`. */
export function parseErrors(message: string, name: string): ConfigError[] {
  return message.split("\n").filter(Boolean).map((text) => {
    const found = new RegExp(`^${name}(?::(\\d+))?(?::\\d+)?: (.*)$`).exec(text);
    return { line: Number(found?.[1] ?? /\bat line (\d+)/.exec(text)?.[1] ?? 0), text: found?.[2] ?? text };
  });
}
