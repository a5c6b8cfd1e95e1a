// Map of the slab with one cell per slab page, shaded by usage. The table of size classes has the
// same data.

import { useEffect, useRef, useState } from "react";
import { callApi } from "../../logic/admin_api_client.ts";
import type { SlabPages } from "../../logic/api_types.ts";
import { bytes, count } from "../../logic/format.ts";
import { useTheme } from "../theme.tsx";

const CELL_MIN = 3;
const CELL_MAX = 18;
const HEIGHT_MAX = 240;
const INTERVAL_MS = 5_000;

export function SlabMap() {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [map, setMap] = useState<SlabPages | null>(null);
  const theme = useTheme();
  useEffect(() => {
    const load = () => void callApi<SlabPages>("slab/pages?count=16384").then(setMap, () => undefined);
    load();
    const timer = setInterval(load, INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);
  useEffect(() => {
    if (map && canvas.current) draw(canvas.current, map);
  }, [map, theme]);
  if (!map) return null;
  const used = map.pages.filter(([size_class]) => size_class !== null).length;
  return (
    <figure className="chart">
      <figcaption>
        <h2>Slab pages</h2>
        <p className="legend">
          {map.next !== null && "First "}
          {count(map.pages.length)} pages of {bytes(map.page_bytes)}, {count(used)} in use. A stronger color means a fuller page.
        </p>
      </figcaption>
      <canvas
        ref={canvas} role="img"
        aria-label={`Slab map: ${used} of ${map.pages.length} pages in use; see the table of size classes for details`}
      />
    </figure>
  );
}

function draw(canvas: HTMLCanvasElement, { pages, size_classes }: SlabPages): void {
  const width = canvas.parentElement!.clientWidth - 28;
  let cell = CELL_MAX;
  while (cell > CELL_MIN && Math.ceil(pages.length / Math.floor(width / cell)) * cell > HEIGHT_MAX) cell -= 1;
  const columns = Math.floor(width / cell);
  const height = Math.ceil(pages.length / columns) * cell;
  const scale = devicePixelRatio;
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.width = `${width}px`;
  canvas.style.height = `${height}px`;
  const context = canvas.getContext("2d")!;
  context.scale(scale, scale);
  const style = getComputedStyle(canvas);
  const gap = cell > 6 ? 2 : 1;
  pages.forEach(([size_class, usedSlots], index) => {
    const slots = size_class === null ? 0 : size_classes[size_class]!.slots;
    context.globalAlpha = slots ? 0.2 + 0.8 * (usedSlots / slots) : 1;
    context.fillStyle = slots ? style.color : style.outlineColor;
    context.fillRect((index % columns) * cell, Math.floor(index / columns) * cell, cell - gap, cell - gap);
  });
}
