// Headline statistics, and the label for the state of a node, origin or revision.

import type { MemberHealth } from "../logic/api_types.ts";
import { Prose } from "./prose.tsx";

export type Tile = [name: string, value: string, note: string, isBad?: boolean];
export type Tone = "good" | "warn" | "bad" | "neutral";

export const MEMBER_TONES: Record<MemberHealth["state"], Tone> = {
  up: "good", down: "bad", no_origin: "bad", draining: "warn", lagging: "warn", unknown: "warn",
};

export function Tiles({ tiles }: { tiles: Tile[] }) {
  return (
    <dl className="tiles">
      {tiles.map(([name, value, note, isBad]) => (
        <div key={name}><dt>{name}</dt><dd className={isBad ? "bad" : undefined}>{value}</dd><dd className="note"><Prose text={note} /></dd></div>
      ))}
    </dl>
  );
}

export function State({ tone, text }: { tone: Tone; text: string }) {
  return <span className={`state ${tone}`}>{text.replaceAll("_", " ")}</span>;
}
