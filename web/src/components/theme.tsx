// Light and dark themes. The system preference applies until the user selects a theme.

import { useSyncExternalStore } from "react";

const KEY = "neurocache-theme";
const system = matchMedia("(prefers-color-scheme: dark)");
const listeners = new Set<() => void>();

type Theme = "light" | "dark";

function read(): Theme {
  const selected = localStorage.getItem(KEY);
  if (selected === "light" || selected === "dark") return selected;
  return system.matches ? "dark" : "light";
}

/** Apply the selected theme. Without a selection, the style sheet follows the system preference. */
function apply(): void {
  const selected = localStorage.getItem(KEY);
  if (selected === null) delete document.documentElement.dataset.theme;
  else document.documentElement.dataset.theme = selected;
  for (const listener of listeners) listener();
}

system.addEventListener("change", apply);
apply();

export function useTheme(): Theme {
  return useSyncExternalStore(
    (listener) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
    read,
  );
}

export function ThemeButton() {
  const next = useTheme() === "dark" ? "light" : "dark";
  return (
    <button
      type="button"
      className="quiet"
      onClick={() => {
        localStorage.setItem(KEY, next);
        apply();
      }}
    >
      {next === "dark" ? "Dark mode" : "Light mode"}
    </button>
  );
}
