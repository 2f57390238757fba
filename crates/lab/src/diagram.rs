//! Space-time diagrams (Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System", 1978),
//! as a list, as text and as SVG. Each client and node has a vertical line, and time runs downwards.

use std::collections::BTreeMap;

use crate::language::command::MessageFilter;
use crate::messages::{DiagramNote, LabMessage, MessageLog, MessageState};
use crate::text::{counted, escape_xml, row, table};

/// The dimensions of an SVG diagram, in pixels.
const ROW_HEIGHT: usize = 18;
const CHARACTER_WIDTH: usize = 8;
const MARGIN_LEFT: usize = 110;
const MARGIN_TOP: usize = 48;

const SVG_DEFINITIONS: &str = r##"<title>Space-time diagram</title>
<style>
text { font: 13px monospace; fill: #222; dominant-baseline: middle }
.name { font-weight: bold; text-anchor: middle }
.time { fill: #666; text-anchor: end }
.lane { stroke: #999 }
.note { stroke: #b26a00; stroke-dasharray: 2 4 }
.delivered { stroke: #1f5fa8; marker-end: url(#arrow) }
.pending { stroke: #1f5fa8; stroke-dasharray: 4 3 }
.lost { stroke: #c62828; marker-end: url(#cross) }
.stale { stroke: #c62828; stroke-width: 2; marker-end: url(#stale-arrow) }
.anomaly { fill: #c62828; font-weight: bold }
</style>
<marker id="stale-arrow" markerUnits="userSpaceOnUse" markerWidth="9" markerHeight="8" refX="9" refY="4" orient="auto"><path d="M0 0L9 4L0 8z" fill="#c62828"/></marker>
<marker id="arrow" markerWidth="9" markerHeight="8" refX="9" refY="4" orient="auto"><path d="M0 0L9 4L0 8z" fill="#1f5fa8"/></marker>
<marker id="cross" markerWidth="8" markerHeight="8" refX="4" refY="4"><path d="M0 0L8 8M8 0L0 8" stroke="#c62828"/></marker>
<rect width="100%" height="100%" fill="#fff"/>"##;

/// The selected messages since the latest `mark`.
pub(crate) struct Diagram<'a> {
    lanes: Vec<&'a str>,
    /// The rows by event. A message is at its arrival, or at its sending if it has not arrived.
    rows: BTreeMap<u64, DiagramRow<'a>>,
    zero_ms: u64,
    omitted: usize,
}

enum DiagramRow<'a> {
    Message(&'a LabMessage),
    Note(&'a DiagramNote),
}

impl DiagramNote {
    fn label(&self) -> String {
        match self {
            Self::Command(line) => format!("[{line}]"),
            Self::StaleRead(line) => line.clone(),
        }
    }
}

impl<'a> Diagram<'a> {
    /// Selects messages from `log`. Each of the `participants` that sends or receives one gets a line.
    pub(crate) fn new(
        log: &'a MessageLog,
        filter: &MessageFilter,
        participants: impl Iterator<Item = &'a String>,
    ) -> Self {
        let selected =
            Vec::from_iter(log.since_mark().filter(|message| filter.topics.contains(&message.topic)));
        let (omitted, messages) = selected.split_at(selected.len().saturating_sub(filter.last));
        let notes = log.notes().range(omitted.last().map_or(0, |it| it.id)..);
        let mut rows = BTreeMap::from_iter(notes.map(|(&event, note)| (event, DiagramRow::Note(note))));
        rows.extend(
            messages
                .iter()
                .map(|&message| (message.arrival.unwrap_or(message.id), DiagramRow::Message(message))),
        );
        let takes_part =
            |name: &&str| messages.iter().any(|message| message.from == *name || message.to == *name);
        let lanes = participants.map(String::as_str).filter(takes_part).collect();
        Self { lanes, rows, zero_ms: log.mark_ms(), omitted: omitted.len() }
    }

    pub(crate) fn list(&self) -> String {
        self.table("link", "", |message| format!("{} -> {}", message.from, message.to))
    }

    pub(crate) fn text(&self) -> String {
        let width = self.lane_characters();
        let heading = String::from_iter(self.lanes.iter().map(|name| format!("{name:width$}")));
        let lines = vec!["|"; self.lanes.len()].join(&" ".repeat(width - 1));
        self.table(heading.trim_end(), &lines.replace(' ', "."), |message| {
            let from = self.lane(&message.from) * width;
            let to = self.lane(&message.to) * width;
            let head = match message.state {
                MessageState::Delivered if from < to => '>',
                MessageState::Delivered => '<',
                MessageState::Lost | MessageState::Dropped => 'x',
                MessageState::InFlight | MessageState::Held | MessageState::Blocked => '?',
            };
            let draw = |(column, background): (usize, char)| match column {
                _ if column == from => 'o',
                _ if column <= from.min(to) || column >= from.max(to) => background,
                _ if column.abs_diff(to) == 1 => head,
                _ => '-',
            };
            lines.chars().enumerate().map(draw).collect()
        })
    }

    /// Lays out the rows. The third column has `heading`, `note_cell` for notes, and `draw` for messages.
    fn table(&self, heading: &str, note_cell: &str, draw: impl Fn(&LabMessage) -> String) -> String {
        if self.lanes.is_empty() {
            return "no messages\nhint: `show=all` includes gossip and anti-entropy".to_owned();
        }
        let time = |ms: u64| (ms - self.zero_ms).to_string();
        let mut rows = vec![row(["sent", "arrived", heading, "message"])];
        rows.extend(self.rows.values().map(|entry| match entry {
            DiagramRow::Note(note) => row(["", "", note_cell, &note.label()]),
            DiagramRow::Message(message) => {
                let arrived = message.arrived_ms.map_or_else(|| message.state.name().to_owned(), time);
                vec![time(message.sent_ms), arrived, draw(message), message_text(message)]
            }
        }));
        self.omission().unwrap_or_default() + &table(rows)
    }

    /// Returns the line that reports omitted messages, if there are any.
    pub(crate) fn omission(&self) -> Option<String> {
        (self.omitted > 0).then(|| {
            format!("({} not shown; `last=` sets the limit)\n", counted(self.omitted, "earlier message"))
        })
    }

    /// Draws the diagram with one row for each event, so that the order is exact but time is not to scale.
    pub(crate) fn svg(&self) -> String {
        let mut times = BTreeMap::new();
        for (&event, entry) in &self.rows {
            match entry {
                DiagramRow::Note(_) => times.extend([(event, None)]),
                DiagramRow::Message(message) => {
                    times.extend([(event, message.arrived_ms), (message.id, Some(message.sent_ms))])
                }
            }
        }
        let events = Vec::from_iter(times.keys().copied());
        let y_of = |event: u64| MARGIN_TOP + ROW_HEIGHT * events.partition_point(|&other| other < event);
        let x_of = |lane: usize| MARGIN_LEFT + lane * (self.lane_characters() + 4) * CHARACTER_WIDTH;
        let label_x = x_of(self.lanes.len().saturating_sub(1)) + 3 * CHARACTER_WIDTH;
        let height = y_of(u64::MAX) + ROW_HEIGHT;
        let mut width = label_x;
        let mut body = String::new();
        for (lane, name) in self.lanes.iter().enumerate() {
            body += &svg_text("name", (x_of(lane), ROW_HEIGHT), name);
            body += &svg_line("lane", (x_of(lane), 2 * ROW_HEIGHT), (x_of(lane), height - ROW_HEIGHT));
        }
        let mut ticks = Vec::from_iter(times.iter().filter_map(|(&event, &ms)| Some((event, ms?))));
        ticks.dedup_by_key(|(_, ms)| *ms);
        for (event, ms) in ticks {
            body += &svg_text(
                "time",
                (MARGIN_LEFT - 2 * CHARACTER_WIDTH, y_of(event)),
                &format!("{} ms", ms - self.zero_ms),
            );
        }
        for (&event, entry) in &self.rows {
            let y = y_of(event);
            let (line, label, class) = match entry {
                DiagramRow::Note(note @ DiagramNote::Command(_)) => {
                    (svg_line("note", (MARGIN_LEFT, y), (label_x, y)), note.label(), "label")
                }
                DiagramRow::Note(note @ DiagramNote::StaleRead(_)) => {
                    (String::new(), note.label(), "anomaly")
                }
                DiagramRow::Message(message @ LabMessage { id, from, to, state, .. }) => {
                    let start = (x_of(self.lane(from)), y_of(*id));
                    let end_x = x_of(self.lane(to));
                    let label = format!("{from} → {to}: {}", message_text(message));
                    let unfinished = |class| {
                        let end = ((start.0 + 5 * end_x) / 6, y + ROW_HEIGHT / 3);
                        (svg_line(class, start, end), format!("{label} ({})", state.name()), "label")
                    };
                    match state {
                        MessageState::Delivered if message.is_stale => {
                            (svg_line("stale", start, (end_x, y)), label, "anomaly")
                        }
                        MessageState::Delivered => (svg_line("delivered", start, (end_x, y)), label, "label"),
                        MessageState::Lost | MessageState::Dropped => unfinished("lost"),
                        MessageState::InFlight | MessageState::Held | MessageState::Blocked => {
                            unfinished("pending")
                        }
                    }
                }
            };
            width = width.max(label_x + (label.chars().count() + 2) * CHARACTER_WIDTH);
            body.extend([line, svg_text(class, (label_x, y), &label)]);
        }
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" role=\"img\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\">\n{SVG_DEFINITIONS}\n{body}</svg>\n"
        )
    }

    fn lane(&self, name: &str) -> usize {
        self.lanes.iter().position(|lane| *lane == name).expect("every sender and receiver is a participant")
    }

    fn lane_characters(&self) -> usize {
        self.lanes.iter().map(|name| name.len() + 1).fold(4, usize::max)
    }
}

fn message_text(message: &LabMessage) -> String {
    format!("{}{}", message.text, if message.is_stale { " (stale)" } else { "" })
}

fn svg_line(class: &str, (x1, y1): (usize, usize), (x2, y2): (usize, usize)) -> String {
    format!("<path class=\"{class}\" d=\"M{x1} {y1}L{x2} {y2}\"/>\n")
}

fn svg_text(class: &str, (x, y): (usize, usize), text: &str) -> String {
    format!("<text class=\"{class}\" x=\"{x}\" y=\"{y}\">{}</text>\n", escape_xml(text))
}
