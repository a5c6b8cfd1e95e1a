// A URL that links to its explanation on the Cache page, or to `href`. A long URL wraps after the host first.

import { makeHref } from "../logic/hash_router.ts";

export function Url({ text, href }: { text: string; href?: string }) {
  const [, scheme, host, path] = /^(https?:\/\/)([^/]*)(.*)$/s.exec(text) ?? [];
  if (host === undefined) return <>{text}</>;
  return (
    <a href={href ?? makeHref("cache", { url: text })}>
      {scheme === "https://" && scheme}{host}<wbr />{path}
    </a>
  );
}
