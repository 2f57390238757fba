//! The HTML report of a sweep: the cost of each choice of N, R and W, and the effect of each setting on
//! staleness. It only displays the numbers in [`SweepSummary`].

use super::figures::{HALF_PAGE, fraction_axis, number_label};
use super::page::{escape, figure, group_digits, page, typeset};
use super::plot::{Axis, Plot};
use super::with_interval;
use crate::sweep::{QuorumChoice, SettingEffect, SettingValue, Sweep, SweepSummary, cells};
use crate::text::{milliseconds, percent};

/// The metadata that a sweep's report shows next to the results.
#[derive(Debug, Clone, Copy)]
pub struct SweepInfo<'a> {
    /// The sweep's name.
    pub name: &'a str,
    /// The command that reproduces the sweep.
    pub command: &'a str,
    /// The contents of the sweep's TOML file.
    pub file: &'a str,
    /// The program that writes the report, with its version.
    pub program: &'a str,
}

/// Renders a sweep's results as the contents of its `report.html`.
#[must_use]
pub fn sweep_report(sweep: &Sweep, summary: &SweepSummary, info: SweepInfo<'_>) -> String {
    let facts = format!(
        "{} configurations, each simulated with the same {} seeds",
        group_digits(sweep.configurations.len() as u64),
        sweep.seeds
    );
    let sections = [
        headline(summary),
        frontier(&summary.choices),
        effects(&summary.effects),
        reproduce(info),
        definitions(),
    ];
    let footer = "Every configuration is a line of <code>results.csv</code> beside it.";
    page("Staleness sweep", info.name, &facts, &sections.concat(), info.program, footer)
}

fn headline(summary: &SweepSummary) -> String {
    format!(
        "<section>\n<p class=\"lead\">{} of reads were stale</p>\n<p class=\"under\">{}, over all configurations.</p>\n\
         </section>\n",
        percent(summary.stale.rate),
        with_interval(&summary.stale)
    )
}

fn frontier(choices: &[QuorumChoice]) -> String {
    if choices.len() < 2 {
        return String::new();
    }
    let row = |choice: &QuorumChoice| {
        let name = if choice.is_pareto_optimal {
            format!("<strong>{}</strong>", choice.name)
        } else {
            choice.name.clone()
        };
        let round = choice
            .round_ms
            .map(|latency| (milliseconds(Some(latency.mean)), format_interval(latency.low, latency.high)));
        let (mean, ends) = round.unwrap_or_else(|| ("-".to_owned(), "-".to_owned()));
        (name, [cells(&choice.stale).to_vec(), vec![mean, ends]].concat())
    };
    let headers = ["reads", "stale", "95 % interval", "latency (ms)", "95 % interval"];
    format!(
        "<section>\n<h2>What a choice costs</h2>\n{}{}</section>\n",
        figure(
            "Stale reads and the latency of a read and the write that follows it, of each choice over all other settings, \
             with 95 % intervals. Named: choices that no other beats in both.",
            "",
            &frontier_plot(choices),
        ),
        table("choice", &headers, choices.iter().map(row)),
    )
}

fn format_interval(low: f64, high: f64) -> String {
    format!("{low:.1} - {high:.1}")
}

fn frontier_plot(choices: &[QuorumChoice]) -> String {
    let placed = || choices.iter().filter_map(|choice| Some((choice, choice.round_ms?, choice.stale.rate?)));
    let longest = placed().map(|(_, round, _)| round.mean).fold(1.0, f64::max);
    let highest = placed().map(|(choice, ..)| choice.stale.high).fold(0.0, f64::max);
    let title = "latency of a read and a write (ms)";
    let x = Axis { from: 0.0, to: longest * 1.3, logarithmic: false, title, label: number_label };
    let mut plot = Plot::new(HALF_PAGE, x, fraction_axis("stale reads (%)", highest));
    for (choice, round, rate) in placed() {
        let class = if choice.is_pareto_optimal { "c1" } else { "c4" };
        plot.line(
            &[(round.mean, choice.stale.low), (round.mean, choice.stale.high)],
            &format!("interval {class}"),
        );
        plot.line(&[(round.low, rate), (round.high, rate)], &format!("interval {class}"));
        plot.dot((round.mean, rate), class);
    }
    let mut best: Vec<_> = placed().filter(|(choice, ..)| choice.is_pareto_optimal).collect();
    best.sort_by(|one, other| one.1.mean.total_cmp(&other.1.mean));
    let line: Vec<(f64, f64)> = best.iter().map(|(_, round, rate)| (round.mean, *rate)).collect();
    plot.line(&line, "curve dashed c1");
    // Place the lowest label first, and each further label above it, so that labels of close points do not
    // overlap.
    let mut label_y = f64::INFINITY;
    for (choice, round, rate) in best.into_iter().rev() {
        label_y = (plot.y(rate) - 8.0).min(label_y - 13.0);
        plot.text((plot.x(round.mean) + 6.0, label_y), "value start", &choice.name);
    }
    plot.finish("half", "Stale reads and latency of each choice; the numbers are in the table")
}

fn effects(effects: &[SettingEffect]) -> String {
    let sections = effects.iter().map(|effect| {
        let SettingEffect { key, values } = effect;
        let (title, description) = setting_labels(key);
        let drawn = if values.is_empty() {
            "<p class=\"nothing\">No other settings are possible with all of its values.</p>\n".to_owned()
        } else {
            let pairs = values.iter().find_map(|value| value.increase).map_or(0, |difference| difference.pairs);
            let caption = format!(
                "Stale reads by {description}, over all other settings, with 95 % intervals. Each difference is of {} pairs of runs.",
                group_digits(pairs as u64)
            );
            let headers = ["reads", "stale", "95 % interval", "more than above", "95 % interval", "unanswered"];
            figure(&caption, "", &effect_plot(effect, title)) + &table(key, &headers, values.iter().map(row))
        };
        format!("<section>\n<h2>{}</h2>\n{drawn}</section>\n", capitalized(title))
    });
    sections.collect()
}

