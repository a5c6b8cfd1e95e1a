// What the node decides for itself: what matters to its operator, who turns the knobs, why, and what
// each adviser has earned in turns with the rule.

import { useState } from "react";
import type { Knob, Policy, Stale } from "../logic/documents.ts";
import { age, bytes, clock, count, latency, NONE, percent, tick } from "../logic/format.ts";
import { useSession } from "../logic/session.ts";
import { Advisers } from "../parts/advisers.tsx";
import { Command } from "../parts/command.tsx";
import { Name } from "../parts/name.tsx";
import { type Order, OrderForm } from "../parts/order.tsx";
import { Table } from "../parts/table.tsx";
import { Tile } from "./objects.tsx";
import type { PageProps } from "./index.ts";

const DECISIONS = 10;
const GOALS = { hits: "hits", bytes: "bytes", latency: "latency" } as const;
const GOAL_NOTES = {
  hits: "as many answers from the cache as possible",
  bytes: "as few bytes from origins as possible",
  latency: "visitors wait as little as possible",
} as const;
/** Those by which own fetches are switched off. */
const OWN_FETCHES = ["refresh_threshold", "prefetch_threshold"];

export function Learning({ live, site }: PageProps) {
  const policy = live.policy!;
  const { learned_policies: advisers = [], guardrail: guard, stale } = policy;
  const { can_operate } = useSession();
  const [order, setOrder] = useState<Order | null>(null);
  return (
    <>
      <div className="heading">
        <h1>Learning</h1>
        <Command text="neurocache ctl policy status" />
      </div>
      {guard?.is_tripped && (
        <p className="notice warning">
          Nothing is fetched ahead for {count(guard.windows_left)} more windows of requests: {guard.reason}
        </p>
      )}
      <p className="lead">{tellGain(policy)}</p>
      <Switch policy={policy} onOrder={can_operate ? setOrder : null} />
      {order && <OrderForm key={order.title} order={order} onEnd={() => setOrder(null)} />}
      {stale && <Advice stale={stale} />}
      {stale && site && <Budgets rows={stale.budgets.filter((row) => row.site === site.name)} />}
      <details className="folded">
        <summary>How it decides</summary>
        <Account policy={policy} />
        {stale && !site && <Budgets rows={stale.budgets} />}
        {advisers.length > 0 && <Advisers advisers={advisers} />}
        <Knobs knobs={policy.knobs} now={live.now} />
        <Decisions policy={policy} />
      </details>
    </>
  );
}

/** All that it is worth, in one sentence. A renewal behind a stale answer is no request more. */
function tellGain({ reward: account, stale }: Policy): string {
  const spared = (account?.saved ?? 0) + (stale?.active.served_stale ?? 0);
  if (spared === 0) return "Nobody was spared a wait yet: the node looks at some hundred requests first.";
  const extra = account?.requests ? account.extra / account.requests : 0;
  const outdated = stale?.active.served_stale ? ` and ${count(stale.active.outdated)} outdated answers` : "";
  const who = spared === 1 ? "1 visitor" : `${count(spared)} visitors`;
  return `${who} did not wait, for ${count(100 * extra)} more requests to your site in 100${outdated}.`;
}

/** What a budget of outdated answers would bring where none is set. */
function Advice({ stale: { projected, projected_one_in } }: { stale: Stale }) {
  const more = Math.min(100, Math.round((100 * projected.served_stale) / Math.max(1, projected.requests)));
  if (more === 0) return null;
  return (
    <div className="notice good">
      With 1 outdated answer in {count(projected_one_in)}, <b>{more} more of 100 requests would not wait</b>. To allow that, write into the configuration:
      <pre>{`[policy]\noutdated_max = "1/${projected_one_in}"`}</pre>
      <Command text="neurocache ctl config reload" />
    </div>
  );
}

function Budgets({ rows }: { rows: Stale["budgets"] }) {
  return (
    <section className="card knobs">
      <Table
        caption="Expired copies that were given at once, or would have been"
        columns={["Site", "May be outdated", "Requests", "Did not wait", "Outdated"]} texts={[1]} empty="None is counted"
        rows={rows.map((row) => ({
          key: `${row.site} ${row.rule}`,
          cells: [
            row.rule ? `${row.site}, stale[${row.rule}]` : row.site,
            row.is_active ? `1 in ${count(row.one_in)}` : `none; with 1 in ${count(row.one_in)}:`,
            count(row.requests), percent(row.requests ? row.served_stale / row.requests : null), count(row.outdated),
          ],
        }))}
      />
    </section>
  );
}

