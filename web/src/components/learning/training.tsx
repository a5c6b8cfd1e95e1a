// The state of each model that the node trains automatically.

import type { Training } from "../../logic/api_types.ts";
import { capitalize, count } from "../../logic/format.ts";
import { Command } from "../cli_command.tsx";
import { Table } from "../table.tsx";
import { State, type Tone } from "../tiles.tsx";

const TONES: Partial<Record<Training["state"], Tone>> = { active: "good", failed: "bad", unavailable: "warn" };

export function TrainingTable({ tasks }: { tasks: Training[] }) {
  return (
    <Table
      caption="Automatic training" columns={["Model", "State", "Details"]} textColumns={[1, 2]} isProse empty="None"
      rows={tasks.map(({ name, title, state, detail, next_job_in_s }) => ({
        key: name,
        cells: [
          title,
          <State tone={TONES[state] ?? "neutral"} text={state} />,
          <>{capitalize(detail)}{next_job_in_s > 0 && <span className="muted block">Next job in {count(Math.ceil(next_job_in_s / 60))} min at the earliest</span>}</>,
        ],
      }))}
      footer={<>A model is activated only if it beats the active one on held-out traffic. <Command text="neurocache ctl predict status --verbose" /></>}
    />
  );
}
