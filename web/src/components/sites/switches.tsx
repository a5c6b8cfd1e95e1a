// Switches for a site's main features. They show the effective value, which may be the recipe's.

import type { RecipeRow, SiteSchema } from "../../logic/api_types.ts";
import { isOn, readSwitch, SWITCHES, toggle } from "../../logic/site_switches.ts";
import type { Table } from "../../logic/site_table.ts";
import { usePoll } from "../use_poll.ts";

export function Switches({ value, saved, recipe, onChange }: { value: Table; saved: Table; recipe: RecipeRow | undefined; onChange: (value: Table) => void }) {
  const inherited = recipe?.site ?? {};
  const isOffForNode = usePoll<SiteSchema>("config/schema", 60_000).data?.has_prediction === false;
  const blocker = isOffForNode ? "prediction.enabled" : (value.prediction ?? inherited.prediction) === false && "prediction";
  return (
    <div className="switches">
      {SWITCHES.map((item) => (
        <div key={item.key}>
          <label>
            <input type="checkbox" role="switch" aria-describedby={`help-${item.key}`} checked={isOn(item, value, inherited)} onChange={() => onChange(toggle(item, value, saved, inherited))} />
            <b>{item.title}</b>
          </label>
          <p className="help" id={`help-${item.key}`}>
            {item.help}{readSwitch(item, inherited) !== undefined && (readSwitch(item, value) === undefined ? " Set by the recipe." : " Overrides the recipe.")}
            {item.needsPrediction && blocker && <span className="warn"> Requires prediction, which <code>{blocker} = false</code> turns off.</span>}
          </p>
        </div>
      ))}
    </div>
  );
}
