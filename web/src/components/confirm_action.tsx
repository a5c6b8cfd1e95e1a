// Confirmation dialog for an admin action. It shows the effect and the equivalent CLI command, and
// requires typed confirmation for an irreversible action.

import { type ReactNode, useEffect, useRef, useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import { Command } from "./cli_command.tsx";
import { ErrorNotice } from "./prose.tsx";

export interface Action {
  title: string;
  /** The effect of the action, in one or two sentences. */
  text: string;
  details?: ReactNode;
  command: string;
  button: string;
  path: string;
  body: unknown;
  /** Text that the user must type to confirm. Set it for irreversible actions. */
  confirmText?: string;
}

export function Dialog({ title, onClose, children }: { title: string; onClose: () => void; children: ReactNode }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current!.showModal(), []);
  return (
    <dialog ref={dialog} aria-label={title} onClose={onClose}>
      <div className="form">
        <div className="dialog-head">
          <h2>{title}</h2>
          <button type="button" className="quiet" onClick={() => dialog.current!.close()}>Close</button>
        </div>
        {children}
      </div>
    </dialog>
  );
}

/** `onEnd` receives a message if the action succeeded, or an empty string if it was canceled. */
export function ActionDialog({ action, onEnd }: { action: Action; onEnd: (done: string) => void }) {
  return (
    <Dialog title={action.title} onClose={() => onEnd("")}>
      <ActionForm action={action} onDone={() => onEnd(`${action.title}: done`)} />
    </Dialog>
  );
}

export function ActionForm({ action, onDone }: { action: Omit<Action, "title">; onDone: () => void }) {
  const [typed, setTyped] = useState("");
  const [errorText, setErrorText] = useState("");
  const [isRunning, setRunning] = useState(false);
  const run = () => {
    setRunning(true);
    setErrorText("");
    callApi(action.path, action.body).then(onDone, (error: Error) => { setErrorText(error.message); setRunning(false); });
  };
  const isReady = action.confirmText === undefined || typed === action.confirmText;
  return (
    <form className="fields" onSubmit={(event) => { event.preventDefault(); run(); }}>
      <p>{action.text}</p>
      {action.details}
      <Command text={action.command} />
      <ErrorNotice text={errorText} />
      {action.confirmText !== undefined && (
        <label className="block">
          <span>Type <b>{action.confirmText}</b> to confirm. This cannot be undone.</span>
          <input value={typed} onChange={(event) => setTyped(event.target.value)} autoComplete="off" />
        </label>
      )}
      <button type="submit" className={action.confirmText === undefined ? "main" : "danger"} disabled={!isReady || isRunning}>
        {isRunning ? "Applying…" : action.button}
      </button>
    </form>
  );
}
