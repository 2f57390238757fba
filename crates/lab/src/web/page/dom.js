// Helpers that build elements. Text always becomes a text node, so a value cannot inject markup.

const $ = (id) => document.getElementById(id);

/** Replaces the children of `element`. Arrays are flattened, and absent children are skipped. */
function fill(element, ...children) {
  element.replaceChildren(...children.flat(Infinity).filter((child) => child || child === 0));
  return element;
}

function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element[name] = value;
    else element.setAttribute(name, value);
  }
  return element;
}

function html(tag, attributes, ...children) {
  return fill(withAttributes(document.createElement(tag), attributes), children);
}

function svg(tag, attributes, ...children) {
  return fill(withAttributes(document.createElementNS($("network").namespaceURI, tag), attributes), children);
}

/** Converts prose in which backticks enclose code. */
function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));
}

function seconds(milliseconds) {
  return `${(milliseconds / 1000).toFixed(3)}s`;
}

function shorten(text, length) {
  const characters = [...text];
  return characters.length > length ? `${characters.slice(0, length - 1).join("")}…` : text;
}

function download(name, contents) {
  const href = URL.createObjectURL(new Blob([contents], { type: "application/octet-stream" }));
  html("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}
