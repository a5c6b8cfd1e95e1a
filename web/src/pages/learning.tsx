// The Learning page: the waiting time saved and its cost, the site's navigation, and the results of
// GPT-2 and PPO on the selected nodes. The details of this node's models are folded.

import type { LearningReport, LiveEvent, Outcomes, Policy, Stale } from "../logic/api_types.ts";
import { bytes, count, NONE, percent, signed } from "../logic/format.ts";
import { ratio } from "../logic/time_series.ts";
import { useAnalytics } from "../components/analytics.tsx";
import { Command } from "../components/cli_command.tsx";
import { DecisionSavingsTable } from "../components/learning/decision_savings.tsx";
import { Folded } from "../components/folded.tsx";
import { LearnedPolicies } from "../components/learning/learned_policies.tsx";
import { PolicyDetails, PredictionDetails } from "../components/learning/learning_details.tsx";
import { NavigationCard } from "../components/learning/navigation_card.tsx";
import { RecentPredictions } from "../components/learning/recent_predictions.tsx";
import { ErrorNotice, Prose } from "../components/prose.tsx";
import { usePoll } from "../components/use_poll.ts";
import { SavingsTables, SavingsTiles } from "../components/savings.tsx";
import { RatioBar, Table } from "../components/table.tsx";
import { type Tile, Tiles } from "../components/tiles.tsx";
import { TrainingTable } from "../components/learning/training.tsx";
import type { PageProps } from "./index.ts";

interface Source {
  name: string;
  text: string;
  avoided: number;
  prefetches?: Outcomes;
}

export function Learning({ live, query, scope }: PageProps) {
  const { data, notices } = useAnalytics(scope);
  const from = query.get("from") ?? "";
  const { data: report, errorText } = usePoll<LearningReport>(`learning?${new URLSearchParams({ node: String(scope.node), start: from })}`, 4_000);
  const gaps = report?.gaps.filter((gap) => !data?.gaps.some(({ node }) => node === gap.node));
  const { prediction } = live;
  const ofNode = live.status.members.length > 1 ? ` of node ${live.status.id}` : "";
  const policy = live.policy ?? null;
  if (!prediction.enabled && !policy?.stale?.active.requests) {
    return <p className="notice">Prediction is disabled on this node, and no site has a staleness budget. To enable prediction, start the node without <code>--set prediction.enabled=false</code>.</p>;
  }
  return (
    <>
      {notices}
      {gaps?.map(({ node, error }) => <p key={node} className="muted" role="status"><Prose text={`The models of node ${node} are missing: ${error}`} /></p>)}
      {data && <SavingsTiles data={data} node={scope.node} />}
      <ErrorNotice text={errorText} />
      {report && report.nodes.length > 0 && (
        <>
          {report.nodes.some((node) => node.accuracy) && <NavigationCard nodes={report.nodes} from={from} />}
          <div className="columns">
            <RecentPredictions nodes={report.nodes} />
            <DecisionSavingsTable nodes={report.nodes} />
          </div>
        </>
      )}
      {policy?.stale && <StalenessAdvice stale={policy.stale} />}
      <Folded title="Misses avoided, by mechanism">{data && <SavingsTables savings={data.savings} />}</Folded>
      {prediction.enabled && (
        <Folded title={`Prediction details${ofNode}`}>
          <PredictiveDelivery live={live} />
          <Sources live={live} policy={policy} />
          {prediction.training && <TrainingTable tasks={prediction.training} />}
          <PredictionDetails prediction={prediction} />
        </Folded>
      )}
      {policy && (
        <Folded title={`Policy details${ofNode}`}>
          {policy.learning && <LearnedPolicies learning={policy.learning} policy={policy} />}
          <PolicyDetails policy={policy} />
        </Folded>
      )}
    </>
  );
}

/** The results in `all` that are not in `part`. */
function subtract(all?: Outcomes, part?: Outcomes): Outcomes | undefined {
  return all && part && Object.fromEntries(
    Object.entries(part).filter(([name]) => name in all).map(([name, value]) => [name, all[name as keyof Outcomes] - value]),
  ) as unknown as Outcomes;
}

function listSources({ prediction: { refresh, next, from_model, subresources, sequences, purged, hits_lost: lost = 0 } }: LiveEvent, policy: Policy | null): Source[] {
  const kinds: [string, string, Outcomes | undefined][] = [
    ["Refresh-ahead", "Revalidates popular objects before they expire, and polled ones before their next request", refresh],
    ["Next page, statistical", "Fetches the URLs that clients usually request next", subtract(next, from_model)],
    ["Next page, GPT-2", "Fetches the URLs that GPT-2 predicts", from_model],
    ["Subresources", "Fetches the scripts, stylesheets and images of a page", subresources],
    ["Sequences", "Fetches the next video segment or numbered page", sequences],
    ["Purged pages", "Fetches popular pages again after a purge", purged],
  ];
  const sources: Source[] = kinds.flatMap(([name, text, prefetches]) => (prefetches ? [{ name, text, prefetches, avoided: prefetches.saved }] : []));
  if (lost > 0) sources.push({ name: "Hits lost", text: "Misses caused by fetching an object early", avoided: -lost });
  const stale = policy?.stale?.active;
  if (stale?.requests) sources.push({ name: "Staleness budget", text: `Serves stale during revalidation; ${count(stale.outdated)} responses were outdated`, avoided: stale.served_stale });
  return sources;
}

function Sources({ live, policy }: { live: LiveEvent; policy: Policy | null }) {
  const sources = listSources(live, policy);
  const most = Math.max(1, ...sources.map((source) => source.avoided));
  return (
    <Table
      caption="Results by source" note={`Node ${live.status.id}, since it started`}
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
  );
}

/** What browsers have gained and wasted. It appears once a site has used predictive delivery. */
function PredictiveDelivery({ live: { prediction: { hints }, status: { edge } } }: { live: LiveEvent }) {
  if (!hints || hints.prefetched + edge.delta_responses === 0) return null;
  const tiles: Tile[] = [
    ["Clicks served from the browser", count(hints.used), `of ${count(hints.prefetched)} pages sent before a click`],
    ["Bytes saved", bytes(edge.delta_saved_bytes), `by ${count(edge.delta_responses)} deltas, including prefetches`],
    ["Bytes wasted", bytes(hints.prefetched_bytes - hints.used_bytes), "sent to browsers and not displayed so far"],
  ];
  return <Tiles tiles={tiles.filter(([, value]) => parseFloat(value) > 0)} />;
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
