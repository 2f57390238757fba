// The messages of one command: their list, and their movement along the links.

const HOP_DURATION_MS = 450;
const ANIMATION_DURATION_MAX_MS = 2400;
/** The share of the way at which a message that has not arrived is drawn. */
const WAITING_SHARE = 0.3;

function selectedTopics() {
  return [...$("topics").querySelectorAll(":checked")].map((checkbox) => checkbox.value);
}

function isPending(message) {
  return !["delivered", "lost", "dropped"].includes(message.state);
}

function messageClass(message) {
  return message.is_stale ? "stale" : message.state;
}

/** Returns the messages that changed during the frame's command or are still pending, numbered from 1. */
function visibleMessages(frame) {
  const topics = selectedTopics();
  const byId = new Map([...frame.output.messages, ...frame.snapshot.in_flight].map((it) => [it.id, it]));
  return [...byId.values()]
    .filter((message) => topics.includes(message.topic))
    .sort((a, b) => a.id - b.id)
    .map((message, index) => ({ ...message, number: index + 1 }));
}

/** Lists `messages`. `control` may return a button for a message. */
function listMessages(frame, messages, control) {
  const truncated = selectedTopics().filter((topic) => frame.truncated_topics.includes(topic));
  const status = ({ state, arrived_ms }) => (state === "delivered" ? seconds(arrived_ms) : state.replace("-", " "));
  const otherTopics = [...new Set(frame.output.messages.map((message) => message.topic))].sort().join(", ");
  const absence = otherTopics ? `Only other kinds were sent: ${otherTopics}.` : "No messages were sent.";
  fill($("messages"),
    messages.map((message) =>
      html("li", { class: `message ${messageClass(message)}` },
        html("span", { class: "number" }, message.number),
        html("b", {}, `${message.from} → ${message.to}`),
        html("span", {}, message.is_stale && html("b", {}, "stale "), status(message), control(message)),
        html("code", {}, message.text))),
    messages.length === 0 && html("li", { class: "soft" }, absence),
    truncated.length > 0 && html("li", { class: "soft" }, `Later ${truncated.join(" and ")} messages are omitted.`));

  const firstChanged = messages.findIndex(({ id }) => frame.output.messages.some((changed) => changed.id === id));
  $("messages").scrollTop = $("messages").children[firstChanged]?.offsetTop ?? 0;
}

/**
 * Returns a function that gives a message's animation timing. The order of events is kept, but their distances
 * are equalized, because a hop takes milliseconds and a command may take minutes.
 */
function schedule(messages, wasPending) {
  const start = (message) => (wasPending(message) ? -1 : message.sent_ms);
  const times = [...new Set(messages.flatMap((message) => [start(message), message.arrived_ms ?? start(message)]))];
  times.sort((a, b) => a - b);
  const hop = Math.min(HOP_DURATION_MS, ANIMATION_DURATION_MAX_MS / times.length);
  return (message) => {
    const first = times.indexOf(start(message));
    return { delay: hop * first, duration: hop * Math.max(1, times.indexOf(message.arrived_ms) - first) };
  };
}

/** Draws the pending messages. If `previous` is given, all messages move from their places in that snapshot. */
function drawPackets(messages, positions, previous) {
  const pendingBefore = new Set(previous?.in_flight.map((message) => message.id));
  const wasPending = (message) => pendingBefore.has(message.id);
  const timing = schedule(messages, wasPending);
  const drawable = messages.filter(({ from, to }) => positions.has(from) && positions.has(to));
  fill($("packets"));
  for (const onLane of Map.groupBy(drawable, ({ from, to }) => `${from} ${to}`).values()) {
    const { at } = lane(positions.get(onLane[0].from), positions.get(onLane[0].to));
    const keyframe = (share) => ({ transform: `translate(${at(share).x}px, ${at(share).y}px)`, opacity: 1 });
    const queue = onLane.filter(isPending);
    for (const message of previous ? onLane : queue) {
      const waitingShare = WAITING_SHARE * (1 - Math.max(0, queue.indexOf(message)) / Math.max(3, queue.length));
      const end = message.state === "delivered" ? 1 : waitingShare;
      const packet = svg("g", { class: `packet ${messageClass(message)}`, transform: translate(at(end)) },
        svg("circle", { r: 11 }),
        svg("text", {}, message.number));
      $("packets").append(packet);
      if (previous && !(wasPending(message) && isPending(message))) {
        packet.setAttribute("opacity", 0);
        const keyframes = [keyframe(wasPending(message) ? WAITING_SHARE : 0), keyframe(end)];
        packet.animate(keyframes, { ...timing(message), fill: isPending(message) ? "forwards" : "none" });
      }
    }
  }
}
