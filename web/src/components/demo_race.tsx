// The demo's race: how long the simulated visitors wait with NeuroCache, and with a plain cache.

import { useState } from "react";
import { callApi } from "../logic/admin_api_client.ts";
import type { LiveEvent, PageViewReport, Training } from "../logic/api_types.ts";
import { compare, countFailures, meanPerClick, type Period, type RaceReport } from "../logic/demo_race.ts";
import { bytes, count, duration } from "../logic/format.ts";
import { makeHref } from "../logic/hash_router.ts";
import { listElections, listSiteChanges } from "../logic/marks.ts";
import { Chart } from "./chart.tsx";
import { ErrorNotice } from "./prose.tsx";
import { usePoll } from "./use_poll.ts";

const POLL_MS = 2_500;
const CHANGES_POLL_MS = 10_000;
/** The summary covers enough clicks to be steady, and still follows a shift. */
const SUMMARY_S = 30;

export function DemoRace({ live }: { live: LiveEvent }) {
  const isNodePort = live.status.admin.address.endsWith(`:${location.port}`);
  if (isNodePort) return <p className="muted">The comparison with a plain cache is only at the dashboard address that the demo has printed.</p>;
  return <RaceCard live={live} />;
}

function RaceCard({ live }: { live: LiveEvent }) {
  const [shiftCount, setShiftCount] = useState(0);
  const [shiftError, setShiftError] = useState("");
  const { data: race, errorText } = usePoll<RaceReport>("demo/race", POLL_MS, String(shiftCount));
  const views = usePoll<PageViewReport>("page-views", CHANGES_POLL_MS).data;
  if (!race) return <ErrorNotice text={errorText} />;
  const { periods } = race;
  const listWaits = (cache: "neurocache" | "plain") => periods.map((period) => meanPerClick([period], cache, "wait_s"));
  const marks = [
    ...race.shifts_s.map((time) => ({ time, label: "shift", text: "The traffic was shifted" })),
    ...listSiteChanges(views?.sites ?? []),
    ...listElections(live.status.store ? [live.status.store] : []),
  ];
  const shift = () => callApi("demo/shift", {}).then(
    () => {
      setShiftError("");
      setShiftCount(shiftCount + 1);
    },
    (error: Error) => setShiftError(error.message),
  );
  return (
    <section className="card race" aria-label="Comparison with a plain cache">
      <div>
        <Chart
          title="Wait per click, with simulated traffic" times={periods.map(({ ended_s }) => ended_s)} format={duration}
          series={[
            { label: "NeuroCache", color: "accent", values: listWaits("neurocache") },
            { label: "Plain cache", color: "orange", values: listWaits("plain") },
          ]}
          marks={marks}
        />
        <p className="footnote">
          {race.visitors} simulated visitors make the same clicks through both caches. Each measures the time until the page and its files, or a
          photo, have arrived over a simulated link of {race.link_bits_per_s / 1e6} Mbit/s with a round trip of {duration(race.round_trip_s)}. The
          plain cache is NeuroCache with the same {bytes(race.cache_bytes)}, but without prediction, learning or checks. These visitors are
          easier to predict than people, and do not prefetch on hover, so a real site gains less.
        </p>
      </div>
      <div className="race-summary">
        <Summary periods={periods.slice(-SUMMARY_S / race.period_s)} />
        <FineTuning task={live.prediction.training?.find(({ name }) => name === "gpt")} />
        <div>
          <button type="button" className="main" onClick={() => void shift()}>Shift the traffic</button>
          <p className="help">The visitors then prefer other links.</p>
        </div>
        <ErrorNotice text={shiftError || errorText} />
      </div>
    </section>
  );
}

function Summary({ periods }: { periods: Period[] }) {
  const wait = compare(periods, "wait_s");
  if (wait === null) return <p className="muted">Waiting for the first clicks…</p>;
  const failures = countFailures(periods, "neurocache");
  const plainFailures = countFailures(periods, "plain");
  if (failures + plainFailures > 0) {
    return <p className="bad">Failed clicks in the last {SUMMARY_S} s: {count(failures)} with NeuroCache, and {count(plainFailures)} with the plain cache.</p>;
  }
  return (
    <div>
      <p className="help">With NeuroCache, in the last {SUMMARY_S} s</p>
      <p className="result">{wait} waiting</p>
      <p className="help">and {compare(periods, "received_bytes")} data downloaded</p>
    </div>
  );
}

function FineTuning({ task }: { task: Training | undefined }) {
  if (!task) return null;
  return <p><a href={makeHref("learning")}>GPT-2</a> {describeFineTuning(task)}</p>;
}

function describeFineTuning({ state, is_active, collected, required, detail }: Training): string {
  if (is_active) return "has been fine-tuned on this site, and has beaten the pretrained model.";
  if (state === "collecting") return `is pretrained. The nodes have recorded ${count(collected)} of the ${count(required)} page views that fine-tuning needs.`;
  if (state === "training") return "is being fine-tuned on this site.";
  if (state === "not_better") return "has been fine-tuned, but the result was not clearly better. The nodes keep the pretrained model.";
  return `is not being fine-tuned: ${detail}`;
}
