// The command box, with history, completion, and the pasting of several lines.

function commonPrefix([first, ...others]) {
  let prefix = first;
  while (!others.every((word) => word.startsWith(prefix))) prefix = prefix.slice(0, -1);
  return prefix;
}

class CommandPrompt {
  input = $("command");
  history = [];
  historyIndex = 0;
  /** The text that Tab has already completed. A second Tab leaves the box, so the keyboard is never trapped. */
  completedText = "";

  constructor(player) {
    this.player = player;
    $("prompt").onsubmit = (event) => {
      event.preventDefault();
      this.submit(this.input.value);
    };
    this.input.onkeydown = (event) => this.handleKey(event);
    this.input.onpaste = (event) => {
      const text = event.clipboardData.getData("text").trim();
      if (this.input.value !== "" || !text.includes("\n")) return;
      event.preventDefault();
      this.submit(text);
    };
  }

  /** Runs the commands in `text` up to the first invalid line, which stays in the box for correction. */
  async submit(text) {
    this.input.value = this.completedText = "";
    fill($("candidates"));
    for (const line of text.split("\n").map((it) => it.trim()).filter((it) => /^([^#>]|#! )/.test(it))) {
      this.historyIndex = this.history.push(line);
      if (!(await this.run(line))) {
        this.input.value ||= line;
        return;
      }
    }
  }

  /** Runs a line, which may be one of the commands that exist only at a prompt. Returns whether it succeeded. */
  run(line) {
    const [name, argument] = line.split(/\s+/);
    const opensGuide = name === "lesson" || name === "challenge";
    if (opensGuide && argument) return this.player.change({ [name]: argument });
    if (opensGuide) $(`${name}s`).click();
    else if (name === "#!") this.recordPrediction(line.slice(2).trim());
    else if (name === "save") this.player.downloadScript(argument);
    else if (name === "quit") fill($("notice"), "To stop the lab, press Ctrl-C in its terminal.");
    else return this.player.execute(line);
    return true;
  }

  recordPrediction(prediction) {
    this.player.predict(prediction);
    this.player.show(this.player.position);
  }

  handleKey(event) {
    const direction = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (direction) {
      event.preventDefault();
      this.historyIndex = Math.min(Math.max(this.historyIndex + direction, 0), this.history.length);
      this.input.value = this.history[this.historyIndex] ?? "";
    } else if (event.key === "Tab" && !event.shiftKey && !["", this.completedText].includes(this.input.value)) {
      event.preventDefault();
      this.player.enqueue(() => this.complete(this.input.value));
    }
  }

  async complete(line) {
    this.completedText = line;
    const { before, candidates } = await this.player.request({ type: "complete", line });
    if (this.input.value !== line) return;
    fill($("candidates"), candidates.length > 1 && candidates.join("  "));
    if (candidates.length === 0) return;
    const isWholeWord = candidates.length === 1 && !candidates[0].endsWith("=");
    this.input.value = this.completedText = before + commonPrefix(candidates) + (isWholeWord ? " " : "");
  }
}
