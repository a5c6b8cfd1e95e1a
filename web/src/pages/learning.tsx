// The Learning page: what visitors have gained on the selected nodes, then what GPT-2 and PPO themselves
// have decided, and the site's navigation. The details of this node's models are folded.

import type { LearningCpu, LearningReport, LiveEvent, Outcomes, Stale } from "../logic/api_types.ts";
import { count, percent } from "../logic/format.ts";
import { Command } from "../components/cli_command.tsx";
import { DecisionSavingsTable } from "../components/learning/decision_savings.tsx";
import { Folded } from "../components/folded.tsx";
import { Gains } from "../components/learning/gains.tsx";
import { LearnedPolicies } from "../components/learning/learned_policies.tsx";
import { PolicyDetails, PredictionDetails } from "../components/learning/learning_details.tsx";
import { NavigationCard } from "../components/learning/navigation_card.tsx";
import { RecentPredictions } from "../components/learning/recent_predictions.tsx";
import { ErrorNotice, Prose } from "../components/prose.tsx";
import { usePoll } from "../components/use_poll.ts";
import { Table } from "../components/table.tsx";
import { TrainingTable } from "../components/learning/training.tsx";
import type { PageProps } from "./index.ts";

export function Learning({ live, query, scope }: PageProps) {
  const from = query.get("from") ?? "";
  const { data: report, errorText } = usePoll<LearningReport>(`learning?${new URLSearchParams({ node: String(scope.node), start: from })}`, 4_000);
  const { prediction } = live;
  const ofNode = live.status.members.length > 1 ? ` of node ${live.status.id}` : "";
  const policy = live.policy ?? null;
  if (!prediction.enabled && !policy?.stale?.active.requests) {
    return <p className="notice">Prediction is disabled on this node, and no site has a staleness budget. To enable prediction, start the node without <code>--set prediction.enabled=false</code>.</p>;
  }
  return (
    <>
      <Gains scope={scope} />
      <h2 className="section">What the models decide</h2>
      <p className="muted lead">
        GPT-2, a small neural network, predicts the page that a visitor opens next. PPO learns when to refresh, keep and
        evict cached objects. Each is compared with a fixed rule, on the traffic since the nodes started.
      </p>
      {prediction.cpu && <CpuNotice cpu={prediction.cpu} node={live.status.id} />}
      {report?.gaps.map(({ node, error }) => <p key={node} className="muted" role="status"><Prose text={`The models of node ${node} are missing: ${error}`} /></p>)}
      {!report && !errorText && <p className="muted">Loading…</p>}
      <ErrorNotice text={errorText} />
      {report && report.nodes.length > 0 && (
        <>
          <div className="columns">
            <RecentPredictions nodes={report.nodes} />
            <DecisionSavingsTable nodes={report.nodes} />
          </div>
          {report.nodes.some((node) => node.accuracy) && <NavigationCard nodes={report.nodes} from={from} />}
        </>
      )}
      {policy?.stale && <StalenessAdvice stale={policy.stale} />}
      {prediction.enabled && (
        <Folded title={`Prediction details${ofNode}`}>
          <Prefetches live={live} />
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

function Prefetches({ live: { status, prediction: { refresh, next, from_model, subresources, sequences, purged } } }: { live: LiveEvent }) {
  const sources: [string, Outcomes | undefined][] = [
    ["Next page, chosen by GPT-2", from_model],
    ["Next page, chosen by counts or links", subtract(next, from_model)],
    ["Subresources of a page", subresources],
    ["Next video segment or numbered page", sequences],
    ["Popular pages after a purge", purged],
    ["Refresh-ahead", refresh],
  ];
  return (
    <Table
      caption="Prefetches by source" note={`Node ${status.id}, since it started`}
      columns={["Source", "Requests", "Used", "Wasted", "Failed"]} wideColumns={[4]} isProse empty=""
      rows={sources.flatMap(([name, each]) => (each
        ? [{ key: name, cells: [name, count(each.fetched + each.failed), count(each.used), count(each.wasted), count(each.failed)] }]
        : []))}
      footer={<>A prefetch counts as used or wasted once its outcome is known. <Command text="neurocache ctl predict status --verbose" /></>}
    />
  );
}

const OVERLOAD = 2;

/** Names the sites for which the node saves work, to stay within the CPU budget of learning. */
function CpuNotice({ cpu, node }: { cpu: LearningCpu; node: string }) {
  return cpu.sites.map(({ site, level }) =>
    level === OVERLOAD
      ? <p key={site} className="notice warning"><b>Learning is overloaded for {site} on node {node}.</b> The node predicts per page instead of per visitor, and learns from {percent(cpu.sampled)} of the clients.</p>
      : <p key={site} className="notice"><b>The load of learning is high for {site} on node {node}.</b> To save CPU time, the node predicts per page instead of per visitor.</p>
  );
}

/** The projected benefit of a staleness budget for sites that do not have one. */
function StalenessAdvice({ stale: { projected, projected_one_in } }: { stale: Stale }) {
  const more = Math.min(100, Math.round((100 * projected.served_stale) / Math.max(1, projected.requests)));
  if (more === 0) return null;
  return (
    <div className="notice advice">
      With a staleness budget of 1 outdated response in {count(projected_one_in)}, <b>another {more}% of the cacheable requests would not wait for an origin</b>. To enable it, add this to the configuration:
      <pre>{`[policy]\noutdated_max = "1/${projected_one_in}"`}</pre>
    </div>
  );
}
