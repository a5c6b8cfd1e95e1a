// Large components that the first page does not wait for.

import { type ComponentType, lazy } from "react";

/**
 * Return a component for use inside `Suspense`. Pass `import(...)` at the top level of a module.
 *
 * The download then starts with the dashboard, instead of at the first use. By that time, the node
 * could be restarting, or an upgrade could have renamed the file. Browsers do not repeat a failed
 * import, and a reload would discard unsaved input.
 */
export function fromImport<Props>(module: Promise<{ default: ComponentType<Props> }>) {
  // Without this, React would remove the whole page after a failure.
  const loaded = module.catch(() => ({ default: ImportError as ComponentType<Props> }));
  return lazy(() => loaded);
}

function ImportError() {
  return (
    <p className="notice error" role="alert">
      This part of the dashboard could not be loaded. <button type="button" onClick={() => location.reload()}>Reload</button>
    </p>
  );
}
