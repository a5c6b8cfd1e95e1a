// The node's configuration errors, by line for the TOML editor and by field for the forms.

import type { Schema } from "./site_table.ts";

export interface ConfigError {
  /** Line number from 1; 0 if the error is not about one line. */
  line: number;
  text: string;
}

export interface FieldError {
  /** The key as the node names it, such as `ttl[1].mode`; empty if the error is not about one. */
  key: string;
  /** Its position in the form's value, such as `ttl.0.mode`. */
  path: string;
  text: string;
}

/** Split the node's message about the file `name` into errors. Each has the form `NAME:LINE: TEXT`. */
export function parseErrors(message: string, name: string): ConfigError[] {
  return message.split("\n").filter(Boolean).map((text) => {
    const found = new RegExp(`^${name}(?::(\\d+))?(?::\\d+)?: (.*)$`).exec(text);
    return { line: Number(found?.[1] ?? /\bat line (\d+)/.exec(text)?.[1] ?? 0), text: found?.[2] ?? text };
  });
}

/** Split the node's message about a site edit into errors. */
export function parseFieldErrors(message: string, site: Schema): FieldError[] {
  return parseErrors(message, "new revision").map(({ text }) => {
    const [, key = "", reason = ""] = /^(?:site(?:\[\d+\])?\.)?([\w.[\]]+): (.*)$/.exec(text) ?? [];
    const path: (string | number)[] = [];
    const parts = key.split(".");
    let table: Schema | undefined = site;
    for (const [at, part] of parts.entries()) {
      const [name = "", position] = part.split(/[[\]]/);
      const schema: Schema | undefined = table?.properties?.[name];
      if (!schema) return { key: "", path: "", text };
      path.push(name);
      // A table that is written without its array has no position in the message.
      if (schema.items && at < parts.length - 1) path.push(Number(position ?? 1) - 1);
      table = schema.items ?? schema;
    }
    return { key, path: path.join("."), text: reason };
  });
}
