// URL completion for the Explain and Purge forms.

/**
 * Turn a path or a URL without a scheme into an absolute URL. The missing parts come from `known`,
 * the most requested URLs in descending order, so that the result matches real traffic.
 */
export function completeUrl(typed: string, known: string[]): string {
  const text = typed.trim();
  if (!text || /^\w+:\/\//.test(text)) return text;
  const sites = known.map((url) => /^https?:\/\/[^/]+/.exec(url)?.[0] ?? "").filter(Boolean);
  if (text.startsWith("/")) return `${sites[0] ?? "http://localhost"}${text}`;
  const host = text.split("/", 1)[0];
  const site = sites.find((each) => each.split("://")[1] === host);
  return `${site?.split("://")[0] ?? "http"}://${text}`;
}

/** Return a path's URL on each host, without a port and with the node's, because a cache key includes the port. */
export function expandPath(text: string, hosts: string[], ports: number[]): string[] {
  if (!text.startsWith("/") || hosts.length === 0) return [text];
  const suffixes = ["", ...ports.filter((port) => port !== 80 && port !== 443).map((port) => `:${port}`)];
  const authorities = hosts.flatMap((host) => (/:\d+$/.test(host) ? host : suffixes.map((suffix) => host + suffix)));
  return [...new Set(authorities)].map((authority) => `http://${authority}${text}`);
}
