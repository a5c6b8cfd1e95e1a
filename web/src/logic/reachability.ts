// Whether visitors can reach a site on this node, and the operator's next steps.
//
// The node cannot see a firewall, NAT or a proxy in front of it. A result therefore never claims
// more than that the node is ready, and an address of another host is not an error.

import type { PublicHost, Reachability, Site, Status } from "./api_types.ts";
import { capitalize, toDestination } from "./format.ts";
import { quote } from "./shell_quote.ts";
import { describeCertificate } from "./site_health.ts";

type Result = ReturnType<typeof describeCertificate>;

export interface Step {
  text: string;
  command?: string;
}

export interface Assessment extends Result {
  checks: [name: string, text: string][];
  steps: Step[];
}

const OWN_NAME = /(^|\.)localhost$|^127\.[\d.]+$|^\[?::1\]?$/;
const list = (items: string[]) => items.map((item) => `\`${item}\``).join(", ");
const isUnresolved = ({ name, addresses }: PublicHost) => addresses.length === 0 && !name.includes("*");
const hasTrustedSource = ({ https }: Status) => https?.source === "acme" || https?.source === "files";

export function assess(site: Site, report: Reachability, status: Status): Assessment {
  const { listeners, public_hosts: hosts, has_proxy } = report;
  const open = listeners.filter(({ is_loopback }) => !is_loopback);
  const checks: Assessment["checks"] = [
    ["Listens on", list(listeners.map(({ address }) => address)) + (open.length ? "" : ", which only programs on this host can reach.")],
    ...hosts.map((host): [string, string] => ["DNS", describeDns(host)]),
    ["HTTPS", describeHttps(site, report, status)],
  ];
  const unresolved = hosts.filter(isUnresolved).map(({ name }) => name);
  const steps: Step[] = unresolved.length ? [{ text: `At your DNS provider, add an A or AAAA record for ${list(unresolved)} with the public address of ${has_proxy ? "the proxy" : "this host"}. Wait until it appears here.` }] : [];
  const result = (tone: Result["tone"], text: string, detail: string) => ({ tone, text, detail, checks, steps });
  const unknown = "The node cannot see a firewall, NAT or proxy in front of it, so open the site from another network to be sure.";

  const broken = status.broken_sites?.find((each) => each.site === site.name && each.is_down);
  if (broken) {
    steps.unshift({ text: `${capitalize(broken.reason)}.` });
    return result("bad", "site is down", "It recovers when the cause is gone.");
  }
  if (site.hosts.every((host) => OWN_NAME.test(host))) {
    return open.length
      ? result("warn", "trial site, exposed", "Any client that reaches the node can request this site by its name. Remove it, or restrict it on the Access tab.")
      : result("neutral", "this host only", "This is a trial site. To serve visitors, add a site with a public domain name.");
  }
  if (has_proxy) return result("neutral", "behind a proxy", "`edge.trusted_proxies` is set. The node cannot check that the proxy is public, or that it forwards this site.");
  if (hosts.length === 0) {
    const detail = "For HTTPS that browsers trust, a site needs a public domain name in its hosts, or your own certificate.";
    if (open.length) return result("neutral", "no public name", `${detail} ${unknown}`);
    steps.push(...listRestartSteps(report, status, listeners[0]!.port, false));
    return result("neutral", "this host only", detail);
  }
  const hasPort = open.some(({ port }) => port === 443);
  if (!hasPort || !hasTrustedSource(status)) {
    steps.push({ text: "Allow TCP ports 80 and 443 and UDP port 443 in your firewall. With a router or a container, forward them to the node." });
    // A service with a certificate on another port usually has a port mapping.
    if (open.length && hasTrustedSource(status) && !report.command) return result("neutral", "not on port 443", unknown);
    steps.push(...listRestartSteps(report, status, hasPort ? 0 : 443, !hasTrustedSource(status)));
    const text = !open.length ? "this host only" : hasPort ? "no trusted certificate" : "not on port 443";
    return result("warn", text, "Visitors cannot open this site directly over HTTPS yet. If a proxy in front of the node serves them, set `edge.trusted_proxies` to its address instead of following these steps.");
  }
  const certificate = describeCertificate(site, status.https);
  if (certificate.tone === "bad" || certificate.text === "local CA") {
    const text = status.https?.source === "acme"
      ? "Check that the DNS records lead to this node, and that port 80 or 443 is open to the internet. If `https.names` is set, it must list these hosts."
      : "Add a valid certificate for these hosts to the files of `https.certificates`.";
    steps.push({ text });
    return result("bad", "no trusted certificate", "Browsers show a warning instead of this site.");
  }
  if (unresolved.length) return result("warn", "no DNS record", "The node's resolver finds no address, so visitors probably find none either.");
  if (certificate.text === "ordering") return result("warn", "ordering a certificate", "This usually takes less than a minute.");
  const isOwn = hosts.every(({ addresses }) => addresses.some(({ is_own, is_global }) => is_own && is_global));
  return isOwn ? result("good", "node is ready", unknown) : result("neutral", "node is ready, DNS unconfirmed", unknown);
}

function describeDns(host: PublicHost): string {
  const { name, addresses } = host;
  if (addresses.length === 0) return `\`${name}\` ${isUnresolved(host) ? "does not resolve on this host" : "is a wildcard, and is not looked up"}.`;
  const own = addresses.filter(({ is_own }) => is_own).length;
  const owner = own === addresses.length ? "which is this host" : `which is not ${own ? "only " : ""}this host. That is correct only if it is your NAT address, proxy or another node`;
  const scope = addresses.some(({ is_global }) => is_global) ? "" : " It is not a public address; visitors may get a different one.";
  return `\`${name}\` resolves to ${list(addresses.map(({ address }) => address))}, ${owner}.${scope}`;
}

