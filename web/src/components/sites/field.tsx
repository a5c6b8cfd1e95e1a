// The label, help text and errors around one input of a site's form.

import { createContext, type ReactNode, useContext, useEffect, useId } from "react";
import type { FieldError } from "../../logic/config_errors.ts";
import { capitalize } from "../../logic/format.ts";
import { Prose } from "../prose.tsx";

export const FormContext = createContext({ errors: [] as FieldError[], attachFile: (_name: string, _base64: string) => {} });

interface Props {
  /** As in `FieldError`. */
  path: string;
  label: string;
  help: string;
  /** Further help, which is folded. */
  details?: string;
  children: (attributes: { id: string; "aria-describedby": string; "aria-invalid": boolean }) => ReactNode;
}

export function Field({ path, label, help, details, children }: Props) {
  const id = useId();
  const all = useContext(FormContext).errors;
  const errors = all.filter((error) => error.path === path);
  const hasFirstError = all[0]?.path === path;
  useEffect(() => void (hasFirstError && document.getElementById(id)?.scrollIntoView({ block: "center" })), [hasFirstError]);
  return (
    <div className="field">
      <label htmlFor={id}>{label}</label>
      {children({ id, "aria-describedby": `${id}-help`, "aria-invalid": errors.length > 0 })}
      <div id={`${id}-help`} className="help">
        {errors.map(({ text }) => <p key={text} className="bad"><Prose text={capitalize(text)} /></p>)}
        <Prose text={help} />
      </div>
      {details && <details className="help"><summary>Details</summary><Prose text={details} /></details>}
    </div>
  );
}

/** Turn a key such as `default_ttl` into a label. */
export function formatKey(key: string): string {
  return capitalize(key.replaceAll("_", " ").replace(/\b(url|ttl|tls|ca|cors|id|asn)(?=s?\b)/g, (word) => word.toUpperCase()));
}
