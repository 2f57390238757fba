// The menus of the live page. An item has a `label`, and either a `command` or an `action`. A menu shows each
// item's command, so that clicking teaches the language.

const MENU_MARGIN_PX = 8;

function item(label, command) {
  return { label, command };
}

/** Returns the first of `letters` that names no node or client, with a number if all are in use. */
function unusedName(snapshot, letters) {
  const used = new Set([...snapshot.nodes, ...snapshot.clients].map((it) => it.name));
  for (let round = 0; ; round++) {
    const name = [...letters].map((letter) => letter + (round || "")).find((candidate) => !used.has(candidate));
    if (name) return name;
  }
}

function nodeItems(snapshot, name) {
  const node = snapshot.nodes.find((candidate) => candidate.name === name);
  const others = presentNodes(snapshot).filter((other) => other !== node).map((other) => other.name);
  const remove = item("Remove for good", `remove ${name}`);
  if (node.state === "killed") return [item("Restart", `restart ${name}`), remove];
  return [
    item("Kill", `kill ${name}`),
    item("Kill and erase the disk", `kill ${name} disk=lost`),
    others.length > 0 && item("Isolate", `partition ${name} | ${others.join(" ")}`),
    item("Pause", `pause ${name} 5s`),
    node.clock_offset_ms ? item("Correct the clock", `skew ${name} 0s`) : item("Set the clock back", `skew ${name} -30s`),
    item("Run anti-entropy", `repair ${name}`),
    item("Add a client", `client ${unusedName(snapshot, "xyzwvu")} at ${name}`),
    node.is_member ? item("Decommission", `decommission ${name}`) : item("Join the ring", `join ${name}`),
    remove,
  ];
}

function linkItems(snapshot, a, b) {
  const directions = [findLink(snapshot, a, b), findLink(snapshot, b, a)];
  const toggles = (flag, set, clear) => {
    const toggle = (isSet, label, link) => {
      const verb = isSet ? clear : set;
      return item(`${verb} ${label}`, `${verb.toLowerCase()} ${link}`);
    };
    return [
      toggle(directions.some((link) => link[flag]), "both directions", `${a} ${b}`),
      ...directions.map((link) => toggle(link[flag], `${link.from} → ${link.to}`, `${link.from} -> ${link.to}`)),
    ];
  };
  return [
    ...toggles("is_cut", "Cut", "Restore"),
    ...toggles("is_held", "Hold", "Release"),
    directions.some((link) => link.latency_ms >= 100)
      ? item("Speed up", `latency ${a} ${b} 10ms`)
      : item("Slow down", `latency ${a} ${b} 100ms`),
    directions.some((link) => link.loss_percent > 0)
      ? item("Stop losing packets", `loss ${a} ${b} 0%`)
      : item("Lose packets", `loss ${a} ${b} 20%`),
  ];
}

function clientItems(snapshot, name) {
  const select = () => {
    $("request").elements.client.value = name;
    $("request").elements.key.focus();
  };
  return [
    { label: "Use for requests", action: select },
    ...presentNodes(snapshot).map((node) => item(`Move to ${node.name}`, `${name} move ${node.name}`)),
  ];
}

/** Returns the items for a data message between two nodes that has not arrived, and nothing for any other. */
function messageItems(snapshot, { id, from, to, topic, text, state }) {
  const matches = (other) => other.from === from && other.to === to && other.topic === "data" && other.text.includes(text);
  const position = snapshot.in_flight.filter(matches).findIndex((other) => other.id === id) + 1;
  if (topic !== "data" || position === 0 || !findLink(snapshot, from, to)) return null;
  const words = text.replace(/["\\]/g, "").split(" ").map((word) => (/['#]/.test(word) ? `"${word}"` : word));
  const selector = `${from} -> ${to} ${words.join(" ")}${position > 1 ? ` nth=${position}` : ""}`;
  return [item("Deliver", `deliver ${selector}`), state !== "held" && item("Hold", `hold ${selector}`), item("Drop", `drop ${selector}`)];
}

/** The items for each kind of subject in the drawing. */
const SUBJECT_ITEMS = { node: nodeItems, link: linkItems, client: clientItems };

/** Returns a word as it is written in a command, like `quote` in text.rs. */
function quote(word) {
  return /^[\p{L}\p{N}\-_.,:/+@%!?]+$/u.test(word) ? word : `"${word.replace(/[\\"]/g, "\\$&")}"`;
}

/** Returns the `show=` option for the selected kinds of message, unless the default applies. */
function showOption() {
  const topics = selectedTopics().join(",");
  return topics === "" || topics === "data" ? "" : ` show=${topics}`;
}

function clusterItems(snapshot) {
  const zone = snapshot.nodes[0]?.zone;
  const key = $("request").elements.key.value;
  return [
    item("Add a node", `join ${unusedName(snapshot, "abcdefghijklmno")}${zone ? ` zone=${zone}` : ""}`),
    item("Run for ten seconds", "run 10s"),
    item("Finish all requests", "wait"),
    item("Release held messages", "release"),
    key && item("Show the preference list", `locate ${quote(key)}`),
    item("Check the history", "history"),
    item("Show membership views", "members"),
    item("Compare Merkle trees", "merkle"),
    item("Begin a new diagram", "mark"),
    item("Draw the diagram", `diagram${showOption()} svg=diagram.svg`),
  ];
}

/** Opens the menu at `anchor`. `execute` receives the command of the chosen item. */
function openMenu(anchor, items, execute) {
  const menu = $("menu");
  const close = () => {
    menu.hidePopover();
    anchor.focus({ preventScroll: true });
  };
  const buttons = items.filter(Boolean).map(({ label, command, detail = command, action = () => execute(command) }) => {
    const onclick = () => {
      close();
      action();
    };
    return html("button", { role: "menuitem", onclick }, label, detail && html("code", {}, detail));
  });
  menu.ariaLabel = anchor.ariaLabel ?? anchor.textContent;
  menu.onkeydown = (event) => {
    const index = buttons.indexOf(document.activeElement);
    const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
    if (event.key === "Tab") close();
    if (next === undefined) return;
    event.preventDefault();
    buttons.at(next % buttons.length).focus();
  };
  fill(menu, buttons).showPopover();

  const box = anchor.getBoundingClientRect();
  const { clientWidth, clientHeight } = document.documentElement;
  const clamp = (wanted, room) => `${Math.max(MENU_MARGIN_PX, Math.min(wanted, room - MENU_MARGIN_PX))}px`;
  const [left, top] =
    anchor instanceof SVGElement ? [box.left + box.width / 2, box.top + box.height / 2] : [box.left, box.bottom];
  menu.style.left = clamp(left, clientWidth - menu.offsetWidth);
  menu.style.top = clamp(top + MENU_MARGIN_PX, clientHeight - menu.offsetHeight);
  buttons[0]?.focus();
}
