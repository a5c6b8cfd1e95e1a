// Confirmation form for an admin action. It shows the effect and the equivalent CLI command, and
// requires typed confirmation for an irreversible action.

import { useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import { Command } from "./cli_command.tsx";

export interface Action {
  title: string;
  /** The effect of the action, in one or two sentences. */
  text: string;
  command: string;
  button: string;
  path: string;
  body: unknown;
  /** Text that the user must type to confirm. Set it for irreversible actions. */
  confirmText?: string;
}

interface Props {
  action: Action;
  onEnd: (done: string) => void;
}

export function ActionForm({ action, onEnd }: Props) {
  const [typed, setTyped] = useState("");
  const [errorText, setErrorText] = useState("");
  const [isRunning, setRunning] = useState(false);
  const run = () => {
    setRunning(true);
    setErrorText("");
    callApi(action.path, action.body).then(
      () => onEnd(`${action.title}: done`),
      (error: Error) => { setErrorText(error.message); setRunning(false); },
    );
  };
  const isReady = action.confirmText === undefined || typed === action.confirmText;
  return (
    <form
      className="card form action" aria-label={action.title}
      onSubmit={(event) => { event.preventDefault(); run(); }}
    >
      <h2>{action.title}</h2>
      <p>{action.text}</p>
      <Command text={action.command} />
      {errorText && <p className="notice error" role="alert">{errorText}</p>}
      {action.confirmText !== undefined && (
        <label className="block">
          <span>Type <b>{action.confirmText}</b> to confirm. This cannot be undone.</span>
          <input value={typed} onChange={(event) => setTyped(event.target.value)} autoComplete="off" autoFocus />
        </label>
      )}
      <div className="buttons">
        <button type="submit" className={action.confirmText === undefined ? "" : "danger"} disabled={!isReady || isRunning}>
          {isRunning ? "Applying…" : action.button}
        </button>
        <button type="button" className="quiet" onClick={() => onEnd("")}>Cancel</button>
      </div>
    </form>
  );
}
