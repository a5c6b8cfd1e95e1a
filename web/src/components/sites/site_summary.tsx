// The card that says whether a site is cached and current, and what to fix first.

import type { AdviceList, PageViewReport } from "../../logic/api_types.ts";
import { makeHref } from "../../logic/hash_router.ts";
import { useLive } from "../../logic/node_state_stream.ts";
import { findNextStep, listMeasures, type SiteFacts } from "../../logic/site_summary.ts";
import { ErrorNotice, Prose } from "../prose.tsx";
import { State, Tiles } from "../tiles.tsx";
import { usePoll } from "../use_poll.ts";

/** Poll the page views and the advice of one site, or of all. The caller renders `notices`. */
export function useSiteReports(site: string) {
  const query = new URLSearchParams({ site });
  const views = usePoll<PageViewReport>(`page-views?${query}`, 5_000);
  const advice = usePoll<AdviceList>(`advice?${query}`, 5_000);
  const notices = (
    <>
      <ErrorNotice text={views.errorText || advice.errorText} />
      {views.data?.gaps.map((gap) => <p key={gap.node} className="muted" role="status"><Prose text={`The page views of node ${gap.node} are missing: ${gap.error}`} /></p>)}
    </>
  );
  return { report: views.data, advice: advice.data, notices };
}

/** In a list, the card has the site's name and links to its page. */
export function SiteSummary({ facts, isListed = false }: { facts: SiteFacts; isListed?: boolean }) {
  const { site } = facts;
  const nowS = useLive().event!.now;
  const { tone, label, text } = findNextStep(facts);
  const href = makeHref("overview", { site: site.name });
  return (
    <section className="card site-summary" aria-label={`Site ${site.name}`}>
      <div className="card-head">
        {isListed && <h2><a href={href}>{site.name}</a></h2>}
        <span className="muted">{[site.recipe ? `Recipe ${site.recipe}` : "No recipe", summarize(site.origins)].filter(Boolean).join(" · ")}</span>
      </div>
      <Tiles tiles={listMeasures(facts, nowS)} />
      <p className="next-step">
        <State tone={tone} text={label} /> <Prose text={text} />{" "}
        {isListed && (tone === "warn" || tone === "bad") && <a href={href}>Details</a>}
      </p>
    </section>
  );
}

const summarize = ([first = "", ...others]: string[]) => (others.length ? `${first} and ${others.length} more` : first);
