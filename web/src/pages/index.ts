// The page registry, in navigation order.

import type { ComponentType } from "react";
import type { LiveEvent, Site } from "../logic/api_types.ts";
import { type Coverage, type Range, RANGES, type Scope } from "../logic/scope.ts";
import { Cache } from "./cache.tsx";
import { Cluster } from "./cluster.tsx";
import { Configuration } from "./configuration.tsx";
import { Learning } from "./learning.tsx";
import { Overview } from "./overview.tsx";
import { Traffic } from "./traffic.tsx";

export interface PageProps {
  live: LiveEvent;
  query: URLSearchParams;
  scope: Scope;
  /** The site that `scope` names, or null for all sites. */
  site: Site | null;
}

export interface Page extends Coverage {
  name: string;
  title: string;
  /** Path data of a 24 by 24 outline icon. */
  icon: string;
  View: ComponentType<PageProps>;
}

const ALL_RANGES = Object.keys(RANGES) as Range[];

export const PAGES: Page[] = [
  {
    name: "overview", title: "Overview", View: Overview, icon: "M4 4h7v9H4zM15 4h5v5h-5zM15 13h5v7h-5zM4 17h7v3H4z",
    sites: "any", nodes: "all", ranges: ALL_RANGES, sitePeriod: "Since startup",
  },
  {
    name: "traffic", title: "Traffic", View: Traffic, icon: "M3 12h4l3-8 4 16 3-8h4",
    sites: "any", nodes: "any", ranges: ALL_RANGES,
  },
  {
    name: "cache", title: "Cache", View: Cache, icon: "M12 3l9 5-9 5-9-5zM3 12l9 5 9-5M3 16l9 5 9-5",
    sites: "any", nodes: "own", ranges: "Current state",
  },
  {
    name: "cluster", title: "Cluster", View: Cluster, icon: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3",
    sites: "all", nodes: "all", ranges: "Current state",
  },
  {
    name: "learning", title: "Learning", View: Learning, icon: "M3 18l6-6 4 3 8-9M15 6h6v6",
    sites: "all", nodes: "any", ranges: ALL_RANGES,
  },
  {
    name: "configuration", title: "Configuration", View: Configuration, icon: "M4 7h9M17 7h3M4 17h3M11 17h9M13 4h4v6h-4zM7 14h4v6H7z",
    sites: "all", nodes: "all", ranges: "Current state",
  },
];