function Account({ policy }: { policy: Policy }) {
  const { reward: account, learning } = policy;
  return (
    <dl className="tiles">
      <Tile name="What matters" value={GOALS[policy.goal]} note={GOAL_NOTES[policy.goal]} />
      <Tile name="An origin's work" value={policy.origin_cost} note={`one costs ${policy.cost.now.toPrecision(2)} of a visitor's wait`} />
      <Tile name="Who turns the knobs" value={tellWho(policy.active)} note={tellGuard(policy)} />
      {learning && <Tile name="Updates of PPO" value={learning.is_on ? count(learning.updates) : "off"} note={tellLearning(learning)} />}
      {account && (
        <>
          <Tile name="Found what was fetched ahead" value={count(account.saved)} note={`${count(account.unused)} fetches were for nobody`} />
          <Tile name="Waiting that was spared" value={latency(account.total_ms / 1_000)} note="less what the fetches cost" />
        </>
      )}
    </dl>
  );
}

export function tellWho(name: string): string {
  return { baseline: "the rule", guardrail: "nobody", ppo: "PPO", learned: "PPO", exploration: "PPO, to practise" }[name] ?? name;
}

function tellLearning({ is_on, is_failing, steps, steps_needed }: NonNullable<Policy["learning"]>): string {
  if (!is_on) return "it practises only where outdated answers are allowed";
  if (is_failing) return "the last one has failed: the log says why";
  return `${count(steps)} of ${count(steps_needed)} windows of practice for the next`;
}

function tellGuard({ guardrail: guard, active }: Policy): string {
  if (active === "guardrail") return "the guard has stopped own fetches";
  if (!guard) return "";
  return guard.trips ? `the guard stepped in ${count(guard.trips)} times` : "the guard never had to step in";
}

/** Own fetches as a whole, on or off. */
function Switch({ policy, onOrder }: { policy: Policy; onOrder: ((order: Order) => void) | null }) {
  const own = policy.knobs.filter(({ name }) => OWN_FETCHES.includes(name));
  if (own.length === 0) return null;
  const isOff = own.every(({ is_off_by_operator }) => is_off_by_operator);
  const names = own.map(({ name }) => name);
  const order: Order = isOff
    ? {
        title: "Let the node fetch ahead again",
        text: "It decides by itself what is worth a request to an origin, within its budgets.",
        command: names.map((name) => `neurocache ctl policy reset ${name}`).join(" && "),
        button: "Switch it on", path: "policy", body: { reset: names },
      }
    : {
        title: "Fetch nothing ahead",
        text: "Origins are asked only for what visitors ask for. What is stored stays, and the node goes on learning.",
        command: names.map((name) => `neurocache ctl policy set ${name} off`).join(" && "),
        button: "Switch it off", path: "policy", body: { set: Object.fromEntries(names.map((name) => [name, "off"])) },
      };
  return (
    <p className="notice switch">
      <span>Fetching ahead of visitors is <b>{isOff ? "off" : "on"}</b></span>
      {onOrder
        ? <button type="button" onClick={() => onOrder(order)}>{isOff ? "Switch it on" : "Switch it off"}</button>
        : <Command text={order.command} />}
    </p>
  );
}

function Knobs({ knobs, now }: { knobs: Knob[]; now: number }) {
  return (
    <section className="card knobs">
      <Table
        caption="What may change while the node runs"
        columns={["Knob", "In force", "Yours", "Set by", "For", "Why"]} texts={[3, 5]} empty="None"
        rows={knobs.map((knob) => ({
          key: knob.name,
          cells: [
            <><Name text={knob.name} /><span className="muted block">{knob.text}</span></>,
            <b>{tellValue(knob.value, knob.unit)}</b>,
            knob.is_off_by_operator ? "off" : knob.operator === null ? NONE : tellValue(knob.operator, knob.unit),
            knob.set_by, age(now - Date.parse(knob.since) / 1_000), knob.reason,
          ],
        }))}
      />
    </section>
  );
}

function Decisions({ policy: { decisions, knobs } }: { policy: Policy }) {
  const [isAll, setAll] = useState(false);
  const units = new Map(knobs.map(({ name, unit }) => [name, unit]));
  const shown = isAll ? decisions : decisions.slice(0, DECISIONS);
  return (
    <section className="card knobs">
      <Table
        caption="Decisions, the newest first"
        columns={["Knob", "At", "From", "To", "By", "Why"]} texts={[4, 5]}
        empty="None yet: the node looks at some hundred requests first"
        rows={shown.map((row, index) => ({
          key: `${row.at}-${row.knob}-${index}`,
          cells: [
            <code>{row.knob}</code>, clock(Date.parse(row.at) / 1_000),
            tellValue(row.from, units.get(row.knob) ?? ""), tellValue(row.to, units.get(row.knob) ?? ""), row.by, row.reason,
          ],
        }))}
      />
      {shown.length < decisions.length && (
        <button type="button" className="quiet more" onClick={() => setAll(true)}>Show {decisions.length}</button>
      )}
    </section>
  );
}

function tellValue(value: number | null, unit: string): string {
  if (value === null) return "off";
  if (unit.startsWith("B/")) return `${tick(bytes(value))}${unit.slice(1)}`;
  const text = Number.isInteger(value) ? count(value) : String(Number(value.toPrecision(3)));
  if (unit === "x") return `${text}\u00a0×`;
  return unit === "" ? text : `${text}\u00a0${unit}`;
}
