// The charts of the cluster overview.

import { $, make, put } from "./dom.js";
import { bytes, clock, count, micros, span } from "./format.js";

export const HOUR_S = 3600;
const AXIS_WIDTH = 54;
// The time axis covers the shortest of these windows that holds all samples.
const WINDOWS_MIN = [1, 2, 4, 6, 10, 14, 20, 30, 40, 60];

const draw = (name, attributes) => {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const key in attributes) node.setAttribute(key, attributes[key]);
  return node;
};

// Each line plots one column of the samples. A chart with `lowest` has a logarithmic axis
// that starts there, and a value of 0 in it means that there was no measurement.
const PLOTS = [
  {
    title: "Requests per second",
    print: count,
    least: 10,
    lines: [
      ["reads", "reads"],
      ["writes", "writes"],
      ["scripts", "scripts"],
      ["others", "other"],
    ],
  },
  {
    title: "Latency",
    print: micros,
    least: 10000,
    lowest: 10,
    lines: [
      ["write_p99", "write p99"],
      ["write_p50", "write p50"],
      ["read_p99", "read p99"],
      ["sync_p99", "fsync p99"],
    ],
  },
  { title: "Memory", print: bytes, least: 1048576, lines: [["memory", "total"]] },
  { title: "Replication lag", print: count, least: 10, lines: [["lag", "entries"]] },
];
let rows = [],
  columns = [],
  step = 5;

// Draws the samples of `history`.
export function showHistory(history) {
  ({ rows, columns, step } = history);
  PLOTS.forEach(show);
}

for (const plot of PLOTS) {
  const figure = make("figure.card");
  figure.append(make("h2", plot.title));
  plot.legend = make("div.legend");
  plot.svg = draw("svg", { role: "img" });
  figure.append(plot.legend, plot.svg);
  $("plots").append(figure);
  const point = event => {
    const box = plot.svg.getBoundingClientRect();
    plot.at = (event.clientX - box.left) / box.width;
    show(plot);
  };
  plot.svg.addEventListener("pointermove", point);
  plot.svg.addEventListener("pointerdown", point);
  plot.svg.addEventListener("pointerleave", () => {
    plot.at = undefined;
    show(plot);
  });
  new ResizeObserver(() => show(plot)).observe(plot.svg);
}

// Rounds up to 1, 2, 2.5 or 5 times a power of ten.
const ceiling = value => {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 2.5, 5, 10].map(digit => digit * power).find(round => round >= value * 0.9999);
};

function show(plot) {
  const width = plot.svg.clientWidth,
    height = plot.svg.clientHeight;
  if (!width || !rows.length) return;
  const end = rows[rows.length - 1][0];
  const minutes = WINDOWS_MIN.find(minutes => minutes * 60 >= end - rows[0][0]) ?? HOUR_S / 60;
  const windowS = minutes * 60,
    start = end - windowS;
  put($("h-history"), minutes === 1 ? "Last minute" : `Last ${minutes} minutes`);
  const bottom = height - 18,
    top = 8;
  const at = plot.lines.map(([name]) => columns.indexOf(name));
  const most = Math.max(plot.least, ...rows.flatMap(row => at.map(column => row[column])));
  const high = plot.print === bytes ? 1024 ** Math.floor(Math.log(most) / Math.log(1024)) : 1;
  const scale = ceiling(most / high) * high;
  const decades = plot.lowest && Math.ceil(Math.log10(most / plot.lowest) - 1e-9);
  const part = value =>
    plot.lowest ? Math.max(0, Math.log10(value / plot.lowest) / decades) : value / scale;
  const x = time => AXIS_WIDTH + ((time - start) / windowS) * (width - AXIS_WIDTH),
    y = value => bottom - part(value) * (bottom - top);
  const marks = plot.lowest
    ? Array.from({ length: decades + 1 }, (_, at) => plot.lowest * 10 ** at)
    : [0, scale / 2, scale];
  plot.svg.replaceChildren();
  plot.svg.setAttribute("viewBox", `0 0 ${width} ${height}`);
  marks.forEach((mark, at) => {
    plot.svg.append(
      draw("line", { class: "grid", x1: AXIS_WIDTH, x2: width, y1: y(mark), y2: y(mark) }),
    );
    const label = draw("text", { x: AXIS_WIDTH - 8, y: y(mark) + 4, "text-anchor": "end" });
    label.textContent = plot.print(mark);
    plot.svg.append(label);
  });
  for (const [ago, anchor] of [
    [windowS, "start"],
    [windowS / 2, "middle"],
    [0, "end"],
  ]) {
    const label = draw("text", { x: x(end - ago), y: height - 3, "text-anchor": anchor });
    label.textContent = ago ? `${span(ago)} ago` : "now";
    plot.svg.append(label);
  }
  // The first two lines are always drawn, and the others only if they have a value above 0.
  const series = at
    .map((_, series) => series)
    .filter(series => series < 2 || rows.some(row => row[at[series]]));
  series.forEach(series => {
    const column = at[series];
    let path = "",
      before = -Infinity;
    for (const row of rows) {
      if (plot.lowest && !row[column]) continue;
      // The line has a gap where the node did not respond.
      path += `${row[0] - before > 2.5 * step ? "M" : "L"}${x(row[0]).toFixed(1)} ${y(row[column] ?? 0).toFixed(1)}`;
      if (before === -Infinity && rows.length === 1) path += "h.1";
      before = row[0];
    }
    plot.svg.append(draw("path", { class: "s" + series, d: path }));
  });
  let chosen = rows[rows.length - 1];
  if (plot.at !== undefined) {
    const time = start + ((plot.at * width - AXIS_WIDTH) / (width - AXIS_WIDTH)) * windowS;
    chosen = rows.reduce((best, row) =>
      Math.abs(row[0] - time) < Math.abs(best[0] - time) ? row : best,
    );
    plot.svg.append(
      draw("line", { class: "cursor", x1: x(chosen[0]), x2: x(chosen[0]), y1: top, y2: bottom }),
    );
  }
  const legend = series.map(series => {
    const [, label] = plot.lines[series],
      figure = chosen[at[series]] ?? 0;
    const item = make("span"),
      value = plot.lowest && !figure ? "–" : plot.print(figure);
    item.append(make("i.s" + series), label + " ", make("b", value));
    return [item, `${label} ${value}`];
  });
  plot.legend.replaceChildren(...legend.map(([item]) => item));
  if (plot.at !== undefined) plot.legend.append(make("span", clock(new Date(chosen[0] * 1000))));
  plot.svg.setAttribute(
    "aria-label",
    `${plot.title}, now: ${legend.map(([, words]) => words).join(", ")}`,
  );
}
