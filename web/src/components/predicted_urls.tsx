// Table of the URLs that clients are predicted to request after a given URL.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { Successors } from "../logic/api_types.ts";
import { percent } from "../logic/format.ts";
import { RatioBar, Table } from "./table.tsx";
import { Url } from "./url_link.tsx";

const ROWS = 8;

interface Props {
  url: string;
  makeLink: (url: string) => string;
}

export function NextRequests({ url, makeLink }: Props) {
  const [found, setFound] = useState<Successors["successors"]>([]);
  useEffect(() => {
    let isMounted = true;
    callApi<Successors>("prediction/next", { url }).then(
      ({ successors }) => isMounted && setFound(successors), () => isMounted && setFound([]),
    );
    return () => { isMounted = false; };
  }, [url]);
  if (found.length === 0) return null;
  return (
    <Table
      caption={`Predicted next requests after ${url.replace("http://", "")}`}
      columns={["URL", "Probability", "Cached"]}
      empty=""
      rows={found.slice(0, ROWS).map((row) => ({
        key: row.url,
        cells: [
          <Url text={row.url} href={makeLink(row.url)} />,
          <RatioBar ratio={row.share} text={percent(row.share)} />,
          row.state === "missing" ? "no" : "yes",
        ],
      }))}
    />
  );
}
