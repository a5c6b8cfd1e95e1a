// Unsaved input that survives a visit to another page and a new login. It stays in memory, because
// a site can contain credentials.

import { useEffect, useState } from "react";

const drafts = new Map<string, unknown>();

addEventListener("beforeunload", (event) => drafts.size > 0 && event.preventDefault());

/** Like `useState`. The third result forgets the input before its component is unmounted. */
export function useDraft<T>(key: string, initial: T, isEdited: (draft: T) => boolean) {
  const [draft, setDraft] = useState((drafts.get(key) as T | undefined) ?? initial);
  useEffect(() => void (isEdited(draft) ? drafts.set(key, draft) : drafts.delete(key)), [draft]);
  return [draft, setDraft, () => drafts.delete(key)] as const;
}
