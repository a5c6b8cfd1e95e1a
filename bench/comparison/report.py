"""Tables and SVG bar charts of CPU time per request."""

from __future__ import annotations

from typing import Final

Results = dict[str, dict[str, float]]
"""Microseconds of CPU time per request, by case and then by server."""

OWN: Final = "NeuroCache"
COLORS: Final = {
    OWN: "#4f46e5",
    "nginx": "#0d9488",
    "Varnish": "#d97706",
    "Traffic Server": "#64748b",
}
_WIDTH, _LEFT, _TOP, _BAR_WIDTH_MAX, _BAR_HEIGHT, _GAP = 720, 190, 66, 470, 13, 10


def render_table(heading: str, results: Results) -> str:
    """Render a Markdown table with the lowest value of each row in bold, and list the losses."""
    lines = [f"| {heading} | {' | '.join(COLORS)} |", f"|---|{'---:|' * len(COLORS)}"]
    losses = []
    for case, values in results.items():
        best = min(values, key=values.__getitem__)
        cells = {name: f"{value:.1f}" for name, value in values.items()}
        cells[best] = f"**{cells[best]}**"
        lines.append(f"| {case} | {' | '.join(cells.get(name, '') for name in COLORS)} |")
        if best != OWN:
            losses.append(f"- {case}: {values[OWN] / values[best]:.2f} times {best}'s CPU time.")
    summary = f"{OWN} loses {len(losses)} of {len(results)} cases"
    return "\n".join([*lines, "", *([f"{summary}:", "", *losses] if losses else [f"{summary}."])])


def render_chart(title: str, results: Results) -> str:
    """Render grouped horizontal bars on a linear scale that starts at 0."""
    scale = _BAR_WIDTH_MAX / max(max(values.values()) for values in results.values())
    parts = [f'<text x="16" y="26" font-size="15" font-weight="bold">{title}</text>']
    for index, (name, color) in enumerate(COLORS.items()):
        x = _LEFT + 115 * index
        parts.append(f'<rect x="{x}" y="41" width="11" height="11" fill="{color}"/>')
        parts.append(f'<text x="{x + 16}" y="51">{name}</text>')
    y = _TOP
    for case, values in results.items():
        middle = y + len(values) * _BAR_HEIGHT // 2 + 4
        parts.append(f'<text x="{_LEFT - 8}" y="{middle}" text-anchor="end">{case}</text>')
        for name, value in values.items():
            width = round(value * scale)
            size = f'width="{width}" height="{_BAR_HEIGHT - 1}"'
            parts.append(f'<rect x="{_LEFT}" y="{y}" {size} fill="{COLORS[name]}"/>')
            parts.append(f'<text x="{_LEFT + width + 5}" y="{y + 10}">{value:.0f}</text>')
            y += _BAR_HEIGHT
        y += _GAP
    start = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y}" role="img" '
        f'viewBox="0 0 {_WIDTH} {y}" font-family="sans-serif" font-size="12" fill="#1b1a3a">'
    )
    background = '<rect width="100%" height="100%" rx="6" fill="#fff"/>'
    return "\n".join([start, f"<title>{title}</title>", background, *parts, "</svg>\n"])