fn row(value: &SettingValue) -> (String, Vec<String>) {
    let difference = value.increase.map_or_else(|| ["-", "-"].map(str::to_owned), |it| it.cells());
    let unanswered = percent(Some(value.unanswered));
    (escape(&value.value), [cells(&value.stale).to_vec(), difference.to_vec(), vec![unanswered]].concat())
}

/// Plots staleness against a setting's values, which are evenly spaced regardless of their magnitude.
fn effect_plot(effect: &SettingEffect, title: &'static str) -> String {
    let count = effect.values.len() as f64;
    let highest = effect.values.iter().map(|it| it.stale.high).fold(0.0, f64::max);
    let x = Axis { from: -0.5, to: count - 0.5, logarithmic: false, title, label: |_| String::new() };
    let mut plot = Plot::new(HALF_PAGE, x, fraction_axis("stale reads (%)", highest));
    let placed = || (0u32..).map(f64::from).zip(&effect.values);
    for (at, value) in placed() {
        plot.line(&[(at, value.stale.low), (at, value.stale.high)], "interval c0");
        plot.dot((at, value.stale.rate.unwrap_or(0.0)), "c0");
        let below = (plot.x(at), plot.y(0.0) + 17.0);
        plot.text(below, "tick", &escape(&value.value));
    }
    plot.line(&placed().map(|(at, it)| (at, it.stale.rate.unwrap_or(0.0))).collect::<Vec<_>>(), "curve c0");
    plot.finish("half", "Stale reads by the values of one setting; the numbers are in the table")
}

/// Returns the name of a setting, as an axis title and for use in a sentence.
fn setting_labels(key: &str) -> (&'static str, &'static str) {
    match key {
        "nodes" => ("members", "the number of members"),
        "n" => ("replicas of a key (N)", "the number of replicas of a key"),
        "r" => ("answers a read waits for (R)", "the answers that a read waits for"),
        "w" => ("answers a write waits for (W)", "the answers that a write waits for"),
        "level" => ("consistency level", "the consistency level of reads and writes"),
        "clients" => ("clients", "the number of clients, each of which writes twice a second"),
        "pattern" => ("place of the keys", "the preference lists that the keys are on"),
        "delay" => ("delay of a packet", "the time that a packet between two members travels"),
        "drop" => ("share of packets lost", "the share of packets between members that is lost"),
        "down" => ("crashes of a member per minute", "how often a minute each member crashes"),
        "up" => ("returns per minute", "how many times a minute a member that is down would come back"),
        _ => ("reads", "the number of reads"),
    }
}

fn capitalized(title: &str) -> String {
    let mut letters = title.chars();
    letters.next().map(|first| first.to_uppercase().chain(letters).collect()).unwrap_or_default()
}

/// Renders a table with a header for each column. Row names are HTML.
fn table(first: &str, headers: &[&str], rows: impl Iterator<Item = (String, Vec<String>)>) -> String {
    let headers: String = headers.iter().map(|header| format!("<th scope=\"col\">{header}</th>")).collect();
    let row = |(name, cells): (String, Vec<String>)| {
        let cells: String = cells.iter().map(|cell| format!("<td>{}</td>", typeset(cell))).collect();
        format!("<tr><th scope=\"row\">{name}</th>{cells}</tr>\n")
    };
    format!(
        "<div class=\"scroll\">\n<table>\n<thead><tr><td>{first}</td>{headers}</tr></thead>\n<tbody>\n{}</tbody>\n</table>\n\
         </div>\n",
        rows.map(row).collect::<String>()
    )
}

fn reproduce(info: SweepInfo<'_>) -> String {
    format!(
        "<section>\n<h2>To run this again</h2>\n<pre><code>{}</code></pre>\n<h3>The sweep</h3>\n<pre><code>{}</code></pre>\n\
         </section>\n",
        escape(info.command),
        escape(info.file)
    )
}

fn definitions() -> String {
    let terms = [
        (
            "Stale read",
            "A read that neither returned nor knew to be overwritten some write acknowledged before the read was sent.",
        ),
        (
            "Load",
            "Each client reads one of five keys and writes it back, twice a second on average and at random times. Reads that \
             were refused or got no answer within a second are unanswered, and neither stale nor fresh.",
        ),
        (
            "Latency",
            "From when an operation was due, the mean of reads and that of writes together. One without an answer counts as \
             a second.",
        ),
        (
            "Intervals",
            "95 %. Of a rate the wider one of two: Wilson's of independent reads, and Student's of the seeds, each of which is \
             one sample.",
        ),
        (
            "More than above",
            "The difference to the row above in percentage points: the mean over pairs of runs that differ in this setting \
             alone, with the same seed. Its interval is of these differences. If it is all on one side of 0, chance does \
             not explain the difference.",
        ),
    ];
    let terms = terms.map(|(term, meaning)| format!("<dt>{term}</dt><dd>{meaning}</dd>\n"));
    format!(
        "<section>\n<h2>What the words mean</h2>\n<dl class=\"terms\">\n{}</dl>\n</section>\n",
        terms.concat()
    )
}
