// A site's health and certificate, derived from the node's status.

import type { Site, Status } from "./api_types.ts";
import { plural } from "./format.ts";

export interface Verdict {
  tone: "good" | "warn" | "bad" | "neutral";
  text: string;
  detail?: string;
}

/** Combine this node's last 30 s with the origins that any member reports as unreachable. */
export function describeHealth(site: Site, { origins, members, broken_sites }: Status): Verdict {
  const broken = broken_sites?.find((each) => each.site === site.name);
  if (broken?.is_down) return { tone: "bad", text: "down", detail: broken.reason };
  const down = members.filter(({ down_sites }) => down_sites?.includes(site.name));
  if (down.length) return { tone: "bad", text: "down", detail: `On node ${down.map(({ node }) => node).join(", ")}` };
  if (broken) return { tone: "warn", text: "at risk", detail: broken.reason };
  if (site.origins.length === 0) return { tone: "neutral", text: "no origin" };
  const own = origins.filter(({ url }) => site.origins.includes(url));
  const failing = own.filter(({ state, health }) => state !== "up" || health === "failing");
  const cutOff = members.filter(({ unreachable_origins }) => unreachable_origins.some((url) => site.origins.includes(url)));
  const detail = cutOff.length ? `Unreachable from node ${cutOff.map(({ node }) => node).join(", ")}` : "";
  if (failing.length === site.origins.length) return { tone: "bad", text: "failing", detail };
  if (failing.length || detail || own.some(({ health }) => health === "degraded")) return { tone: "warn", text: "degraded", detail };
  return own.some(({ health }) => health === "ok") ? { tone: "good", text: "ok" } : { tone: "neutral", text: "idle" };
}

/** Describe the certificate of the host that is worst off. */
export function describeCertificate({ hosts }: Site, https: Status["https"]): Verdict {
  if (!https || https.source === "off") return { tone: "neutral", text: "HTTP only" };
  if (https.source === "auto") return { tone: "neutral", text: "local CA" };
  const orders = https.acme?.filter(({ name }) => hosts.includes(name)) ?? [];
  const failed = orders.find(({ reason }) => reason);
  if (failed) return { tone: failed.has_certificate ? "warn" : "bad", text: failed.has_certificate ? "renewal failed" : "order failed", detail: failed.reason! };
  if (orders.some(({ has_certificate }) => !has_certificate)) return { tone: "warn", text: "ordering" };
  // Next to ACME, the local CA's certificate lists every host, but serves only those without another.
  const isLocal = (each: { from?: string } | undefined) => Boolean(each?.from?.startsWith("the local CA"));
  const found = hosts.map((host) => {
    const wildcard = host.replace(/^[^.]+/, "*");
    const covering = https.certificates.filter(({ names }) => host === "*" || names.includes(host) || names.includes(wildcard));
    return covering.sort((a, b) => Number(isLocal(a)) - Number(isLocal(b)) || b.days_left - a.days_left)[0];
  });
  if (found.includes(undefined)) return { tone: "bad", text: "missing", detail: `For ${hosts[found.indexOf(undefined)]}` };
  if (found.every(isLocal)) return { tone: "neutral", text: "local CA" };
  const { days_left, expiring_soon } = found.filter((each) => !isLocal(each)).sort((a, b) => a!.days_left - b!.days_left)[0]!;
  return days_left <= 0 ? { tone: "bad", text: "expired" } : { tone: expiring_soon ? "warn" : "good", text: `${plural(Math.floor(days_left), "day")} left` };
}
