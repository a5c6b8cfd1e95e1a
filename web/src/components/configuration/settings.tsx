// The node's effective configuration and the source of each value.

import { useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { Settings as Document } from "../../logic/api_types.ts";
import { setQuery } from "../../logic/hash_router.ts";
import { Command } from "../cli_command.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";
import { Name, Table } from "../table.tsx";

export function Settings({ query }: { query: URLSearchParams }) {
  const [found, setFound] = useState<Document["settings"] | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => {
    callApi<Document>("settings").then(
      ({ settings }) => setFound(settings), (error: Error) => setErrorText(error.message),
    );
  }, []);
  const text = (query.get("find") ?? "").toLowerCase();
  const showDefaults = query.get("all") === "1";
  const shown = (found ?? []).filter(
    (row) => (showDefaults || text || row.source !== "default") && `${row.path} ${row.value} ${row.text}`.toLowerCase().includes(text),
  );
  return (
    <>
      <form className="filters" onSubmit={(event) => event.preventDefault()}>
        <label className="long">
          Search
          <input defaultValue={text} placeholder="timeout" onChange={(event) => setQuery({ find: event.target.value })} />
        </label>
        <label className="check">
          <input type="checkbox" checked={showDefaults} onChange={(event) => setQuery({ all: event.target.checked ? "1" : "" })} />
          Include defaults
        </label>
      </form>
      <ErrorNotice text={errorText} />
      {found && (
        <Table
          caption={showDefaults || text ? `${shown.length} settings` : `${shown.length} settings are set explicitly`}
          columns={["Setting", "Value", "Source", "Change requires"]} textColumns={[1, 2, 3]} wideColumns={[2, 3]} isProse
          action={<Command text="neurocache ctl config show" />}
          empty="No settings match"
          rows={shown.map((row) => ({
            key: row.path,
            cells: [
              <><Name text={row.path} /><span className="muted block"><Prose text={row.text} /></span></>,
              <code>{row.value}</code>, row.source, row.is_live ? "reload" : "restart",
            ],
          }))}
        />
      )}
    </>
  );
}
