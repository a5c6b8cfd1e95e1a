// Dialog that blocks a client by adding a deny rule to the configuration.

import { useEffect, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { BlockRequest, Pushed } from "../../logic/api_types.ts";
import { findNetwork } from "../../logic/client_network.ts";
import { useSession } from "../../logic/session.ts";
import { Command, LoginHint } from "../cli_command.tsx";
import { Diff } from "../config_diff.tsx";
import { ActionForm, Dialog } from "../confirm_action.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";

const NOTE_LENGTH_MAX = 200;

/** A client to block: an IP address or network, or a part of the `User-Agent` header. */
export interface BlockTarget {
  key: "networks" | "user_agents";
  value: string;
}

interface Props {
  target: BlockTarget;
  /** Site name; empty for all sites. */
  site: string;
  hasClusterConfig: boolean;
  onEnd: (done: string) => void;
}

export function BlockDialog({ target: selected, ...others }: Props) {
  const { can_operate } = useSession();
  const [isNetwork, setNetwork] = useState(false);
  const props = { ...others, target: isNetwork ? { ...selected, value: findNetwork(selected.value) } : selected };
  return (
    <Dialog title={`Block ${props.target.value}`} onClose={() => props.onEnd("")}>
      {selected.key === "networks" && (
        <label className="check"><input type="checkbox" checked={isNetwork} onChange={(event) => setNetwork(event.target.checked)} />Block its whole network</label>
      )}
      {props.hasClusterConfig && can_operate && <BlockForm key={props.target.value} {...props} />}
      {props.hasClusterConfig && !can_operate && <LoginHint purpose="block a client" />}
      {!props.hasClusterConfig && (
        <>
          <p>This node has no revision to edit. Add this rule to the site in its file, above its other client rules, and reload:</p>
          <pre className="lines">{`[[site.client]]\n${props.target.key} = [${JSON.stringify(props.target.value)}]\naction = "deny"`}</pre>
          <Command text="neurocache ctl config reload" />
        </>
      )}
    </Dialog>
  );
}

function BlockForm({ target, site, onEnd }: Props) {
  const [plan, setPlan] = useState<{ request: BlockRequest; preview: Pushed } | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => void planBlock(target, site).then(setPlan, (error: Error) => setErrorText(error.message)), [target.value, site]);
  if (!plan) return errorText ? <ErrorNotice text={errorText} /> : <p className="muted">Checking…</p>;
  const action = {
    text: `Matching requests to ${site || "any site"} get status 403 on all nodes. The change is a new revision without a canary phase, and you can roll it back on the Configuration page.`,
    details: <><Diff lines={plan.preview.lines} />{plan.preview.replay.map((line) => <p key={line}><Prose text={line} /></p>)}</>,
    command: "neurocache ctl config push FILE --canary 0s",
    button: "Block on all nodes", path: "config/block", body: plan.request,
  };
  return <ActionForm action={action} onDone={() => onEnd(`Pushed a revision that blocks ${target.value}.`)} />;
}

async function planBlock(target: BlockTarget, site: string) {
  // A canary would count the new 403 responses as failures.
  const note = `block ${target.value.replace(/[^ -~]/g, "?")}`.slice(0, NOTE_LENGTH_MAX);
  const request: BlockRequest = { [target.key]: [target.value], ...(site && { name: site }), canary_s: 0, note };
  return { request, preview: await callApi<Pushed>("config/block", { ...request, dry_run: true }) };
}
