// Helpers for the DOM, number formats and HTTP. Response data is inserted only as text, never as HTML.

export const $ = (id) => document.getElementById(id);

export function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

export function svgElement(tag, attributes, ...children) {
  const created = document.createElementNS($("links").namespaceURI, tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  created.append(...children);
  return created;
}

/** Replaces the rows of the table body `id`. An empty table shows the text `placeholder`. */
export function fillTable(id, rows, placeholder) {
  const row = (cells) => element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
  const empty = element("tr", {}, element("td", { colSpan: 5 }, placeholder));
  $(id).replaceChildren(...(rows.length ? rows.map(row) : [empty]));
}

/** Converts a message in which pairs of backticks enclose code to a list of text and elements. */
export const prose = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? element("code", {}, part) : part));

/** Returns the message `text` in the color of a severity: "good", "busy", "warning" or "bad". */
export const colored = (severity, text) => element("span", { className: severity }, ...prose(text));

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
export const count = (number) => number?.toLocaleString("en") ?? "?";
export const rounded = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;
export const percent = (fraction) => `${rounded(100 * fraction)}%`;
/** Formats a number that precedes a unit, where a suffix such as "K" would read as part of the unit. */
export const amount = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, maximumFractionDigits: 0, roundingPriority: "morePrecision" }).format;
export const duration = (ms) => (ms < 1000 ? `${amount(ms.toFixed(2))} ms` : `${amount(ms / 1000)} s`);

/** The token of this page load, and the reason why the gateway rejected the token of the previous one. */
export const { token, rejection } = sessionStorage;
sessionStorage.removeItem("rejection");

/** Loads the page again with only `session` in its storage, so that nothing that one token has read remains for another. */
export function restart(session = {}) {
  sessionStorage.clear();
  Object.assign(sessionStorage, session);
  location.reload();
}

/** Returns true while the page waits for a token, without which the gateway serves no data. */
export const isSignedOut = () => document.body.classList.contains("signed-out");

function showSignIn() {
  document.body.classList.add("signed-out");
  $("rejection").replaceChildren(...prose(rejection ? `The token was rejected: ${rejection}.` : ""));
  $("login").hidden = false;
  $("token").focus();
}

/** Fetches `path` with the token. Throws on any error response except `no-value`. */
export async function request(path, { headers = {}, ...options } = {}) {
  if (token) headers = { ...headers, Authorization: `Bearer ${token}` };
  const response = await fetch(path, { headers, signal: AbortSignal.timeout(10_000), ...options });
  if (response.status < 400) return response;
  // The error page of a proxy is not JSON.
  const problem = await response.json().catch(() => ({ detail: `HTTP status ${response.status}` }));
  if (problem.code === "no-value") return response;
  if (response.status === 401) {
    if (token) restart({ rejection: problem.detail });
    else showSignIn();
  }
  throw new Error(problem.hint ? `${problem.detail}. Hint: ${problem.hint}` : problem.detail);
}

export const getJson = async (path) => (await request(path)).json();
