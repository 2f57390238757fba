//! The live view of a running experiment: a frame redrawn in place on a terminal, or plain lines otherwise.
//!
//! The view does not use the alternate screen, hide the cursor or read keys, so no terminal state needs
//! restoring, however the run ends.

use std::io;
use std::time::{Duration, Instant};

use chinwag_history::text::fixed_percent;
use chinwag_observer::experiment::{ExperimentProgress, LevelStats};
use chinwag_text::terminal;
use console::{Term, measure_text_width, truncate_str};

use crate::cli::output;
use crate::cli::output::table::{Align, table};

/// The interval between two frames.
const FRAME_INTERVAL: Duration = Duration::from_millis(250);
/// The run time between two lines when there is no terminal. Matches the window of the recent statistics in
/// each line.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// The sparkline characters, from lowest to highest.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// Draws the live view on standard error.
#[derive(Debug)]
pub(crate) struct LiveView {
    term: Term,
    name: String,
    next_frame: Instant,
    next_line: Duration,
    /// The widths of the lines currently on the screen.
    drawn_widths: Vec<usize>,
    series: TimeSeries,
}

/// The fractions of stale reads and of divergent keys, sampled once per second.
#[derive(Debug, Default)]
struct TimeSeries {
    stale: Vec<f64>,
    differing: Vec<f64>,
}

impl LiveView {
    /// Creates the view for a run of the scenario `name`.
    pub(crate) fn new(name: &str) -> Self {
        Self {
            term: Term::buffered_stderr(),
            name: name.to_owned(),
            next_frame: Instant::now(),
            next_line: Duration::ZERO,
            drawn_widths: Vec::new(),
            series: TimeSeries::default(),
        }
    }

    /// Records the run's progress, and redraws if a frame is due. Terminal errors are ignored, so that they
    /// do not stop the run.
    pub(crate) fn show(&mut self, progress: &ExperimentProgress) {
        let seconds = progress.elapsed.as_secs();
        if !self.term.is_term() {
            if progress.elapsed >= self.next_line {
                self.next_line = progress.elapsed + LINE_INTERVAL;
                output::print_stderr(&render_line(progress, &progress.levels()));
            }
            return;
        }
        let is_sample_due = seconds >= self.series.stale.len() as u64;
        let is_frame_due = Instant::now() >= self.next_frame;
        if !is_sample_due && !is_frame_due {
            return;
        }
        let levels = progress.levels();
        if is_sample_due {
            self.series.record(progress, &levels);
        }
        if is_frame_due {
            self.next_frame = Instant::now() + FRAME_INTERVAL;
            let (height, width) = self.term.size();
            let lines = render_frame(&self.name, progress, &levels, &self.series, width.into());
            self.draw(&lines, height.into(), width.into()).ok();
        }
    }

    /// Erases the view, so that only the results remain on the screen.
    pub(crate) fn clear(&mut self) {
        if self.drawn_widths.is_empty() {
            return;
        }
        let (height, width) = self.term.size();
        self.draw(&[], height.into(), width.into()).ok();
    }

    /// Replaces the previous frame with `lines`. The old lines may have wrapped if the terminal became
    /// narrower.
    fn draw(&mut self, lines: &[String], height: usize, width: usize) -> io::Result<()> {
        let rows = self.drawn_widths.iter().map(|drawn| drawn.div_ceil(width.max(1)).max(1)).sum::<usize>();
        self.term.clear_last_lines(rows.min(height.saturating_sub(1)))?;
        let lines = lines.iter().take(height.saturating_sub(1));
        let lines: Vec<_> =
            lines.map(|line| truncate_str(&terminal::inline(line), width, "…").into_owned()).collect();
        for line in &lines {
            self.term.write_line(line)?;
        }
        self.drawn_widths = lines.iter().map(|line| measure_text_width(line)).collect();
        self.term.flush()
    }
}

impl TimeSeries {
    fn record(&mut self, progress: &ExperimentProgress, levels: &[LevelStats]) {
        let sum = |field: fn(&LevelStats) -> u64| levels.iter().map(field).sum::<u64>();
        let stale = sum(|it| it.stale_recent.count);
        let reads = sum(|it| it.stale_recent.n);
        self.stale.push(stale as f64 / reads.max(1) as f64);
        self.differing.push(progress.divergent_keys as f64 / progress.keys.max(1) as f64);
    }
}

