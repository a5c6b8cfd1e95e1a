// A data table in a card. The first cell of each row is its header; other cells are right-aligned
// by default.

import { Fragment, type ReactNode } from "react";

interface Props {
  caption: string;
  /** The period or scope of the data. */
  note?: ReactNode;
  /** A control next to the caption. */
  action?: ReactNode;
  /** Shown between the caption and the rows. */
  summary?: ReactNode;
  footer?: ReactNode;
  columns: string[];
  rows: { key: string; cells: ReactNode[] }[];
  empty: string;
  /** Indexes of the columns that are left-aligned. */
  textColumns?: number[];
  /** Indexes of the columns that are hidden on a phone. */
  wideColumns?: number[];
  /** Whether cells wrap. By default, the first column takes the free width and is truncated. */
  isProse?: boolean;
}

export function Table({ caption, note, action, summary, footer, columns, rows, empty, textColumns = [], wideColumns = [], isProse }: Props) {
  const classes = columns.map((_, index) => `${textColumns.includes(index) ? "text" : ""} ${wideColumns.includes(index) ? "wide-only" : ""}`);
  return (
    <div className="card">
      <div className="card-head">
        <h2>{caption}</h2>
        {note && <span className="muted">{note}</span>}
        {action && <span className="end">{action}</span>}
      </div>
      {summary}
      <div className="scroll" tabIndex={0} role="region" aria-label={caption}>
        <table aria-label={caption} className={isProse ? "prose" : undefined}>
          <thead>
            <tr>{columns.map((name, index) => <th key={name} scope="col" className={classes[index]}>{name}</th>)}</tr>
          </thead>
          <tbody>
            {rows.length === 0 && <tr><td colSpan={columns.length} className="empty">{empty}</td></tr>}
            {rows.map(({ key, cells }) => (
              <tr key={key}>
                <th scope="row">{cells[0]}</th>
                {cells.slice(1).map((cell, index) => <td key={index} className={classes[index + 1]}>{cell}</td>)}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {footer && <div className="footnote">{footer}</div>}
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

/** The name of a setting, with line breaks allowed after dots and underscores. */
export function Name({ text }: { text: string }) {
  const segments = text.split(/(?<=[._])/);
  return <code className="setting-name">{segments.map((segment, index) => <Fragment key={index}><wbr />{segment}</Fragment>)}</code>;
}
