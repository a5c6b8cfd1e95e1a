// Heatmap of cached bytes by object size and age.

import type { CSSProperties } from "react";
import type { ObjectList } from "../../logic/api_types.ts";
import { age, bytes, NONE, tick } from "../../logic/format.ts";

export function AgeHeatmap({ found }: { found: ObjectList }) {
  const { sizes, ages_s, bytes: cells } = found.grid;
  const largest = Math.max(1, ...cells.flat());
  const bucketLabel = (limits: number[], index: number, format: (value: number) => string) =>
    index < limits.length ? `< ${tick(format(limits[index]!))}` : "more";
  const shown = cells.map((row, index) => ({ row, index })).filter(({ row }) => row.some(Boolean));
  const columns = 1 + Math.max(...cells.map((row) => row.findLastIndex(Boolean)));
  if (shown.length === 0) return null;
  return (
    <section className="card">
      <div className="scroll heat" tabIndex={0} role="region" aria-label="Cached bytes by object size and age">
        <table>
          <caption>
            Cached bytes by object size and age
            <div className="muted">Rows: object size. Columns: time since the last fetch or revalidation.</div>
          </caption>
          <thead>
            <tr>
              <th scope="col">Size</th>
              {cells[0]!.slice(0, columns).map((_, index) => <th key={index} scope="col">{bucketLabel(ages_s, index, age)}</th>)}
            </tr>
          </thead>
          <tbody>
            {shown.map(({ row, index }) => (
              <tr key={index}>
                <th scope="row">{bucketLabel(sizes, index, bytes)}</th>
                {row.slice(0, columns).map((value, column) => (
                  <td key={column} style={{ "--share": Math.sqrt(value / largest) } as CSSProperties}>
                    {value ? bytes(value) : NONE}
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}
