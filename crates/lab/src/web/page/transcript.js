// The transcript: the commands so far, their output, and the prose and questions of a lesson.

/** The approximate number of characters that fit into the transcript's width. */
const TRANSCRIPT_COLUMNS = 54;

/** The frames that the transcript shows, one for each of its children. */
let transcribedFrames = [];

function noteParagraph({ kind, text }) {
  const label = { predict: "Predict: ", prediction: "Your prediction: " }[kind];
  return html("p", { class: kind }, label && html("b", {}, label), prose(text));
}

/** Returns a button that shows a copy of `element` above the page. */
function enlargeButton(element) {
  const onclick = () => {
    fill($("enlarged"), element.cloneNode(true));
    $("viewer").showModal();
  };
  return html("button", { onclick }, "Enlarge");
}

/** Highlights the lines that report a stale read or the verdict on a challenge. */
function outputLine(line) {
  if (line === "solved\n") return html("b", { class: "solved" }, line);
  return /^(stale: missed|cause: [^=]|not solved$)|\(stale\)$| {2}(stale|cause): /m.test(line) ? html("mark", {}, line) : line;
}

/** Shows a command's text. Tables and diagrams are not wrapped, because their columns must stay aligned. */
function outputText(text) {
  if (text.startsWith("error (")) return html("pre", { class: "wrapped failure" }, text);
  const lines = text.trimEnd().split("\n");
  const isProse = lines.length < 3 || !/\S {2}/.test(text) || /^(not )?solved$/.test(lines[0]);
  const block = html("pre", { class: isProse ? "wrapped" : "" }, text.split(/(?<=\n)/).map(outputLine));
  if (isProse) return block;
  return [lines.some((line) => line.length > TRANSCRIPT_COLUMNS) && enlargeButton(block), block];
}

/** Offers a command's file, and shows it if it is a diagram. An image element never runs a script. */
function outputFile({ path, contents }) {
  const button = html("button", { onclick: () => download(path, contents) }, `Download ${path}`);
  if (!path.endsWith(".svg")) return button;
  const image = html("img", { src: `data:image/svg+xml,${encodeURIComponent(contents)}`, alt: "Space-time diagram" });
  image.onload = scrollToLastEntry;
  return [enlargeButton(image), button, image];
}

/** Returns the notes that follow a frame's command, with the user's prediction. */
function notesOf({ notes, prediction }) {
  return prediction ? [...notes, { kind: "prediction", text: prediction }] : notes;
}

/** Scrolls to the start of the last entry, or to its question if it has one. */
function scrollToLastEntry() {
  const entry = $("transcript").lastElementChild;
  $("transcript").scrollTop = (entry?.querySelector(".predict") ?? entry)?.offsetTop ?? 0;
}

function transcriptEntry(frame) {
  const { command, output, introduction } = frame;
  const unmet = output.unmet_expectation;
  return html("div", {},
    introduction.map(noteParagraph),
    html("p", { class: "command" }, command),
    output.text && outputText(output.text),
    unmet !== null && html("p", { class: "failure" }, `expectation failed; found: ${unmet}`),
    output.file && outputFile(output.file),
    notesOf(frame).map(noteParagraph));
}

/** Shows `frames`. Unchanged entries stay in place, so that a screen reader announces only the new entries. */
function drawTranscript(frames) {
  const transcript = $("transcript");
  const unchanged = [...frames, null].findIndex((frame, index) => frame !== transcribedFrames[index]);
  [...transcript.children].slice(unchanged).forEach((entry) => entry.remove());
  transcript.append(...frames.slice(unchanged).map(transcriptEntry));
  transcribedFrames = frames;
  scrollToLastEntry();
}
