// A small time series chart. The reports use Vega, which would add over 800 kB to every load of this page.

import { element, svgElement } from "./common.js";

const HEIGHT = 120;
const MARGIN = { top: 8, right: 4, bottom: 20, left: 48 };
const SPAN_MIN_MS = 60_000;

const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

/** Rounds `value` up to a number whose half is also a round number. */
function axisMaximum(value) {
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * [1, 2, 4, 6, 8, 10].find((step) => step * magnitude >= value);
}

/** Returns an SVG path through the points. A missing value or interval leaves a gap. */
function linePath(points, name, x, y) {
  return points.map((point, index) => {
    if (!Number.isFinite(point[name])) return "";
    const previous = points[index - 1];
    const isConnected = previous?.end === point.start && Number.isFinite(previous[name]);
    return `${isConnected ? "L" : "M"}${x(point.end)},${y(point[name])}h0`;
  }).join("");
}

/**
 * Draws `points` in `figure`. Each point has the `start` and `end` of its interval, and a value for each name in
 * `series`. The axis reaches at least `axisMin`. The legend shows the latest values, or those under the pointer.
 */
export function drawChart(figure, points, { series, format, axisMin }) {
  const right = figure.clientWidth - MARGIN.right;
  const bottom = HEIGHT - MARGIN.bottom;
  const end = points.at(-1)?.end ?? Date.now();
  const start = Math.min(points[0]?.end ?? end, end - SPAN_MIN_MS);
  const values = points.flatMap((point) => series.map((name) => point[name])).filter(Number.isFinite);
  const maximum = axisMaximum(Math.max(axisMin, ...values));
  const x = (ms) => MARGIN.left + (right - MARGIN.left) * (ms - start) / (end - start);
  const y = (value) => bottom - (bottom - MARGIN.top) * value / maximum;

  const cursor = svgElement("path", { class: "cursor" });
  const plot = svgElement(
    "svg",
    { width: "100%", height: HEIGHT, role: "img", "aria-label": `${series.join(" and ")} over time` },
    ...[0, maximum / 2, maximum].flatMap((tick) => [
      svgElement("path", { class: "grid", d: `M${MARGIN.left},${y(tick)}H${right}` }),
      svgElement("text", { x: MARGIN.left - 5, y: y(tick) + 4, "text-anchor": "end" }, format(tick)),
    ]),
    svgElement("text", { x: MARGIN.left, y: HEIGHT - 4 }, clock(start)),
    svgElement("text", { x: right, y: HEIGHT - 4, "text-anchor": "end" }, clock(end)),
    ...series.map((name, index) => svgElement("path", { class: `series-${index}`, d: linePath(points, name, x, y) })),
    cursor,
  );

  const legend = element("figcaption", {});
  const showValues = (point) => legend.replaceChildren(...series.map((name, index) => element(
    "span",
    { className: `series-${index}` },
    `${name} `,
    element("b", {}, Number.isFinite(point?.[name]) ? format(point[name]) : "–"),
  )));
  plot.onpointermove = ({ clientX }) => {
    const point = points.find(({ end }) => x(end) >= clientX - plot.getBoundingClientRect().left) ?? points.at(-1);
    cursor.setAttribute("d", point ? `M${x(point.end)},${MARGIN.top}V${bottom}` : "");
    showValues(point);
  };
  plot.onpointerleave = () => {
    cursor.removeAttribute("d");
    showValues(points.at(-1));
  };
  showValues(points.at(-1));
  figure.replaceChildren(legend, plot);
}
