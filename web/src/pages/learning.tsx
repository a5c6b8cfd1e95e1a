// The Learning page: the effect of prefetching and the staleness budget, the learned policies, and
// the knobs.

import { useState } from "react";
import type { Knob, Policy, Stale } from "../logic/api_types.ts";
import { age, bytes, clock, count, latency, NONE, percent, tick } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Command } from "../components/cli_command.tsx";
import { LearnedPolicies } from "../components/learned_policies.tsx";
import { Name } from "../components/setting_name.tsx";
import { type Action, ActionForm } from "../components/confirm_action.tsx";
import { Table } from "../components/table.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

const DECISION_ROWS = 10;
const GOALS = { hits: "hits", bytes: "bytes", latency: "latency" } as const;
const GOAL_NOTES = {
  hits: "maximize cache hits",
  bytes: "minimize bytes from origins",
  latency: "minimize client waiting time",
} as const;
/** Turning these knobs off disables prefetching and refresh-ahead. */
const PREFETCH_KNOBS = ["refresh_threshold", "prefetch_threshold"];

export function Learning({ live, site }: PageProps) {
  const policy = live.policy!;
  const { guardrail, stale } = policy;
  const { can_operate } = useSession();
  const [action, setAction] = useState<Action | null>(null);
  return (
    <>
      <div className="heading">
        <h1>Learning</h1>
        <Command text="neurocache ctl policy status" />
      </div>
      {guardrail?.is_tripped && (
        <p className="notice warning">
          The guardrail has suspended prefetching for {count(guardrail.windows_left)} more measurement windows: {guardrail.reason}
        </p>
      )}
      <p className="lead">{summarizeBenefit(policy)}</p>
      <PrefetchSwitch policy={policy} onAction={can_operate ? setAction : null} />
      {action && <ActionForm key={action.title} action={action} onEnd={() => setAction(null)} />}
      {policy.learning && <LearnedPolicies learning={policy.learning} />}
      {stale && <StalenessAdvice stale={stale} />}
      {stale && site && <StalenessBudgets rows={stale.budgets.filter((row) => row.site === site.name)} />}
      <details className="folded">
        <summary>Policy details</summary>
        <PolicyTiles policy={policy} />
        {stale && !site && <StalenessBudgets rows={stale.budgets} />}
        <Knobs knobs={policy.knobs} now={live.now} />
        <Decisions policy={policy} />
      </details>
    </>
  );
}

/**
 * Summarize benefit and cost in one sentence. A background revalidation after a stale response is
 * not an extra origin request, because it replaces the one that the client would have waited for.
 */
function summarizeBenefit({ reward, stale }: Policy): string {
  const avoided = (reward?.saved ?? 0) + (stale?.active.served_stale ?? 0);
  if (avoided === 0) return "No misses avoided yet. The node needs to observe a few hundred requests first.";
  const extra = reward?.requests ? reward.extra / reward.requests : 0;
  const outdated = stale?.active.served_stale ? `. Outdated responses: ${count(stale.active.outdated)}` : "";
  const misses = avoided === 1 ? "1 miss" : `${count(avoided)} misses`;
  return `${misses} avoided. Extra origin requests: ${count(100 * extra)} per 100 client requests${outdated}.`;
}

/** The projected benefit of a staleness budget for sites that do not have one. */
function StalenessAdvice({ stale: { projected, projected_one_in } }: { stale: Stale }) {
  const more = Math.min(100, Math.round((100 * projected.served_stale) / Math.max(1, projected.requests)));
  if (more === 0) return null;
  return (
    <div className="notice good">
      With a staleness budget of 1 outdated response in {count(projected_one_in)}, <b>another {more}% of requests would not wait for an origin</b>. To enable it, add this to the configuration and reload:
      <pre>{`[policy]\noutdated_max = "1/${projected_one_in}"`}</pre>
      <Command text="neurocache ctl config reload" />
    </div>
  );
}

function StalenessBudgets({ rows }: { rows: Stale["budgets"] }) {
  return (
    <section className="card knobs">
      <Table
        caption="Staleness budgets: actual or projected stale responses"
        columns={["Site", "Budget", "Requests", "Served stale", "Outdated"]} textColumns={[1]} empty="No data yet"
        rows={rows.map((row) => ({
          key: `${row.site} ${row.rule}`,
          cells: [
            row.rule ? `${row.site}, stale[${row.rule}]` : row.site,
            row.is_active ? `1 in ${count(row.one_in)}` : `not set; projected for 1 in ${count(row.one_in)}`,
            count(row.requests), percent(row.requests ? row.served_stale / row.requests : null), count(row.outdated),
          ],
        }))}
      />
    </section>
  );
}

