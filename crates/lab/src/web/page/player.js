// The player, which shows one frame of a recording at a time, and the controls of a replay.

const PLAY_INTERVAL_MS = ANIMATION_DURATION_MAX_MS + 200;
const NO_CLUSTER = { time_ms: 0, ring: [], nodes: [], links: [], clients: [], differences: {}, in_flight: [] };
const NO_FRAME = { output: { messages: [] }, truncated_topics: [], snapshot: NO_CLUSTER, notes: [] };

/** Shows a finished recording. `LivePlayer` adds the connection to a running lab. */
class Player {
  guide = { steps: [] };
  guidedFrames = 0;
  frames = [];
  /** The number of commands whose effects are shown. */
  position = 0;
  /** The transcript's entries for the commands that have inspected this position without being recorded. */
  inspections = [];

  constructor() {
    $("previous").onclick = () => this.show(this.position - 1);
    $("last").onclick = () => this.show(this.frames.length);
    $("timeline").oninput = () => this.show($("timeline").valueAsNumber);
    $("topics").onchange = () => this.show(this.position, { animate: true });
    $("continue").onsubmit = (event) => {
      event.preventDefault();
      $("next").focus();
      this.forward();
    };
    document.addEventListener("keydown", (event) => {
      const usesArrows = event.target.closest("input, select, pre, dialog, #menu");
      if (usesArrows || event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
      if (event.key === "ArrowLeft") this.show(this.position - 1);
      if (event.key === "ArrowRight") this.forward();
    });
  }

  get frame() {
    return this.frames[this.position - 1] ?? NO_FRAME;
  }

  /** The command that `forward` shows, if there is one. */
  get nextCommand() {
    return this.frames[this.position]?.command;
  }

  get isAsking() {
    return this.frame.notes.some((note) => note.kind === "predict");
  }

  /** Applies a `RecordingUpdate` (see recording.rs). */
  update({ guide, guided_frames, kept_frames, frames }) {
    this.guide = guide;
    this.guidedFrames = guided_frames;
    this.inspections = [];
    this.frames.length = kept_frames;
    for (const frame of frames) {
      const index = this.frames.length;
      this.frames.push({
        ...frame,
        snapshot: frame.snapshot ?? NO_CLUSTER,
        introduction: index === 0 ? guide.introduction : [],
        notes: index < guided_frames ? guide.steps[index].notes : [],
      });
    }
    const prefix = guide.lesson ? `Lesson ${guide.lesson}: ` : guide.setup_steps > 0 ? "Challenge: " : "";
    const title = prefix + (guide.title ?? "Commands");
    fill($("title"), title);
    document.title = guide.title ? `${title} · chinwag lab` : "chinwag lab";
  }

  /** Keeps the prediction that the user has typed, and shows the next command. */
  forward() {
    const prediction = $("prediction").value.trim();
    if (prediction && this.isAsking) this.predict(prediction);
    this.showNext();
  }

  predict(prediction) {
    this.frames[this.position - 1] = { ...this.frame, prediction };
  }

  showNext() {
    if (this.position < this.frames.length) this.show(this.position + 1, { animate: true });
  }

  show(position, { animate = false } = {}) {
    const earlierPosition = this.position;
    this.position = Math.min(Math.max(position, 1), this.frames.length);
    if (this.position !== earlierPosition) {
      $("prediction").value = "";
      this.inspections = [];
    }

    const focusedId = document.activeElement.id;
    this.drawCluster(animate && !matchMedia("(prefers-reduced-motion)").matches);
    this.drawControls();
    drawTranscript([...this.frames.slice(0, this.position), ...this.inspections]);
    if (focusedId) $(focusedId)?.focus({ preventScroll: true });
  }

  /** Returns the control that changes a message. A replay has none. */
  messageButton() {}

  drawCluster(animate) {
    const { snapshot } = this.frame;
    const previous = this.frames[this.position - 2]?.snapshot;
    const positions = layOut(snapshot);
    const messages = visibleMessages(this.frame);
    fill($("clock"), seconds(snapshot.time_ms));
    fill($("settings"), snapshot === NO_CLUSTER ? "no cluster" : `N = ${snapshot.n ?? "all"}, ${snapshot.kind}`);
    drawNetwork(snapshot, positions);
    drawPackets(messages, positions, animate ? previous : undefined);
    listMessages(this.frame, messages, (message) => this.messageButton(message));
    drawStores(snapshot, previous);
  }

  drawControls() {
    $("timeline").max = this.frames.length;
    $("timeline").value = this.position;
    $("previous").ariaDisabled = this.position <= 1;
    $("last").ariaDisabled = this.position === this.frames.length;
    fill($("position"), `${this.position} of ${this.frames.length}`);
    $("continue").hidden = this.nextCommand === undefined;
    $("prediction").hidden = !this.isAsking;
    $("upcoming").hidden = this.isAsking;
    fill($("next"), this.isAsking ? "Find out" : "Next");
    fill($("upcoming"), this.nextCommand);
  }

  /** Downloads the commands, with the questions and the predictions as comments. */
  downloadScript(name = "session.lab") {
    const prefixes = { predict: "#?", prediction: "#!" };
    const comments = (notes) => notes.filter(({ kind }) => kind in prefixes).map((it) => `${prefixes[it.kind]} ${it.text}`);
    const lines = this.frames.flatMap((it) => [...comments(it.introduction), it.command, ...comments(notesOf(it))]);
    download(name, lines.map((line) => `${line}\n`).join(""));
  }
}

function startReplay(recording) {
  const player = new Player();
  let timer = null;
  const setPlaying = (isPlaying) => {
    clearInterval(timer);
    timer = isPlaying ? setInterval(tick, PLAY_INTERVAL_MS) : null;
    fill($("play"), isPlaying ? "Pause" : "Play");
  };
  const tick = () => {
    player.forward();
    if (player.isAsking || player.nextCommand === undefined) setPlaying(false);
  };
  $("play").onclick = () => {
    setPlaying(timer === null);
    if (timer === null) return;
    if (player.nextCommand === undefined) player.show(1);
    else tick();
  };
  $("save-script").onclick = () => player.downloadScript();
  $("play").hidden = $("save-script").hidden = false;
  player.update(recording);
  player.show(1);
  document.querySelector("main").ariaBusy = false;
}
