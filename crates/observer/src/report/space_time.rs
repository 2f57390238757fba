//! Space-time diagrams of stale reads: one lane for each client and node, time running to the right, and
//! messages as slanted lines. Each diagram is drawn from one explanation.

use std::collections::BTreeSet;

use chinwag_history::explain::{ReplicaTimeline, StaleReadExplanation};
use chinwag_history::history::ReplicaSpan;
use chinwag_history::metrics::millis;
use maud::{Html, html};
use serde_json::{Value, json};

use super::chart::{exportable, round_up};
use super::page::{Section, figure};

/// The approximate width of a character of a label, in pixels.
const CHAR_WIDTH: f64 = 6.6;

/// The height of a lane, in pixels.
const LANE_HEIGHT: f64 = 34.0;

/// The height of the time axis below the lanes, in pixels.
const AXIS_HEIGHT: f64 = 44.0;

/// The maximum number of ticks on one part of the time axis.
const MAX_TICKS: u32 = 20;

/// A gap between the write and the read is compressed if it is more than this many times as long as both
/// operations together.
const GAP_THRESHOLD: f64 = 1.5;

/// Renders the section on the worst stale reads. Returns `None` if no read was stale.
pub(super) fn worst_reads(reads: &[StaleReadExplanation]) -> Option<Section> {
    let (first, others) = reads.split_first()?;
    let render = |read: &StaleReadExplanation| {
        // Without spans there is nothing to draw.
        if read.replicas.iter().all(|replica| replica.write.is_none() && replica.read.is_none()) {
            return html! { p { (caption(read)) } };
        }
        let svg = html! { (draw(read, 900.0, "wide")) (draw(read, 380.0, "narrow")) };
        let diagram = exportable(&format!("stale read {}", read.read.id), &spans(read), &svg);
        figure(caption(read), html! { (legend(read)) (diagram) })
    };
    let body = html! {
        (render(first))
        @if !others.is_empty() { details { summary { "Reads with other causes" } @for read in others { (render(read)) } } }
    };
    Some(Section::new("Worst stale reads", body))
}

/// Returns the times of the diagram's messages for the CSV export, relative to the write's send time.
fn spans(read: &StaleReadExplanation) -> Value {
    let relative = |at: u64| millis(at.saturating_sub(read.write.sent));
    let rows = read.replicas.iter().flat_map(|replica| {
        [("write", &replica.write), ("read", &replica.read)].map(|(request, span)| {
            let span = span.as_ref()?;
            Some(json!([
                replica.name,
                request,
                relative(span.request_sent),
                span.served.map(relative),
                span.response_received.map(relative)
            ]))
        })
    });
    let columns = ["replica", "request", "sent (ms)", "served (ms)", "response received (ms)"];
    json!({ "columns": columns, "rows": rows.flatten().collect::<Value>() })
}

fn caption(read: &StaleReadExplanation) -> Html {
    html! {
        strong { "get " (read.read.id) } " of key " code { (read.key) } " at " code { (read.read.level) }
        " missed " (read.write.kind) " " (read.write.id)
        @if read.missed > 1 { " and " (read.missed - 1) " more" }
        ", because " (read.cause.description) ". "
        code { "chinwag experiment explain history.jsonl --read " (read.read.id) } " shows the details."
    }
}

fn legend(read: &StaleReadExplanation) -> Html {
    let write = format!("{} {}", read.write.kind, read.write.id);
    html! {
        ul.legend {
            li { i.line.c0 {} (write) " and its responses" }
            li { i.line.dashed.c1 {} "get " (read.read.id) " and its responses" }
            li { i.swatch.c2 {} "replica has " (write) }
            li { i.swatch.alarm {} "stale response" }
            li { b.alarm { "×" } "lost message" }
            li { "a short line is a message that arrived later" }
        }
    }
}

/// A diagram under construction, with the mapping of times and nodes to pixels.
struct Diagram<'a> {
    read: &'a StaleReadExplanation,
    /// The replicas and coordinators, with one lane each.
    nodes: Vec<&'a str>,
    left: f64,
    right: f64,
    /// The points of a piecewise linear mapping from times to positions between 0 and 1.
    scale: Vec<(f64, f64)>,
    shapes: Vec<Html>,
}

