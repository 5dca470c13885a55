"""Prints the results of a benchmark as a table, or draws its ratios as an SVG bar chart."""

from xml.sax.saxutils import escape

ROW, TOP, LABELS, PANEL, GAP = 22, 76, 130, 290, 40

STYLE = """
text { font: 12px system-ui, sans-serif; fill: #24292f } .title { font-weight: 600; font-size: 14px }
.page { fill: #fff } .better { fill: #2f6fb3 } .worse { fill: #c46a1b } line { stroke: #57606a; stroke-dasharray: 3 3 }
@media (prefers-color-scheme: dark) { text { fill: #e6edf3 } .page { fill: #0d1117 } line { stroke: #9198a1 } }
"""


def print_row(*cells: object) -> None:
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def panel(left, title, ratios):
    """Yields the elements of one column of bars, with a line at the ratio 1."""
    scale = (PANEL - 36) / max(1, *ratios)
    bottom = TOP + ROW * len(ratios)
    yield f'<text x="{left}" y="{TOP - 14}">{title}</text>'
    for at, ratio in enumerate(ratios):
        top, width, kind = TOP + at * ROW, ratio * scale, "better" if ratio >= 1 else "worse"
        yield f'<rect class="{kind}" x="{left}" y="{top}" width="{width:.0f}" height="{ROW - 7}" rx="2"/>'
        yield f'<text x="{left + max(width, scale) + 6:.0f}" y="{top + 12}">{ratio:.2f}</text>'
    yield f'<line x1="{left + scale:.0f}" x2="{left + scale:.0f}" y1="{TOP - 6}" y2="{bottom}"/>'
    yield f'<text x="{left + scale:.0f}" y="{bottom + 14}" text-anchor="middle">peer = 1</text>'


def draw_ratios(path, peers, ratios):
    """`ratios` maps the name of each row to its ratios of the rate and of the requests per CPU second."""
    width, height = LABELS + 2 * PANEL + GAP, TOP + ROW * len(ratios) + 28
    rates, cpu = zip(*ratios.values())
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img">',
        f'<style>{STYLE}</style><rect class="page" width="100%" height="100%"/>',
        f'<text class="title" x="12" y="26">kvorum relative to the faster of {escape(peers)}, with durable writes</text>',
        *(
            f'<text x="{LABELS - 10}" y="{TOP + at * ROW + 12}" text-anchor="end">{escape(name)}</text>'
            for at, name in enumerate(ratios)
        ),
        *panel(LABELS, "Requests per second (higher is better)", rates),
        *panel(LABELS + PANEL + GAP, "Requests per CPU second (higher is better)", cpu),
        "</svg>",
    ]
    with open(path, "w") as file:
        file.write("\n".join(elements) + "\n")
