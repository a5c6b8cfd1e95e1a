// The name of a setting or knob, with line breaks allowed after dots and underscores.

import { Fragment } from "react";

export function Name({ text }: { text: string }) {
  const segments = text.split(/(?<=[._])/);
  return <code className="setting-name">{segments.map((segment, index) => <Fragment key={index}><wbr />{segment}</Fragment>)}</code>;
}