fn draw(read: &StaleReadExplanation, width: f64, class: &str) -> Html {
    let coordinators = [&*read.write.coordinator, &*read.read.coordinator];
    let nodes: BTreeSet<&str> = read.replicas.iter().map(|it| &*it.name).chain(coordinators).collect();
    let nodes: Vec<&str> = nodes.into_iter().collect();
    let longest =
        nodes.iter().map(|it| it.chars().count()).max().unwrap_or(0).max(read.read.id.to_string().len() + 4)
            as f64;
    let left = longest * CHAR_WIDTH + 12.0;
    let mut diagram =
        Diagram { read, nodes, left, right: width - 14.0, scale: scale(read), shapes: Vec::new() };
    diagram.lanes();
    diagram.axis();
    for replica in &read.replicas {
        diagram.messages(replica);
    }
    diagram.clients();
    let height = diagram.lanes_bottom() + AXIS_HEIGHT;
    let label = format!(
        "Messages of get {} and {} {} over time; the numbers are in summary.json",
        read.read.id, read.write.kind, read.write.id,
    );
    html! {
        svg class=(class) viewBox={ "0 0 " (width) " " (height) } role="img" aria-label=(label) {
            @for shape in &diagram.shapes { (shape) }
        }
    }
}

/// Formats a coordinate with one decimal.
fn pixels(coordinate: f64) -> String {
    format!("{coordinate:.1}")
}

/// Builds the time scale: from the write's send to the read's response, extended if the write arrives shortly
/// afterwards.
fn scale(read: &StaleReadExplanation) -> Vec<(f64, f64)> {
    let begin = read.write.sent as f64;
    let read_sent = read.read.sent as f64;
    let done = read.read.done as f64;
    let spans = read.replicas.iter().filter_map(|it| it.write.as_ref());
    let arrivals: Vec<f64> =
        spans.filter_map(|span| span.response_received.or(span.served)).map(|at| at as f64).collect();
    let written = arrivals
        .iter()
        .copied()
        .filter(|at| *at <= read_sent)
        .fold(read.write.done as f64, f64::max)
        .min(read_sent);
    let busy = (written - begin) + (done - read_sent);
    let duration = if read_sent - written > GAP_THRESHOLD * busy { busy } else { done - begin };
    let late = arrivals.iter().copied().filter(|at| *at <= done + duration).fold(done, f64::max);
    if read_sent - written > GAP_THRESHOLD * busy {
        vec![(begin, 0.02), (written, 0.44), (read_sent, 0.56), (late, 0.98)]
    } else {
        vec![(begin, 0.02), (late.max(begin + 1.0), 0.98)]
    }
}

