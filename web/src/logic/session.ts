// Who looks, and whether he may change something. A link of `neurocache ctl dashboard` carries a code
// behind the `#`, where no log and no other site sees it; it is exchanged once, for a cookie and a proof.

import { useSyncExternalStore } from "react";
import { ask, keepProof } from "./api.ts";
import type { Opened, Session } from "./documents.ts";

export interface SessionState extends Session {
  /** Why a link did not work. */
  fault: string;
}

let state: SessionState = {
  can_read: true, can_purge: false, can_operate: false, is_local: true, fault: "",
};
const listeners = new Set<() => void>();

const CODE = /^#code=([\w-]+)$/;

// A link may also be opened in a tab that shows the dashboard already.
addEventListener("hashchange", () => {
  if (CODE.test(location.hash)) void openSession();
});

export async function openSession(): Promise<void> {
  const code = CODE.exec(location.hash)?.[1];
  let fault = "";
  if (code !== undefined) {
    location.replace("#/");
    try {
      keepProof((await ask<Opened>("session", { code })).proof);
    } catch (error) {
      fault = (error as Error).message;
    }
  }
  const session = await ask<Session>("session").catch(() => state);
  state = { ...session, fault };
  for (const listener of listeners) listener();
}

export function useSession(): SessionState {
  return useSyncExternalStore(
    (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    () => state,
  );
}
