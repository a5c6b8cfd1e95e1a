// The features that a site's first tab turns on and off. Each is one ordinary setting.

import type { Table } from "./site_table.ts";

export interface Switch {
  title: string;
  help: string;
  table?: string;
  key: string;
  on: unknown;
  /** Also the setting's default. */
  off: unknown;
  needsPrediction?: boolean;
}

export const SWITCHES: Switch[] = [
  {
    title: "Predictive delivery", key: "predictive_delivery", on: true, off: false, needsPrediction: true,
    help: "Browsers load the likely next pages before the click.",
  },
  {
    title: "Compression", table: "compression", key: "encodings", on: ["zstd", "br", "gzip"], off: [],
    help: "Compress text that the origin sends uncompressed.",
  },
  {
    title: "Background checks", table: "checks", key: "origin_percent", on: 5, off: 0,
    help: "Fetch the sitemap's pages before their first visitor, and watch the origin for changes.",
  },
];

/** Return the value that a site or a recipe writes, or undefined. */
export const readSwitch = ({ table, key }: Switch, site: Table) => ((table ? site[table] : site) as Table | undefined)?.[key];

export function isOn(item: Switch, site: Table, recipe: Table): boolean {
  const value = readSwitch(item, site) ?? readSwitch(item, recipe);
  return Array.isArray(value) ? value.length > 0 : Boolean(value);
}

/** Return the site with a switch in its other position. The saved value is preferred, and then the recipe's. */
export function toggle(item: Switch, site: Table, saved: Table, recipe: Table): Table {
  const wanted = !isOn(item, site, recipe);
  const source = [saved, {}].find((each) => isOn(item, each, recipe) === wanted);
  const change = { [item.key]: source ? readSwitch(item, source) : wanted ? item.on : item.off };
  return { ...site, ...(item.table ? { [item.table]: { ...(site[item.table] as Table), ...change } } : change) };
}
