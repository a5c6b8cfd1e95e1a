// The page registry, in navigation order. A page is hidden if the node has no data for it.

import type { ComponentType } from "react";
import type { History, LiveEvent, Site } from "../logic/api_types.ts";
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
  /** The selected site, or null for all sites. */
  site: Site | null;
}

interface Page {
  name: string;
  title: string;
  View: ComponentType<PageProps>;
  isAvailable?: (live: LiveEvent) => boolean;
  /** Shown when a site is selected, to say which content is not filtered by site. */
  scopeNote?: string;
}

const PAGES: Page[] = [
  { name: "overview", title: "Overview", View: Overview },
  { name: "requests", title: "Requests", View: Requests },
  { name: "explain", title: "Explain", View: Explain },
  { name: "purge", title: "Purge", View: Purge },
  { name: "objects", title: "Objects", View: Objects },
  {
    name: "cluster", title: "Cluster", View: Cluster, scopeNote: "all sites share these nodes",
    isAvailable: ({ status: { store, shared } }) => Boolean(store) || (shared?.nodes.length ?? 0) > 1,
  },
  {
    name: "prediction", title: "Prediction", View: Predictions,
    scopeNote: "the statistics cover the entire node, and only the predicted next requests are specific to this site",
    isAvailable: ({ prediction }) => prediction?.enabled ?? false,
  },
  {
    name: "learning", title: "Learning", View: Learning, isAvailable: ({ policy }) => (policy?.knobs ?? []).length > 0,
    scopeNote: "the policy applies to all sites on this node, and only the staleness budget table is specific to this site",
  },
  {
    name: "configuration", title: "Configuration", View: Configuration, isAvailable: ({ status }) => Boolean(status.revision),
    scopeNote: "a revision applies to all sites and nodes",
  },
  { name: "settings", title: "Settings", View: Settings, scopeNote: "these settings apply to the entire node" },
];

export function listPages(live: LiveEvent | null): Page[] {
  const pages = PAGES.filter(({ isAvailable }) => !isAvailable || (live !== null && isAvailable(live)));
  // With several sites or nodes, the Sites page comes first and is the default page.
  const status = live?.status;
  const nodes = status?.store?.members.length ?? status?.shared?.nodes.length ?? 1;
  pages.splice(nodes > 1 || (status?.site_count ?? 0) > 1 ? 0 : 1, 0, { name: "sites", title: "Sites", View: Sites });
  return pages;
}