/// Renders one frame as lines that fit `width`.
fn render_frame(
    name: &str,
    progress: &ExperimentProgress,
    levels: &[LevelStats],
    series: &TimeSeries,
    width: usize,
) -> Vec<String> {
    let ExperimentProgress { elapsed, duration, operations, .. } = progress;
    let elapsed = elapsed.min(duration).as_secs_f64();
    let duration = duration.as_secs_f64();
    let time = format!("{name}  {elapsed:.1} of {duration:.0} s  ");
    let bar_width = width.saturating_sub(measure_text_width(&time) + 2);
    let done = (0..bar_width)
        .map(|at| if (at as f64) < elapsed / duration.max(0.001) * bar_width as f64 { '=' } else { ' ' });
    let mut lines = vec![format!("{time}[{}]", done.collect::<String>()), String::new()];
    lines.push(format!("phase     {}", phase(progress)));
    lines.push(format!("faults    {}", or_none(&progress.faults.join("; "))));
    lines.push(format!("nodes     {}", render_nodes(progress, width.saturating_sub(10))));
    lines.push(format!("replicas  {}", divergence(progress)));
    lines.push(format!("load      {operations} operations completed"));
    lines.push(String::new());
    lines.extend(render_levels(levels).lines().map(str::to_owned));
    lines.push(String::new());
    for (title, fractions) in [("stale", &series.stale), ("divergent", &series.differing)] {
        let max = fractions.iter().copied().fold(0.0, f64::max);
        let label = format!("  max {}", fixed_percent(Some(max)));
        let sparkline_width = width.saturating_sub(10 + label.len());
        lines.push(format!("{title:<10}{}{label}", sparkline(fractions, max, sparkline_width)));
    }
    lines
}

fn render_levels(levels: &[LevelStats]) -> String {
    let heads = ["", "stale so far", "last 5 s", "operations/s", "p50", "p99"];
    let heads = heads.map(|head| (head, if head.is_empty() { Align::Left } else { Align::Right }));
    let row = |level: &LevelStats| {
        vec![
            format!("{:<8}", level.level),
            fixed_percent(level.stale.rate),
            fixed_percent(level.stale_recent.rate),
            format!("{:.0}", level.per_second),
            format_latency(level.p50_ms),
            format_latency(level.p99_ms),
        ]
    };
    table(&heads, &levels.iter().map(row).collect::<Vec<_>>())
}

/// Renders the run's state as one line, for a file or a pipe.
fn render_line(progress: &ExperimentProgress, levels: &[LevelStats]) -> String {
    let levels = levels.iter().map(|stats| {
        format!(
            "; {}: {} stale, {} in the last 5 s, {:.0} operations/s, p99 {}",
            stats.level,
            fixed_percent(stats.stale.rate),
            fixed_percent(stats.stale_recent.rate),
            stats.per_second,
            format_latency(stats.p99_ms)
        )
    });
    let faults = progress.faults.iter().map(|fault| format!("; {fault}"));
    format!(
        "{:>5.1} s  {}{}; {}{}",
        progress.elapsed.as_secs_f64(),
        phase(progress),
        levels.collect::<String>(),
        divergence(progress),
        faults.collect::<String>(),
    )
}

/// Describes how many keys differ between their replicas. Registers and other stores are not inspected.
fn divergence(progress: &ExperimentProgress) -> String {
    match progress.keys {
        0 => "divergence is not measured".to_owned(),
        keys => format!("{} of {keys} keys differ", progress.divergent_keys),
    }
}

/// Returns the name of the current phase. After the scenario's end, the run waits for convergence.
pub(crate) fn phase(progress: &ExperimentProgress) -> &str {
    if progress.elapsed < progress.duration {
        &progress.phase
    } else {
        "waiting for the replicas to converge"
    }
}

/// Lists all nodes if they fit `width`, and otherwise only the nodes that are down.
fn render_nodes(progress: &ExperimentProgress, width: usize) -> String {
    let all =
        progress.nodes.iter().map(|(name, is_up)| format!("{name} {}", if *is_up { "up" } else { "DOWN" }));
    let all = all.collect::<Vec<_>>().join("  ");
    if all.len() <= width {
        return all;
    }
    let down: Vec<&str> =
        progress.nodes.iter().filter(|(_, is_up)| !is_up).map(|(name, _)| name.as_str()).collect();
    let up = progress.nodes.len() - down.len();
    format!("{up} of {} up; down: {}", progress.nodes.len(), or_none(&down.join(", ")))
}

/// Renders the last `width` values as a sparkline whose highest bar represents `max`.
fn sparkline(values: &[f64], max: f64, width: usize) -> String {
    let shown = &values[values.len().saturating_sub(width)..];
    let bar = |share: &f64| {
        let steps = (1..BARS.len()).filter(|&step| *share > 0.0 && share / max * 8.0 > step as f64);
        BARS[steps.count()]
    };
    shown.iter().map(bar).collect()
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}

fn format_latency(milliseconds: Option<f64>) -> String {
    milliseconds.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms"))
}

#[cfg(test)]
mod tests;
