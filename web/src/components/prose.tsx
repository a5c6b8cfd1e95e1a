// A message or description from the node, with the parts in backticks shown as code.

export function Prose({ text }: { text: string }) {
  return text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part));
}

/** An error from the admin API. Renders nothing if `text` is empty. */
export function ErrorNotice({ text }: { text: string }) {
  return text && <p className="notice error" role="alert"><Prose text={text} /></p>;
}