function PolicyTiles({ policy }: { policy: Policy }) {
  const { reward } = policy;
  return (
    <dl className="tiles">
      <Tile name="Goal" value={GOALS[policy.goal]} note={GOAL_NOTES[policy.goal]} />
      <Tile name="Origin request cost" value={policy.origin_cost} note={`${policy.cost.now.toPrecision(2)} × the cost of one client miss`} />
      {policy.guardrail && <Tile name="Guardrail trips" value={count(policy.guardrail.trips)} note="times that prefetching was suspended" />}
      {reward && (
        <>
          <Tile name="Misses avoided" value={count(reward.saved)} note={`${count(reward.unused)} prefetches wasted`} />
          <Tile name="Waiting time saved" value={latency(reward.total_ms / 1_000)} note="minus the cost of prefetching" />
        </>
      )}
    </dl>
  );
}

/** One on/off switch for both prefetching and refresh-ahead. */
function PrefetchSwitch({ policy, onAction }: { policy: Policy; onAction: ((action: Action) => void) | null }) {
  const prefetchKnobs = policy.knobs.filter(({ name }) => PREFETCH_KNOBS.includes(name));
  if (prefetchKnobs.length === 0) return null;
  const isOff = prefetchKnobs.every(({ is_off_by_operator }) => is_off_by_operator);
  const names = prefetchKnobs.map(({ name }) => name);
  const action: Action = isOff
    ? {
        title: "Enable prefetching",
        text: "The node chooses what to prefetch, within its prefetch budgets.",
        command: names.map((name) => `neurocache ctl policy reset ${name}`).join(" && "),
        button: "Enable", path: "policy", body: { reset: names },
      }
    : {
        title: "Disable prefetching",
        text: "The node stops prefetching and refresh-ahead. Cached objects stay in the cache, and the node continues to learn access patterns.",
        command: names.map((name) => `neurocache ctl policy set ${name} off`).join(" && "),
        button: "Disable", path: "policy", body: { set: Object.fromEntries(names.map((name) => [name, "off"])) },
      };
  return (
    <p className="notice switch">
      <span>Prefetching is <b>{isOff ? "off" : "on"}</b></span>
      {onAction
        ? <button type="button" onClick={() => onAction(action)}>{isOff ? "Enable" : "Disable"}</button>
        : <Command text={action.command} />}
    </p>
  );
}

function Knobs({ knobs, now }: { knobs: Knob[]; now: number }) {
  return (
    <section className="card knobs">
      <Table
        caption="Knobs: parameters that can change at run time"
        columns={["Knob", "Current value", "Operator value", "Set by", "Unchanged for", "Reason"]} textColumns={[3, 5]} empty="None"
        rows={knobs.map((knob) => ({
          key: knob.name,
          cells: [
            <><Name text={knob.name} /><span className="muted block">{knob.text}</span></>,
            <b>{formatKnobValue(knob.value, knob.unit)}</b>,
            knob.is_off_by_operator ? "off" : knob.operator === null ? NONE : formatKnobValue(knob.operator, knob.unit),
            knob.set_by, age(now - Date.parse(knob.since) / 1_000), knob.reason,
          ],
        }))}
      />
    </section>
  );
}

function Decisions({ policy: { decisions, knobs } }: { policy: Policy }) {
  const [showAll, setShowAll] = useState(false);
  const units = new Map(knobs.map(({ name, unit }) => [name, unit]));
  const shown = showAll ? decisions : decisions.slice(0, DECISION_ROWS);
  return (
    <section className="card knobs">
      <Table
        caption="Knob changes, newest first"
        columns={["Knob", "Time", "From", "To", "Set by", "Reason"]} textColumns={[4, 5]}
        empty="No changes yet. The node needs to observe a few hundred requests first."
        rows={shown.map((row, index) => ({
          key: `${row.at}-${row.knob}-${index}`,
          cells: [
            <code>{row.knob}</code>, clock(Date.parse(row.at) / 1_000),
            formatKnobValue(row.from, units.get(row.knob) ?? ""), formatKnobValue(row.to, units.get(row.knob) ?? ""), row.by, row.reason,
          ],
        }))}
      />
      {shown.length < decisions.length && (
        <button type="button" className="quiet more" onClick={() => setShowAll(true)}>Show all {decisions.length}</button>
      )}
    </section>
  );
}

function formatKnobValue(value: number | null, unit: string): string {
  if (value === null) return "off";
  if (unit.startsWith("B/")) return `${tick(bytes(value))}${unit.slice(1)}`;
  const text = Number.isInteger(value) ? count(value) : String(Number(value.toPrecision(3)));
  if (unit === "x") return `${text}\u00a0×`;
  return unit === "" ? text : `${text}\u00a0${unit}`;
}
