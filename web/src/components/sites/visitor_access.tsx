// The card that says whether visitors can reach a site, with the next steps if they cannot.

import type { Reachability, Site, Status } from "../../logic/api_types.ts";
import { assess } from "../../logic/reachability.ts";
import { Command } from "../cli_command.tsx";
import { Prose } from "../prose.tsx";
import { State } from "../tiles.tsx";

export function VisitorAccess({ site, report, status }: { site: Site; report: Reachability; status: Status }) {
  const { tone, text, detail = "", checks, steps } = assess(site, report, status);
  return (
    <section className="card visitor-access" aria-label="Visitor access">
      <div className="card-head">
        <h3>Visitor access{status.members.length > 1 && ` to node ${status.id}`}</h3><State tone={tone} text={text} />
        <span className="muted"><Prose text={detail} /></span>
      </div>
      <details open={tone === "bad" || tone === "warn"}>
        <summary>{steps.length ? "Details and next steps" : "Details"}</summary>
        <dl className="facts">{checks.map(([name, value]) => <div key={value}><dt>{name}</dt><dd><Prose text={value} /></dd></div>)}</dl>
        {steps.length > 0 && (
          <ol aria-label="Next steps">
            {steps.map((step) => <li key={step.text}><p><Prose text={step.text} /></p>{step.command && <Command text={step.command} />}</li>)}
          </ol>
        )}
      </details>
    </section>
  );
}
