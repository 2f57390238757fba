// Draws the charts that chart.rs embeds in a page, and exports them as SVG and CSV.
"use strict";

// Text and axes use currentColor, so they follow the page's color scheme and are black in exported files.
const ink = "currentColor";
// The theme's colors have the form light-dark(LIGHT, DARK), so they also follow the color scheme.
const theme = getComputedStyle(document.documentElement);
const palette = Array.from({ length: 10 }, (_, index) => theme.getPropertyValue(`--series-${index}`));
const labels = { labelColor: ink, labelFontSize: 12, titleColor: ink, titleFontSize: 12, titleFontWeight: 400 };
const config = {
  background: null,
  // The layout of labels assumes the widths of this font, and exported files must not depend on the system's font.
  font: "Helvetica, Arial, sans-serif",
  view: { stroke: null },
  range: { category: palette },
  axis: { ...labels, domainColor: "#888", tickColor: "#888", gridColor: "#888", gridOpacity: 0.2, titlePadding: 8, labelSeparation: 6 },
  axisQuantitative: { tickCount: 6 },
  axisY: { minExtent: 40 },
  legend: {
    ...labels, orient: "bottom", title: null, labelLimit: 280, symbolOpacity: 1, columnPadding: 14,
    layout: { bottom: { direction: "vertical", margin: 4, offset: 10 } },
  },
  title: { color: ink },
  text: { color: ink },
  rule: { color: ink },
  mark: { color: palette[0], tooltip: { content: "data" } },
  line: { strokeWidth: 1.75, strokeJoin: "round" },
};

function formatTooltip(datum, escape, columns) {
  if (typeof datum !== "object") return escape(datum);
  // Vega-Lite adds fields of its own to the rows, which a reader should not see.
  const names = columns.every(name => name in datum) ? columns : Object.keys(datum);
  const format = value => (typeof value === "number" && !Number.isInteger(value) ? +value.toPrecision(4) : value ?? "–");
  const rows = names.map(name => `<tr><td class="key">${escape(name)}</td><td class="value">${escape(format(datum[name]))}</td></tr>`);
  return `<table>${rows.join("")}</table>`;
}

// The menus keep their choices from `previousView`, if the chart was drawn before.
function draw(plot, { columns, rows, spec }, width, previousView) {
  const values = rows.map(row => Object.fromEntries(columns.map((name, index) => [name, row[index]])));
  const withChoice = param => (previousView && param.bind?.input ? { ...param, value: previousView.signal(param.name) } : param);
  const params = [{ name: "chartWidth", value: width }, ...(spec.params ?? []).map(withChoice)];
  const autosize = { type: "fit-x", contains: "padding" };
  const tooltip = { formatTooltip: (datum, escape) => formatTooltip(datum, escape, columns) };
  // With `ast`, Vega interprets expressions, because the page's security policy forbids eval.
  const options = { config, tooltip, mode: "vega-lite", renderer: "svg", actions: false, defaultStyle: false, ast: true };
  return vegaEmbed(plot, { height: 220, ...spec, width, autosize, params, data: { values } }, options);
}

function toCsv({ columns, rows }) {
  // Keeps a spreadsheet from evaluating a name, as `chinwag_text::spreadsheet::cell` does.
  const asText = text => (/^\s*[=+\-@＝＋－＠']/.test(text) && !Number.isFinite(Number(text)) ? `'${text}` : text);
  const quote = text => (/[",\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text);
  return [columns, ...rows].map(row => row.map(value => quote(asText(String(value ?? "")))).join(",") + "\n").join("");
}

// Exported files have plain colors for a white background, because image editors do not support light-dark().
function withLightColors(svg) {
  return svg.replace(/light-dark\((#\w+), #\w+\)/g, "$1");
}

// Serializes a diagram that the page's style sheet colors. The copy has its styles as attributes.
function diagramToSvg(plot) {
  const properties = ["fill", "stroke", "stroke-width", "stroke-dasharray", "opacity", "font-family", "font-size", "text-anchor"];
  const svg = plot.appendChild(plot.querySelector("svg").cloneNode(true));
  svg.style.colorScheme = "light";
  for (const shape of svg.children) {
    const style = getComputedStyle(shape);
    for (const property of properties) shape.setAttribute(property, style.getPropertyValue(property));
  }
  svg.remove();
  return new XMLSerializer().serializeToString(svg);
}

function exportButton(name, extension, type, contents) {
  const onclick = async () => {
    const href = URL.createObjectURL(new Blob([await contents()], { type }));
    const download = `${name.toLowerCase().replace(/[^\p{L}\p{N}]+/gu, "-")}.${extension}`;
    Object.assign(document.createElement("a"), { href, download }).click();
  };
  const textContent = extension.toUpperCase();
  return Object.assign(document.createElement("button"), { textContent, title: `Download as ${textContent}`, onclick });
}

for (const element of document.querySelectorAll(".chart")) {
  const chart = JSON.parse(element.querySelector("script").textContent);
  const plot = element.querySelector(".plot");
  let drawing, drawnWidth;
  const redraw = () => {
    const width = element.clientWidth;
    if (!chart.spec || width === 0 || width === drawnWidth) return;
    drawnWidth = width;
    drawing = Promise.resolve(drawing).then(previous => {
      previous?.finalize();
      return draw(plot, chart, width, previous?.view);
    });
  };
  redraw();
  new ResizeObserver(() => requestAnimationFrame(redraw)).observe(element);

  const name = element.getAttribute("aria-label");
  const toSvg = async () => (chart.spec ? withLightColors(await (await drawing).view.toSVG()) : diagramToSvg(plot));
  const buttons = element.appendChild(Object.assign(document.createElement("div"), { className: "export" }));
  buttons.append(exportButton(name, "svg", "image/svg+xml", toSvg), exportButton(name, "csv", "text/csv", () => toCsv(chart)));
}

// The menus of one section select the same data, so a choice in one applies to all.
document.addEventListener("change", ({ target }) => {
  for (const menu of target.closest("section").querySelectorAll("select")) {
    if (menu.value === target.value) continue;
    menu.value = target.value;
    menu.dispatchEvent(new Event("change"));
  }
});
