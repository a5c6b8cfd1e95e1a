// A data table. The first cell of each row is its header; other cells are right-aligned by default.

import type { ReactNode } from "react";

interface Props {
  caption: string;
  columns: string[];
  rows: { key: string; cells: ReactNode[] }[];
  empty: string;
  /** Indexes of the columns that are left-aligned. */
  textColumns?: number[];
}

export function Table({ caption, columns, rows, empty, textColumns = [] }: Props) {
  const align = (index: number) => (textColumns.includes(index) ? "text" : undefined);
  return (
    <div className="scroll" tabIndex={0} role="region" aria-label={caption}>
      <table>
        <caption>{caption}</caption>
        <thead>
          <tr>
            {columns.map((name, index) => (
              <th key={name} scope="col" className={align(index)}>{name}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.length === 0 && (
            <tr><td colSpan={columns.length} className="empty">{empty}</td></tr>
          )}
          {rows.map(({ key, cells }) => (
            <tr key={key}>
              <th scope="row">{cells[0]}</th>
              {cells.slice(1).map((cell, index) => (
                <td key={columns[index + 1]} className={align(index + 1)}>{cell}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** A ratio (0 to 1) as a bar with a label. */
export function RatioBar({ ratio, text }: { ratio: number; text: string }) {
  return (
    <span className="share">
      <span className="track" aria-hidden="true">
        <span style={{ width: `${100 * Math.min(1, Math.max(0, ratio))}%` }} />
      </span>
      {text}
    </span>
  );
}
