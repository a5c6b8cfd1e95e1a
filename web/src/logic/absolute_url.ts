// URL completion for the Explain form.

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