function describeHttps(site: Site, { redirects_to_https }: Reachability, { https }: Status): string {
  const { text, detail } = describeCertificate(site, https);
  if (text === "HTTP only") return "Off.";
  const redirect = redirects_to_https ? " HTTP redirects to HTTPS." : "";
  if (text === "local CA") return `The certificate is from the node's own CA, so browsers show a warning.${redirect}`;
  const retry = https?.acme?.find(({ name, reason }) => reason && site.hosts.includes(name))?.next_try_at;
  const source = https?.source === "acme" ? "ACME certificate" : "Certificate file (the node cannot tell whether browsers trust it)";
  return `${source}: ${text}.${detail ? ` ${detail}.` : ""}${retry ? ` Next attempt: ${new Date(retry).toLocaleString("en-GB")}.` : ""}${redirect}`;
}

/** Return how to listen on `port` of all addresses (0: no change), and how to enable ACME. */
function listRestartSteps(report: Reachability, { members }: Status, port: number, needsAcme: boolean): Step[] {
  const { command, config_file, needs_dns_challenge } = report;
  const steps: Step[] = [];
  const exposure = port ? " Other hosts can then reach every site of this node, including trial sites, and its object API. The dashboard's address does not change." : "";
  const terms = " ACME orders certificates from Let's Encrypt by default, and accepts its terms.";
  if (port === 443 && command && !report.may_bind_low_ports) {
    steps.push({
      text: "Permit ports 80 and 443 without root. Every user of the host can then listen on ports from 80 upward, so on a shared host, use the systemd service instead. To keep it after a reboot, add the setting to a file in `/etc/sysctl.d`.",
      command: "sudo sysctl -w net.ipv4.ip_unprivileged_port_start=80",
    });
  }
  // A flag would enable ACME on only one node of a cluster.
  const usesFlag = needsAcme && command !== null && members.length < 2 && !needs_dns_challenge;
  if (command && (port || usesFlag)) {
    const flags = { ...(port ? { "--edge": `:${port}` } : {}), ...(usesFlag ? { "--tls": "acme" } : {}) };
    steps.push({
      text: `Stop the node with Ctrl-C, and start it again with this command, in the same directory and environment. It keeps its sites.${exposure}${usesFlag ? terms : ""}`,
      command: [command.program, ...replaceFlags(command.arguments, flags).map((arg) => (/^[\w./:=,-]+$/.test(arg) ? arg : quote(arg)))].join(" "),
    });
  } else if (port) {
    const where = config_file ? `set \`bind = ":${port}"\` under \`[edge]\` in \`${config_file}\`` : `add \`--edge :${port}\` to the node's command`;
    steps.push({ text: `Unless port ${port} is forwarded to the node, ${where}. Then stop and start the node.${port === 443 && !report.may_bind_low_ports ? " It needs `CAP_NET_BIND_SERVICE` for that port." : ""}${exposure}` });
  }
  if (needsAcme && !usesFlag) {
    const wildcard = needs_dns_challenge ? " A site has a wildcard host, which also requires `[acme_dns]` or `[zone]`." : "";
    steps.push({ text: `On the Configuration page, set \`certificates = "acme"\` under \`[https]\`. A \`--tls\` flag would override it.${wildcard}${terms}` });
  }
  return steps;
}

function replaceFlags(args: string[], flags: Record<string, string>): string[] {
  const keys: Record<string, string> = { "--edge": "edge.bind", "--tls": "https.certificates" };
  const prefixes = Object.keys(flags).flatMap((flag) => [`${flag}=`, `--set=${keys[flag]}=`]);
  const isReplaced = (text: string) => prefixes.some((prefix) => text.startsWith(prefix));
  const startsPair = (at: number) => !args[at]?.includes("=") && isReplaced(`${args[at]}=${args[at + 1]}`);
  return [...args.filter((arg, at) => !isReplaced(arg) && !startsPair(at) && !startsPair(at - 1)), ...Object.entries(flags).flat()];
}

/** Return the scheme and authority that visitors probably use. The port is part of a cache key. */
export function guessBaseUrl({ hosts, public_url }: Site, { listeners, public_hosts, has_proxy, redirects_to_https }: Reachability, status: Status): string {
  if (public_url) return public_url;
  const names = [...public_hosts.map(({ name }) => name), ...hosts];
  const host = names.find((name) => !name.includes("*")) ?? (names[0] === "*" ? "localhost" : names[0]!.replace("*", "www"));
  const isPublic = public_hosts.length > 0;
  if (isPublic && (has_proxy || hasTrustedSource(status))) return `https://${host}`;
  const { port } = listeners[0]!;
  const isSecure = redirects_to_https || port === 443 || status.https?.source === "files";
  return `${isSecure ? "https" : "http"}://${host}${isPublic || port === (isSecure ? 443 : 80) ? "" : `:${port}`}`;
}

/** Return a request that reaches the site on this node before its DNS records exist. */
export function makeTestCommand(site: Site, report: Reachability, status: Status): string {
  // `localhost` stands for the public URL, and needs no certificate.
  const isTrial = site.public_url && !hasTrustedSource(status) && site.hosts.some((host) => host === "localhost" || host === "*");
  const base = isTrial ? `http://localhost:${report.listeners[0]!.port}` : guessBaseUrl(site, report, status);
  const url = status.https?.source === "off" ? base.replace("https:", "http:") : base;
  const trust = url.startsWith("https:") && describeCertificate(site, status.https).text === "local CA" ? `--cacert ${quote(report.ca_file)} ` : "";
  return `curl -sSD - -o /dev/null ${trust}--connect-to ${quote(`::${toDestination(status.edge.address)}`)} ${quote(`${url}/`)}`;
}
