// Where visitors of a page go next, as the node has learned it. Each row leads on from there.

import { useEffect, useState } from "react";
import { ask } from "../logic/api.ts";
import type { Successors } from "../logic/documents.ts";
import { percent } from "../logic/format.ts";
import { Share, Table } from "./table.tsx";
import { Url } from "./url.tsx";

const ROWS = 8;

interface Props {
  url: string;
  makeLink: (url: string) => string;
  /** Shown also while nothing is known. */
  isFirst?: boolean;
}

export function Next({ url, makeLink, isFirst }: Props) {
  const [found, setFound] = useState<Successors["successors"]>([]);
  useEffect(() => {
    let isOpen = true;
    ask<Successors>("prediction/next", { url }).then(
      ({ successors }) => isOpen && setFound(successors), () => isOpen && setFound([]),
    );
    return () => { isOpen = false; };
  }, [url]);
  if (found.length === 0 && !isFirst) return null;
  return (
    <section className="card">
      <Table
        caption={`After ${url.replace("http://", "")} visitors ask for`}
        columns={["URL", "Likely", "In the cache"]}
        empty="Nothing is known yet: it takes some visitors who go on from here"
        rows={found.slice(0, ROWS).map((row) => ({
          key: row.url,
          cells: [
            <Url text={row.url} href={makeLink(row.url)} />,
            <Share ratio={row.share} text={percent(row.share)} />,
            row.state === "missing" ? "no" : "yes",
          ],
        }))}
      />
    </section>
  );
}
