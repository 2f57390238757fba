// The live page. Every control sends a line of the lab's language, so an exported script repeats the session.

class LivePlayer extends Player {
  lessons = [];
  challenges = [];
  revision = 0;
  /** The latest task. Tasks run one at a time, in the order of the clicks. */
  lastTask = Promise.resolve();

  /** Sends a `PageRequest` (see api.rs), and returns the response. */
  async request(body) {
    const response = await fetch("api", { method: "POST", body: JSON.stringify(body) }).catch(() => {
      throw Object.assign(new Error(`cannot reach the lab at ${location.host}`), {
        hint: "export your script, and then start `chinwag lab --web` again",
      });
    });
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  }

  /** Runs `task` after all earlier tasks, and shows its error. Resolves to whether the task succeeded. */
  enqueue(task) {
    const main = document.querySelector("main");
    const result = this.lastTask.then(async () => {
      try {
        fill($("error"));
        await task();
        return true;
      } catch ({ message, hint }) {
        fill($("error"), html("p", { class: "failure" }, prose(message)), hint && html("p", {}, "hint: ", prose(hint)));
        $("error").scrollIntoView({ block: "nearest" });
        return false;
      } finally {
        main.ariaBusy = this.lastTask !== result;
      }
    });
    main.ariaBusy = true;
    this.lastTask = result;
    return result;
  }

  async load() {
    const response = await this.request({ type: "load" });
    this.lessons = response.lessons;
    this.challenges = response.challenges;
    this.receive(response);
  }

  receive({ revision, update, error }) {
    this.revision = revision;
    if (error && update.frames.length === 0) throw error;
    this.update(update);
    this.show(this.frames.length, { animate: update.frames.length === 1 });
    if (error) throw error;
  }

  async sendChange(change) {
    const response = await this.request({ type: "change", revision: this.revision, change });
    if (response.inspection) this.showInspection(change.execute, response);
    else this.receive(response);
  }

  /** Shows the output of a command that has only inspected the state after `after` commands. */
  showInspection({ after, command }, { revision, inspection }) {
    this.revision = revision;
    // The user may have moved the slider since.
    this.show(after);
    const notes = [{ kind: "soft", text: "This command was not added to the script." }];
    this.inspections.push({ command, output: inspection, introduction: [], notes });
    this.show(after);
  }

  change(change) {
    return this.enqueue(() => this.sendChange(change));
  }

  /** Executes a command in the state that is shown. A command that changes the cluster discards any later commands. */
  execute(command) {
    return this.enqueue(() => this.sendChange({ execute: { after: this.position, command } }));
  }

  undo() {
    this.enqueue(() => this.canUndo && this.sendChange("undo"));
  }

  get canUndo() {
    return this.frames.length > Math.max(1, this.guide.setup_steps);
  }

  get isAtEnd() {
    return this.position === this.frames.length;
  }

  get nextCommand() {
    return super.nextCommand ?? this.guide.steps[this.guidedFrames]?.command;
  }

  predict(prediction) {
    super.predict(prediction);
    const after = this.position;
    this.enqueue(() => this.request({ type: "predict", revision: this.revision, after, prediction }));
  }

  messageButton(message) {
    const items = messageItems(this.frame.snapshot, message);
    const onclick = (event) => openMenu(event.target, items, (command) => this.execute(command));
    const label = `Change message ${message.number}`;
    return items && html("button", { onclick, "aria-label": label, title: label, "aria-haspopup": "menu" }, "⋯");
  }

  showNext() {
    if (!this.isAtEnd) super.showNext();
    else if (this.nextCommand !== undefined) this.change("advance");
  }

  drawControls() {
    super.drawControls();
    for (const part of $("topology").querySelectorAll(".subject")) {
      withAttributes(part, { role: "button", tabindex: 0, "aria-haspopup": "menu" });
    }
    const select = $("request").elements.client;
    const chosen = select.value;
    fill(select, this.frame.snapshot.clients.map(({ name }) => new Option(name, name, false, name === chosen)));
    select.setCustomValidity(select.length > 0 ? "" : "There is no client yet. Click a node to add one.");
    $("undo").ariaDisabled = !this.canUndo;
    $("judge").hidden = !this.guide.setup_steps;
    fill($("notice"), this.notice());
  }

  notice() {
    const { lesson, steps } = this.guide;
    if (!this.isAtEnd) return "This is an earlier state. A command that changes the cluster discards the later commands.";
    if (this.guidedFrames < steps.length) {
      return this.frames.length > this.guidedFrames && "Next undoes your own commands before it continues.";
    }
    const nextTitle = lesson && this.lessons[lesson];
    const onclick = () => this.openLesson(lesson + 1);
    return nextTitle && html("button", { onclick }, `Next lesson: ${nextTitle}`);
  }

  async openLesson(number) {
    if (await this.change({ lesson: String(number) })) $("next").focus();
  }

  downloadReplay() {
    this.enqueue(async () => download("session.html", (await this.request({ type: "replay" })).html));
  }
}

/** Returns the command for the request form. `operation` is `put`, `get` or `delete`. */
function requestCommand(operation) {
  const { client, key, value, consistency, stepwise } = $("request").elements;
  return [
    client.value,
    operation,
    quote(key.value),
    operation === "put" && quote(value.value),
    consistency.value && `${operation === "get" ? "r" : "w"}=${consistency.value}`,
    stepwise.checked && "&",
  ].filter(Boolean).join(" ");
}

function connectMenus(player) {
  const open = (anchor, items) => openMenu(anchor, items, (command) => player.execute(command));
  const menus = {
    lessons: () =>
      player.lessons.map((title, index) => ({
        label: `${index + 1}. ${title}`,
        action: () => player.openLesson(index + 1),
      })),
    challenges: () =>
      player.challenges.map((title, index) => ({
        label: `${index + 1}. ${title}`,
        action: () => player.change({ challenge: String(index + 1) }),
      })),
    new: () => [
      { label: "Three nodes and two clients", action: () => player.change("sandbox") },
      item("Five nodes", "cluster a b c d e"),
      item("Last writer wins", "cluster a b c kind=lww"),
      item("Counters and sets", "cluster a b c kind=typed"),
      item("Registers", "cluster a b c kind=register"),
    ],
    export: () => [
      { label: "Script", detail: "session.lab", action: () => player.downloadScript() },
      { label: "Replay", detail: "session.html", action: () => player.downloadReplay() },
      item("History", "history jsonl=history.jsonl"),
    ],
    more: () => clusterItems(player.frame.snapshot),
  };
  for (const [id, items] of Object.entries(menus)) $(id).onclick = () => open($(id), items());

  const openSubject = (event) => {
    const part = event.target.closest(".subject");
    if (!part) return;
    event.preventDefault();
    const [kind, ...names] = part.id.split(":");
    open(part, SUBJECT_ITEMS[kind](player.frame.snapshot, ...names));
  };
  $("topology").onclick = openSubject;
  $("topology").onkeydown = (event) => {
    if (event.key === "Enter" || event.key === " ") openSubject(event);
  };
}

function startLive() {
  const player = new LivePlayer();
  new CommandPrompt(player);
  connectMenus(player);
  for (const element of document.querySelectorAll("[data-live]")) element.hidden = false;
  for (const button of document.querySelectorAll("[data-command]")) {
    button.onclick = () => player.execute(button.dataset.command);
  }
  $("step").onclick = () => player.execute(`step${showOption()}`);
  $("undo").onclick = () => player.undo();
  $("request").onsubmit = (event) => {
    event.preventDefault();
    player.execute(requestCommand(event.submitter.value));
  };
  player.enqueue(() => player.load());
}
