// The transcript: the commands so far, their output, and the prose and questions of a lesson.

/** The approximate number of characters that fit into the transcript's width. */
const TRANSCRIPT_COLUMNS = 54;

/** The frames that the transcript shows, one for each of its children. */
let transcribedFrames = [];

function noteParagraph({ kind, text }) {
  return html("p", { class: kind }, kind === "predict" && html("b", {}, "Predict: "), prose(text));
}

/** Returns a button that shows a copy of `element` above the page. */
function enlargeButton(element) {
  const onclick = () => {
    fill($("enlarged"), element.cloneNode(true));
    $("viewer").showModal();
  };
  return html("button", { onclick }, "Enlarge");
}

/** Shows a command's text. Tables and diagrams are not wrapped, because their columns must stay aligned. */
function outputText(text) {
  if (text.startsWith("error (")) return html("pre", { class: "wrapped failure" }, text);
  const lines = text.trimEnd().split("\n");
  if (lines.length < 3) return html("pre", { class: "wrapped" }, text);
  const block = html("pre", {}, text);
  return [lines.some((line) => line.length > TRANSCRIPT_COLUMNS) && enlargeButton(block), block];
}

/** Shows the SVG file of `diagram`. An image element never runs a script. */
function diagramFile({ path, contents }) {
  const image = html("img", { src: `data:image/svg+xml,${encodeURIComponent(contents)}`, alt: "Space-time diagram" });
  image.onload = scrollToLastEntry;
  return [enlargeButton(image), html("button", { onclick: () => download(path, contents) }, `Download ${path}`), image];
}

/** Scrolls to the start of the last entry, or to its question if it has one. */
function scrollToLastEntry() {
  const entry = $("transcript").lastElementChild;
  $("transcript").scrollTop = (entry?.querySelector(".predict") ?? entry)?.offsetTop ?? 0;
}

function transcriptEntry({ command, output, introduction, notes, prediction }) {
  const unmet = output.unmet_expectation;
  return html("div", {},
    introduction.map(noteParagraph),
    prediction && html("p", { class: "prose" }, html("b", {}, "Your prediction: "), prediction),
    html("p", { class: "command" }, command),
    output.text && outputText(output.text),
    unmet !== null && html("p", { class: "failure" }, `expectation failed; found: ${unmet}`),
    output.file && diagramFile(output.file),
    notes.map(noteParagraph));
}

/** Shows `frames`. Unchanged entries stay in place, so that a screen reader announces only the new entries. */
function drawTranscript(frames) {
  const transcript = $("transcript");
  const unchanged = frames.findLastIndex((frame, index) => frame === transcribedFrames[index]) + 1;
  [...transcript.children].slice(unchanged).forEach((entry) => entry.remove());
  transcript.append(...frames.slice(unchanged).map(transcriptEntry));
  transcribedFrames = frames;
  scrollToLastEntry();
}
