// The Learning page: the misses that prefetching and the staleness budget avoid, and what GPT-2
// and PPO contribute. The headline number is always the sum of the table below it.

import type { LiveEvent, Outcomes, Policy, Stale } from "../logic/api_types.ts";
import { bytes, count, NONE, percent, rate, signed } from "../logic/format.ts";
import { ratio } from "../logic/time_series.ts";
import { Command } from "../components/cli_command.tsx";
import { DecisionSavingsTable } from "../components/decision_savings.tsx";
import { Folded } from "../components/folded.tsx";
import { LearnedPolicies } from "../components/learned_policies.tsx";
import { PolicyDetails, PredictionDetails } from "../components/learning_details.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { Tiles } from "../components/tiles.tsx";
import { TrainingTable } from "../components/training.tsx";
import type { PageProps } from "./index.ts";

interface Source {
  name: string;
  text: string;
  avoided: number;
  prefetches?: Outcomes;
}

export function Learning({ live, query }: PageProps) {
  const { prediction } = live;
  const policy = live.policy?.knobs ? live.policy : null;
  if (!prediction.enabled && !policy?.stale?.active.requests) {
    return <p className="notice">Prediction is disabled on this node, and no site has a staleness budget. To enable prediction, start the node without <code>--set prediction.enabled=false</code>.</p>;
  }
  return (
    <>
      {policy?.guardrail?.is_tripped && (
        <p className="notice warning">
          The guardrail has suspended prefetching for {count(policy.guardrail.windows_left)} more measurement windows: {policy.guardrail.reason}
        </p>
      )}
      <Gain live={live} policy={policy} />
      {policy?.learning && <DecisionSavingsTable savings={policy.learning.savings} />}
      <PredictiveDelivery live={live} />
      {policy?.stale && <StalenessAdvice stale={policy.stale} />}
      {prediction.training && <TrainingTable tasks={prediction.training} />}
      {policy?.learning && <LearnedPolicies learning={policy.learning} policy={policy} />}
      {prediction.enabled && <Folded title="Prediction details"><PredictionDetails prediction={prediction} from={query.get("from")} /></Folded>}
      {policy && <Folded title="Policy details"><PolicyDetails policy={policy} now={live.now} /></Folded>}
    </>
  );
}

/** The results in `all` that are not in `part`. */
function subtract(all?: Outcomes, part?: Outcomes): Outcomes | undefined {
  return all && part && Object.fromEntries(
    Object.entries(part).filter(([name]) => name in all).map(([name, value]) => [name, all[name as keyof Outcomes] - value]),
  ) as unknown as Outcomes;
}

function listSources({ prediction: { refresh, next, from_model, subresources, sequences, purged } }: LiveEvent, policy: Policy | null): Source[] {
  const kinds: [string, string, Outcomes | undefined][] = [
    ["Refresh-ahead", "Revalidates popular objects before they expire, and polled ones before their next request", refresh],
    ["Next page, statistical", "Fetches the URLs that clients usually request next", subtract(next, from_model)],
    ["Next page, GPT-2", "Fetches the URLs that GPT-2 predicts", from_model],
    ["Subresources", "Fetches the scripts, stylesheets and images of a page", subresources],
    ["Sequences", "Fetches the next video segment or numbered page", sequences],
    ["Purged pages", "Fetches popular pages again after a purge", purged],
  ];
  const sources: Source[] = kinds.flatMap(([name, text, prefetches]) => (prefetches ? [{ name, text, prefetches, avoided: prefetches.saved }] : []));
  // The reward, which `ctl predict status` reports, is net of the hits that prefetching has cost.
  const lost = sources.reduce((sum, { avoided }) => sum + avoided, 0) - (policy?.reward?.saved ?? Infinity);
  if (lost > 0) sources.push({ name: "Hits lost", text: "Misses caused by fetching an object early", avoided: -lost });
  const stale = policy?.stale?.active;
  if (stale?.requests) sources.push({ name: "Staleness budget", text: `Serves stale during revalidation; ${count(stale.outdated)} responses were outdated`, avoided: stale.served_stale });
  return sources;
}

function Gain({ live, policy }: { live: LiveEvent; policy: Policy | null }) {
  const sources = listSources(live, policy);
  const avoided = sources.reduce((sum, source) => sum + source.avoided, 0);
  const { lookups } = live.status.cache;
  const model = live.prediction.next?.model.name;
  const extra = policy?.reward?.extra ?? 0;
  const most = Math.max(1, ...sources.map((source) => source.avoided));
  return (
    <>
      <Tiles
        tiles={[
          ["Misses avoided", formatNet(avoided), lookups ? `${percent(Math.max(0, avoided) / lookups)} of all cache lookups` : "no requests yet"],
          ["Of these, by GPT-2", count(live.prediction.from_model?.saved ?? 0), model ? `the ${model === "pretrained" ? model : "fine-tuned"} model is active` : "the hand rule predicts instead"],
          ["Extra origin requests", count(extra), `${rate(100 * (ratio(extra, lookups) ?? 0))} per 100 cache lookups`],
        ]}
      />
      <Table
        caption="Misses avoided by source"
        columns={["Source", "Prefetched", "Used", "Wasted", "Misses avoided"]} wideColumns={[1, 2, 3]} isProse empty=""
        rows={sources.map(({ name, text, avoided: value, prefetches: each }) => ({
          key: name,
          cells: [
            <>{name}<span className="muted block">{text}</span></>,
            each ? count(each.fetched) : NONE, each ? percent(ratio(each.used, each.used + each.wasted)) : NONE, each ? bytes(each.wasted_bytes) : NONE,
            <RatioBar ratio={value / most} text={formatNet(value)} />,
          ],
        }))}
        footer={<>A prefetch counts once its outcome is known. <Command text="neurocache ctl predict status" /></>}
      />
    </>
  );
}

/** What browsers have gained and wasted. It appears once a site has used predictive delivery. */
function PredictiveDelivery({ live: { prediction: { hints }, status: { edge } } }: { live: LiveEvent }) {
  if (!hints || hints.prefetched + hints.early + edge.delta_responses === 0) return null;
  return (
    <Tiles
      tiles={[
        ["Clicks served from the browser", count(hints.used), `of ${count(hints.prefetched)} pages sent before a click`],
        ["Bytes saved", bytes(edge.delta_saved_bytes), `by ${count(edge.delta_responses)} deltas, including prefetches`],
        ["Bytes wasted", bytes(hints.prefetched_bytes - hints.used_bytes), "sent to browsers and not displayed so far"],
        ["Early Hints", count(hints.early), "sent while a page was fetched"],
      ]}
    />
  );
}

const formatNet = (value: number) => (value < 0 ? signed(value) : count(value));

/** The projected benefit of a staleness budget for sites that do not have one. */
function StalenessAdvice({ stale: { projected, projected_one_in } }: { stale: Stale }) {
  const more = Math.min(100, Math.round((100 * projected.served_stale) / Math.max(1, projected.requests)));
  if (more === 0) return null;
  return (
    <div className="notice advice">
      With a staleness budget of 1 outdated response in {count(projected_one_in)}, <b>another {more}% of requests would not wait for an origin</b>. To enable it, add this to the configuration:
      <pre>{`[policy]\noutdated_max = "1/${projected_one_in}"`}</pre>
    </div>
  );
}
