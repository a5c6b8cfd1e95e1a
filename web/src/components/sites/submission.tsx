// The steps that every change of a site takes: a dry run, the review of its diff, and the rollout.

import { useEffect, useState } from "react";
import { ApiError, callApi } from "../../logic/admin_api_client.ts";
import type { Pushed, Revisions, SiteEditRequest } from "../../logic/api_types.ts";
import type { FieldError } from "../../logic/config_errors.ts";
import { capitalize } from "../../logic/format.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { useLive } from "../../logic/node_state_stream.ts";
import { Diff } from "../config_diff.tsx";
import { Dialog } from "../confirm_action.tsx";
import { ErrorNotice, Prose } from "../prose.tsx";
import { RolloutStatus, useIsSingleNode } from "../rollout_status.tsx";
import { usePoll } from "../use_poll.ts";

const NOTE_LENGTH_MAX = 200;

interface Plan {
  title: string;
  request: SiteEditRequest;
  preview: Pushed;
  /** What happens to the cached responses. */
  cacheNote: string;
}

export const isConflict = (error: Error | null) => error instanceof ApiError && error.status === 409;

/** `onActive` is called once this node serves the change. The caller renders `view`. */
export function useSubmission(onActive: (request: SiteEditRequest, number: number) => void) {
  const [plan, setPlan] = useState<Plan | null>(null);
  const [number, setNumber] = useState(0);
  const [isChecking, setChecking] = useState(false);
  const [error, setError] = useState<Error | null>(null);
  const end = (failure: Error | null) => { setPlan(null); setNumber(0); setError(failure); };
  const succeed = (active: number) => { end(null); onActive(plan!.request, active); };
  const review = async (title: string, prepare: () => Promise<{ request: SiteEditRequest; cacheNote?: string }>) => {
    setChecking(true);
    setError(null);
    try {
      const { request, cacheNote = "" } = await prepare();
      setPlan({ title, request, cacheNote, preview: await callApi<Pushed>("config/site", { ...request, dry_run: true, canary_s: 0 }) });
    } catch (failure) {
      setError(failure as Error);
    }
    setChecking(false);
  };
  const view = plan && (number
    ? <Progress number={number} onActive={() => succeed(number)} onAborted={end} />
    : <Review plan={plan} onPushed={(pushed) => (pushed ? setNumber(pushed) : succeed(plan.request.base))} onEnd={end} />);
  return { review, view, error, setError, isBusy: isChecking || number > 0 };
}

function Review({ plan: { title, request, preview, cacheNote }, onPushed, onEnd }: { plan: Plan; onPushed: (number: number) => void; onEnd: (error: Error | null) => void }) {
  const [errorText, setErrorText] = useState("");
  const [isRunning, setRunning] = useState(false);
  const isSingle = useIsSingleNode();
  const skipLabel = isSingle ? "Skip the origin check" : "Skip the origin check and the canary phase";
  const apply = (form: FormData) => {
    setRunning(true);
    const options = { note: form.get("note"), canary_s: form.has("skip") ? 0 : undefined };
    callApi<Pushed>("config/site", { ...request, ...options }).then(({ number }) => onPushed(number), (error: Error) => {
      setRunning(false);
      if (isConflict(error)) onEnd(error);
      else setErrorText(error.message.replace("add `--canary 0s`", `select “${skipLabel}”`));
    });
  };
  return (
    <Dialog title={title} onClose={() => isRunning || onEnd(null)}>
      <form className="fields" onSubmit={(event) => { event.preventDefault(); apply(new FormData(event.currentTarget)); }}>
        <p>This creates a revision{!isSingle && " for all nodes"}. You can roll it back on the Configuration page.</p>
        {preview.warnings?.map((text) => <p key={text} className="notice warning"><Prose text={`${capitalize(text)}.`} /></p>)}
        <Diff lines={preview.lines} />
        {preview.replay.map((line) => <p key={line}>On this node, <Prose text={line} /></p>)}
        {cacheNote && <p className="notice"><Prose text={cacheNote} /></p>}
        <label className="block">Note for the history<input name="note" maxLength={NOTE_LENGTH_MAX} defaultValue={title.slice(0, NOTE_LENGTH_MAX)} /></label>
        <label className="check"><input type="checkbox" name="skip" defaultChecked={request.canary_s === 0} />{skipLabel}</label>
        <ErrorNotice text={errorText} />
        <button type="submit" className={request.remove ? "danger" : "main"} disabled={isRunning}>{isRunning ? "Applying…" : request.remove ? "Remove now" : "Apply"}</button>
      </form>
    </Dialog>
  );
}

function Progress({ number, onActive, onAborted }: { number: number; onActive: () => void; onAborted: (error: Error) => void }) {
  const { data, errorText } = usePoll<Revisions>("config/history", 500);
  const own = Number(useLive().event?.status.id);
  useEffect(() => {
    const row = data?.revisions.find((each) => each.number === number);
    if (!row || row.state === "rolling_out") return;
    if (row.state === "aborted") onAborted(new Error(`Revision ${number} was aborted: ${row.decision}`));
    else if (data!.nodes.some(({ node, revision }) => node === own && revision >= number)) onActive();
  }, [data]);
  return (
    <>
      <ErrorNotice text={errorText} />
      {data && <RolloutStatus revisions={data} />}
      {data?.step === "canary" && <a href={makeHref("configuration")}>Abort it on the Configuration page</a>}
    </>
  );
}

export function ErrorSummary({ errors }: { errors: FieldError[] }) {
  return errors.length > 0 && (
    <div className="notice error" role="alert">
      {errors.map(({ key, text }, index) => <p key={index}>{key && <b>{key}: </b>}<Prose text={text} /></p>)}
    </div>
  );
}
