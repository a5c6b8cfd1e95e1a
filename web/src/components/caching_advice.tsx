// Why pages and assets are not cached, with the evidence and a dialog to confirm the offered rule.

import { useEffect, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { SiteAdvice, AdviceList, Pushed, SiteEditRequest, SiteTable } from "../logic/api_types.ts";
import { latency, plural } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { LoginHint } from "./cli_command.tsx";
import { Diff } from "./config_diff.tsx";
import { ActionForm, Dialog } from "./confirm_action.tsx";
import { ErrorNotice, Prose } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

/** The advice for one site, or for all if `site` is empty. Renders nothing if there is none. */
export function CachingAdvice({ site }: { site: string }) {
  const { data } = usePoll<AdviceList>(`advice?${new URLSearchParams({ site })}`, 5_000);
  // The dialog keeps its own copy, so that new samples cannot change the rule under review.
  const [reviewed, setReviewed] = useState<SiteAdvice | null>(null);
  const [done, setDone] = useState("");
  const finish = (name: string) => {
    setDone(`Pushed a revision for site ${name}. You can roll it back on the Configuration page.`);
    setReviewed(null);
  };
  return (
    <>
      {done && <p className="notice good" role="status">{done}</p>}
      {data && data.advice.length + data.warnings.length > 0 && (
        <section className="card advice" aria-label="Caching advice">
          <div className="card-head"><h2>Caching advice</h2><span className="muted">Estimated from samples of all nodes</span></div>
          <ul tabIndex={0}>
            {data.warnings.map((text) => <li key={text}><p className="warn"><Prose text={text} /></p></li>)}
            {data.advice.map((advice, index) => (
              <li key={index}>
                <p><b>{advice.site}:</b> <Prose text={advice.text} /></p>
                <p className="muted"><Prose text={advice.evidence} /> {describeCost(advice)}</p>
                <p><Prose text={advice.action} /></p>
                {advice.fix && <button type="button" onClick={() => setReviewed(advice)}>Review the rule</button>}
              </li>
            ))}
            {data.gaps.map(({ node, error }) => <li key={`gap ${node}`}><p className="muted"><Prose text={`The samples of node ${node} are missing: ${error}`} /></p></li>)}
          </ul>
        </section>
      )}
      {reviewed && (
        <Dialog title={`Cache the ${reviewed.kind} of ${reviewed.site}`} onClose={() => setReviewed(null)}>
          <Review advice={reviewed} onDone={() => finish(reviewed.site)} />
        </Dialog>
      )}
    </>
  );
}

function describeCost({ origin_s, period_s }: SiteAdvice): string {
  const period = period_s < 7_200 ? plural(Math.ceil(period_s / 60) || 1, "minute") : plural(Math.round(period_s / 3_600), "hour");
  return `Caching would have saved up to ${latency(origin_s)} of origin time in ${period}.`;
}

function Review({ advice, onDone }: { advice: SiteAdvice; onDone: () => void }) {
  const { can_operate } = useSession();
  const [plan, setPlan] = useState<{ request: SiteEditRequest; preview: Pushed } | null>(null);
  const [errorText, setErrorText] = useState("");
  useEffect(() => {
    if (can_operate) planEdit(advice).then(setPlan, (error: Error) => setErrorText(error.message));
  }, [advice, can_operate]);
  if (!can_operate || errorText) {
    return (
      <>
        <Diff lines={advice.fix!.lines} />
        {can_operate ? <ErrorNotice text={errorText} /> : <LoginHint purpose="add this rule" />}
      </>
    );
  }
  if (!plan) return <p className="muted">Checking…</p>;
  const action = {
    text: "The rule becomes a new revision on all nodes.",
    details: <><p><Prose text={`${advice.evidence} ${advice.action}`} /></p><Diff lines={plan.preview.lines} /></>,
    command: "neurocache ctl config push FILE",
    button: "Add the rule", path: "config/site", body: plan.request,
  };
  return <ActionForm action={action} onDone={onDone} />;
}

async function planEdit({ site: name, fix }: SiteAdvice) {
  const { revision, site } = await callApi<SiteTable>("advice/site", { site: name, rule: fix!.rule, values: fix!.values });
  const request = { base: revision, name, site, note: `caching advice: ${fix!.rule}` };
  return { request, preview: await callApi<Pushed>("config/site", { ...request, dry_run: true }) };
}
