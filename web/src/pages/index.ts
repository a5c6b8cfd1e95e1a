// The pages in the order of their worth. One whose data this node does not have is absent.

import type { ComponentType } from "react";
import type { History, LiveEvent, Site } from "../logic/documents.ts";
import { Cluster } from "./cluster.tsx";
import { Configuration } from "./configuration.tsx";
import { Explain } from "./explain.tsx";
import { Learning } from "./learning.tsx";
import { Objects } from "./objects.tsx";
import { Overview } from "./overview.tsx";
import { Predictions } from "./predictions.tsx";
import { Purge } from "./purge.tsx";
import { Requests } from "./requests.tsx";
import { Settings } from "./settings.tsx";
import { Sites } from "./sites.tsx";

export interface PageProps {
  live: LiveEvent;
  history: History;
  query: URLSearchParams;
  /** The chosen one; null: all. */
  site: Site | null;
}

interface Page {
  name: string;
  title: string;
  View: ComponentType<PageProps>;
  isThere?: (live: LiveEvent) => boolean;
  /** What of it no choice of a site narrows. */
  whole?: string;
}

const PAGES: Page[] = [
  { name: "overview", title: "Overview", View: Overview },
  { name: "requests", title: "Requests", View: Requests },
  { name: "explain", title: "Explain", View: Explain },
  { name: "purge", title: "Purge", View: Purge },
  { name: "objects", title: "Objects", View: Objects },
  {
    name: "cluster", title: "Cluster", View: Cluster, whole: "all sites share these nodes",
    isThere: ({ status: { store, shared } }) => Boolean(store) || (shared?.nodes.length ?? 0) > 1,
  },
  {
    name: "prediction", title: "Prediction", View: Predictions,
    whole: "the figures are of the whole node, only where visitors go next is of this site",
    isThere: ({ prediction }) => prediction?.enabled ?? false,
  },
  {
    name: "learning", title: "Learning", View: Learning, isThere: ({ policy }) => (policy?.knobs ?? []).length > 0,
    whole: "the node learns and decides for all its sites, only the table of expired copies is of this one",
  },
  {
    name: "configuration", title: "Configuration", View: Configuration, isThere: ({ status }) => Boolean(status.revision),
    whole: "a revision is of all sites and nodes",
  },
  { name: "settings", title: "Settings", View: Settings, whole: "these are the settings of the whole node" },
];

export function findPages(live: LiveEvent | null): Page[] {
  const pages = PAGES.filter(({ isThere }) => !isThere || (live !== null && isThere(live)));
  // Who has several sites or nodes sees all of them first.
  const status = live?.status;
  const nodes = status?.store?.members.length ?? status?.shared?.nodes.length ?? 1;
  pages.splice(nodes > 1 || (status?.site_count ?? 0) > 1 ? 0 : 1, 0, { name: "sites", title: "Sites", View: Sites });
  return pages;
}