impl Diagram<'_> {
    fn x(&self, at: u64) -> f64 {
        let at = at as f64;
        let position = self.scale.array_windows().find(|[_, to]| at <= to.0).map_or(1.0, |[from, to]| {
            from.1 + (to.1 - from.1) * ((at - from.0) / (to.0 - from.0).max(1.0)).max(0.0)
        });
        self.left + position * (self.right - self.left)
    }

    /// Returns the centre of a node's lane. The writing client's lane is at the top, and the reading client's
    /// at the bottom.
    fn y(&self, node: &str) -> f64 {
        self.lane(self.nodes.iter().position(|it| *it == node).map_or(0, |lane| lane + 1))
    }

    fn lane(&self, lane: usize) -> f64 {
        (lane as f64 + 0.5) * LANE_HEIGHT
    }

    /// Returns the y coordinate below all lanes.
    fn lanes_bottom(&self) -> f64 {
        (self.nodes.len() + 2) as f64 * LANE_HEIGHT
    }

    fn line(&mut self, from: (f64, f64), to: (f64, f64), class: &str) {
        let (x1, y1) = from;
        let (x2, y2) = to;
        self.shapes.push(html! { path class=(class) d=(format!("M{x1:.1} {y1:.1}L{x2:.1} {y2:.1}")) {} });
    }

    fn text(&mut self, (x, y): (f64, f64), class: &str, text: &str) {
        self.shapes.push(html! { text class=(class) x=(pixels(x)) y=(pixels(y)) { (text) } });
    }

    fn lanes(&mut self) {
        let read = self.read;
        let writer = format!("{} {}", read.write.kind, read.write.id);
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let names = std::iter::once(writer).chain(nodes).chain([format!("get {}", read.read.id)]);
        for (lane, name) in names.enumerate() {
            let y = self.lane(lane);
            self.line((self.left, y), (self.right, y), "grid");
            self.text((self.left - 6.0, y + 4.0), "end", &name);
        }
        for replica in &read.replicas {
            let Some(had) = replica.received.map(|had| self.x(had.at)).filter(|x| *x < self.right) else {
                continue;
            };
            let y = self.y(&replica.name);
            self.line((had, y), (self.right, y), "holds c2");
        }
    }

    /// Draws the time axis, whose zero is the time at which the write was sent.
    fn axis(&mut self) {
        let bottom = self.lanes_bottom();
        let begin = self.read.write.sent;
        let parts: Vec<_> = self.scale.chunks(2).map(|part| (part[0], part[part.len() - 1])).collect();
        for (from, to) in parts {
            let ms = |at: f64| (at - begin as f64) / 1e6;
            let width = (to.1 - from.1) * (self.right - self.left);
            let span = (ms(to.0) - ms(from.0)).max(1e-6);
            let step = round_up(span / (width / 70.0).max(1.0));
            let first = libm::ceil(ms(from.0) / step);
            let ticks = (0..MAX_TICKS).map(|index| (first + f64::from(index)) * step);
            let edges = [from.1, to.1].map(|position| self.left + position * (self.right - self.left));
            self.line((edges[0], bottom), (edges[1], bottom), "axis");
            for tick in ticks.take_while(|tick| *tick <= ms(to.0)) {
                let share = (tick - ms(from.0)) / span;
                let x = edges[0] + share * width;
                self.line((x, bottom), (x, bottom + 4.0), "axis");
                self.text((x, bottom + 17.0), "tick", &(libm::round(tick * 1e6) / 1e6).to_string());
            }
        }
        if self.scale.len() > 2 {
            let middle = self.left + 0.5 * (self.right - self.left);
            self.text((middle, bottom + 4.0), "tick", "…");
        }
        let middle = f64::midpoint(self.left, self.right);
        let title = format!("time since {} {} was sent (ms)", self.read.write.kind, self.read.write.id);
        self.text((middle, bottom + 36.0), "title", &title);
    }

    /// Draws the messages between a replica and the two coordinators.
    fn messages(&mut self, replica: &ReplicaTimeline) {
        let read = self.read;
        for (span, coordinator, class) in [
            (&replica.write, &read.write.coordinator, "curve c0"),
            (&replica.read, &read.read.coordinator, "curve dashed c1"),
        ] {
            let Some(span) = span.as_ref().filter(|_| replica.name != *coordinator) else { continue };
            let coordinator_y = self.y(coordinator);
            let replica_y = self.y(&replica.name);
            let ReplicaSpan { request_sent, served, response_received, .. } = *span;
            self.message((request_sent, coordinator_y), served.map(|at| (at, replica_y)), replica_y, class);
            if let Some(served) = served {
                self.message(
                    (served, replica_y),
                    response_received.map(|at| (at, coordinator_y)),
                    coordinator_y,
                    class,
                );
            }
        }
        if replica.cause.is_some() {
            let at = replica.read.as_ref().and_then(|span| span.served).unwrap_or(read.read.done);
            let x = self.x(at);
            let y = self.y(&replica.name);
            self.shapes.push(html! { circle.alarm cx=(pixels(x)) cy=(pixels(y)) r="5" {} });
        }
    }

    /// Draws a message to the lane at `towards`. A lost message ends in a cross short of that lane. A message
    /// that arrives after the end of the diagram is drawn as a short stub.
    fn message(&mut self, from: (u64, f64), to: Option<(u64, f64)>, towards: f64, class: &str) {
        let last = self.scale.last().map_or(0.0, |it| it.0);
        if from.0 as f64 > last {
            return;
        }
        let start = (self.x(from.0), from.1);
        let down = (towards - from.1).signum();
        match to {
            Some((at, y)) if at as f64 <= last => self.line(start, (self.x(at), y), class),
            Some(_) => {
                self.line(start, ((start.0 + 8.0).min(self.right), from.1 + down * LANE_HEIGHT * 0.4), class)
            }
            None => {
                let end = ((start.0 + 16.0).min(self.right), towards - down * LANE_HEIGHT * 0.35);
                self.line(start, end, class);
                for (dx, dy) in [(4.0, 4.0), (4.0, -4.0)] {
                    self.line((end.0 - dx, end.1 - dy), (end.0 + dx, end.1 + dy), "lost");
                }
            }
        }
    }

    /// Draws both requests between client and coordinator. The time at which the coordinator responded is not
    /// recorded, so the last replica response before the operation finished is used.
    fn clients(&mut self) {
        let read = self.read;
        let bottom = self.lane(self.nodes.len() + 1);
        let spans = |of: fn(&ReplicaTimeline) -> Option<&ReplicaSpan>| {
            read.replicas.iter().filter_map(of).collect::<Vec<_>>()
        };
        let requests = [
            (&read.write, spans(|it| it.write.as_ref()), self.lane(0), "curve c0"),
            (&read.read, spans(|it| it.read.as_ref()), bottom, "curve dashed c1"),
        ];
        for (request, spans, client, class) in requests {
            let node = self.y(&request.coordinator);
            let begun = spans.iter().map(|span| span.request_sent).min().unwrap_or(request.sent);
            let heard =
                spans.iter().filter_map(|span| span.response_received).filter(|at| *at <= request.done).max();
            self.line((self.x(request.sent), client), (self.x(begun), node), class);
            self.line((self.x(heard.unwrap_or(request.done)), node), (self.x(request.done), client), class);
        }
    }
}
