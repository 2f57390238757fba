//! The text form of a check report: the anomalies and the verdict, one table per consistency level, and the
//! metrics of the whole history.

use std::fmt::Write as _;

use chinwag_text::terminal;

use super::anomaly::AnomalyReport;
use super::metric::CheckMetric;
use super::reads::LevelReport;
use super::register::AtomicityDistances;
use super::{CheckReport, CheckVerdict, DataModel, ElementCounts, MissingInformation, OverwrittenWrites};
use crate::metrics::{KStaleness, LossCause, ReadAges, VisibilityCurve};
use crate::statistics::Rate;
use crate::text::{
    UNCERTAIN_NOTE, count_range, counted, decimal, interval, milliseconds, percent, threshold_interval,
    threshold_time,
};

/// The maximum number of anomalies printed per metric.
pub(super) const SHOWN_MAX: usize = 5;

/// The width of the first column.
const LABEL_WIDTH: usize = 34;

/// Formats a report for a terminal. The format is not stable; scripts should read the JSON form.
#[must_use]
pub fn render(report: &CheckReport) -> String {
    let mut out = String::new();
    render_anomalies(&mut out, &report.anomalies);
    render_verdict(&mut out, report);
    if let Some(OverwrittenWrites { share, .. }) = report.overwritten.as_ref().filter(|it| it.share.count > 0)
    {
        let count = count_range(*share);
        writeln!(
            out,
            "note: last-writer-wins lost {count} of {} acknowledged writes, which the model permits",
            share.n
        )
        .ok();
    }
    out.push('\n');
    let model = match report.model {
        DataModel::Siblings => "siblings",
        DataModel::Register => "register",
        DataModel::Set => "set",
        DataModel::List => "list",
        DataModel::Counter => "counter",
    };
    let MissingInformation { times, writers, operations, .. } = report.missing_information;
    let length = if times { String::new() } else { format!(", {:.1} s", report.duration_ms / 1e3) };
    write_line(
        &mut out,
        "history",
        &format!(
            "{} on {} in {}{length}; {}, {}, {} with unknown outcome, {} rejected",
            counted(report.operations, "operation"),
            counted(report.keys, "key"),
            counted(report.sessions, "session"),
            counted(report.reads, "read"),
            counted(report.writes, "write"),
            report.unknown,
            report.rejected
        ),
    );
    write_line(&mut out, "model", model);
    if report.max_staleness_ms.is_some() {
        let bound = milliseconds(report.max_staleness_ms);
        write_line(
            &mut out,
            "maximum staleness",
            &format!("{bound}; the anomaly `stale` counts only older results"),
        );
    }
    if let Some(interpretation) = &report.interpretation {
        write_line(&mut out, "parsed as", &interpretation.read_as.join("; "));
        interpretation.not_checked.iter().for_each(|part| write_line(&mut out, "not checked", part));
    }
    if operations > 0 {
        let text =
            counted(operations, "operation") + " such as leases, compactions and reads of old revisions";
        write_line(&mut out, "not checked", &text);
    }
    if times {
        write_line(&mut out, "times", "not recorded; metrics that need timestamps are omitted");
    }
    if writers {
        let least = "some values were written more than once, so the rates are lower bounds";
        write_line(&mut out, "values", least);
    }
    for level in &report.levels {
        render_level(&mut out, level, report.missing_information);
    }
    if !report.levels.is_empty() {
        writeln!(out, "\n{}", crate::text::WITHIN_RUN_NOTE).ok();
    }
    if report.uncertain_reads > 0 {
        writeln!(out, "\n{UNCERTAIN_NOTE}").ok();
    }
    render_history_metrics(&mut out, report);
    format!("{}\n", out.trim())
}

fn write_line(out: &mut String, label: &str, text: &str) {
    // Writing to a string cannot fail.
    writeln!(out, "{label:<LABEL_WIDTH$} {}", terminal::inline(text)).ok();
}

fn render_level(out: &mut String, level: &LevelReport, missing: MissingInformation) {
    let at = if missing.levels { String::new() } else { format!(" at {}", level.level) };
    writeln!(out, "\nreads{at}: {}", level.reads).ok();
    let estimate = |value: &Rate| {
        let least = if missing.writers && value.n > 0 { "at least " } else { "" };
        format!("{least}{}", rate_text(value))
    };
    let missed = |staleness: &KStaleness| {
        let least = if missing.writers { "at least: " } else { "" };
        format!("{least}{}", missed(staleness))
    };
    let lines = [
        ("  stale (baseline rule)", level.baseline_stale.as_ref().map(estimate)),
        ("  stale", level.stale.as_ref().map(estimate)),
        ("  writes missed", level.k_staleness.as_ref().map(missed)),
        ("  age of reads", level.age.map(ages)),
        ("  fresh after", level.visibility.as_ref().map(curve)),
    ];
    for (label, text) in lines {
        if let Some(text) = text {
            write_line(out, label, &text);
        }
    }
    for (metric, found) in &level.guarantees {
        write_line(out, &format!("  {metric} violations"), &estimate(found));
    }
    if let Some(siblings) = &level.siblings {
        let tenths: Vec<String> = siblings.mean_by_tenth.iter().map(|&mean| decimal(mean, 2)).collect();
        write_line(
            out,
            "  values per read",
            &format!("max {}; mean in each tenth of the run: {}", siblings.max, tenths.join(" ")),
        );
    }
}

fn rate_text(rate: &Rate) -> String {
    if rate.n == 0 {
        return "no data".to_owned();
    }
    format!("{} ({} of {}; {})", rate.proportion(), count_range(rate.proportion()), rate.n, interval(rate))
}

fn missed(missed: &KStaleness) -> String {
    let above = |j: usize| percent(missed.mean.map(|_| missed.exceeding.get(j).copied().unwrap_or(0.0)));
    let mean = decimal(missed.mean, 3);
    format!(
        "mean {mean}, max {}; more than 0: {}, more than 1: {}, more than 3: {}",
        missed.max,
        above(0),
        above(1),
        above(3)
    )
}

fn ages(ReadAges { p50_ms, p90_ms, p99_ms, p99_9_ms, max_ms }: ReadAges) -> String {
    let [p50, p90, p99, p99_9, max] = [p50_ms, p90_ms, p99_ms, p99_9_ms, max_ms].map(milliseconds);
    format!("p50 {p50}, p90 {p90}, p99 {p99}, p99.9 {p99_9}, max {max}")
}

fn curve(curve: &VisibilityCurve) -> String {
    if curve.bins.is_empty() {
        return "no reads".to_owned();
    }
    let targets = ["50 %", "90 %", "99 %", "99.9 %"].into_iter().enumerate();
    let times = targets.map(|(target, share)| {
        let time = threshold_time(curve, target);
        match curve.reached.get(target).and_then(|it| it.t_ms) {
            Some(_) => format!("{share} {time} ({})", threshold_interval(curve, target)),
            None => format!("{share} {time}"),
        }
    });
    times.collect::<Vec<_>>().join(", ")
}

fn render_history_metrics(out: &mut String, report: &CheckReport) {
    out.push('\n');
    if let Some(ElementCounts { attempted, stable, stale, lost, never_read, removed, resurrected }) =
        report.elements
    {
        let mut text = format!(
            "{attempted} attempted; {stable} stable ({stale} initially stale), {lost} lost, {never_read} never \
             read"
        );
        if removed > 0 {
            write!(text, ", {removed} removed ({resurrected} resurrected)").ok();
        }
        write_line(out, "elements", &text);
    }
    if let (Some(lost), None) = (&report.lost, &report.elements) {
        let text =
            if lost.n == 0 { "no data".to_owned() } else { format!("{lost} ({} of {})", lost.count, lost.n) };
        write_line(out, "missing from last reads", &text);
        write_line(out, "", "only keys that end with two equal reads; later puts hide losses");
    }
    if let Some(OverwrittenWrites { share, causes }) = &report.overwritten {
        write_line(
            out,
            "writes overwritten unseen",
            &format!("{share} ({} of {})", count_range(*share), share.n),
        );
        for (cause, count) in causes {
            let label = match cause {
                LossCause::Disk => "  after the loss of a disk",
                LossCause::ClockSkew => "  because of clock skew",
                LossCause::ConcurrentWrite => "  by a concurrent write",
                LossCause::StaleRead => "  after a stale read",
                LossCause::Unknown => "  for an unknown cause",
            };
            write_line(out, label, &count.to_string());
        }
    }
    if !report.causality_checked {
        write_line(out, "causality", "not checked: the history has more than 4096 sessions");
    }
    let registers = &report.registers;
    let requested = [registers.gamma.is_some(), registers.delta.is_some(), registers.linearizable.is_some()];
    if !requested.contains(&true) && registers.two_atomic.is_none() {
        return;
    }
    let of = format!(
        "{} of {}, {} of them with unique values",
        registers.registers,
        counted(registers.keys, "key"),
        registers.zoned
    );
    if report.elements.is_none() {
        write_line(out, "keys without siblings", &of);
    }
    for (label, distances) in [("  gamma", &registers.gamma), ("  delta", &registers.delta)] {
        if let Some(distances) = distances {
            write_line(out, label, &distances_text(distances));
        }
    }
    if let Some(two_atomic) = registers.two_atomic {
        write_line(out, "  2-atomic", &format!("{two_atomic} of {}", counted(registers.zoned, "key")));
    }
    if let Some(keys) = registers.linearizable {
        let text =
            format!("{}; {} not linearizable, {} undecided", counted(keys.yes, "key"), keys.no, keys.unknown);
        write_line(out, "  linearizable", &text);
    }
}

fn distances_text(distances: &AtomicityDistances) -> String {
    let [p50, max] = [distances.p50_ms, distances.max_ms].map(milliseconds);
    format!(
        "zero for {}, infinite for {}; other keys: p50 {p50}, max {max}",
        counted(distances.zero, "key"),
        distances.infinite
    )
}

fn render_anomalies(out: &mut String, anomalies: &AnomalyReport) {
    for metric in CheckMetric::ALL {
        let Some(count) = anomalies.counts.get(&metric) else { continue };
        writeln!(out, "\n{metric}: {count}").ok();
        let listed: Vec<_> = anomalies.listed.iter().filter(|anomaly| anomaly.name == metric).collect();
        for anomaly in listed.iter().take(SHOWN_MAX) {
            // The key is empty in a single-key history.
            let key = if anomaly.key.is_empty() { String::new() } else { format!("key {}: ", anomaly.key) };
            writeln!(out, "  {}", terminal::inline(&(key + &anomaly.description))).ok();
        }
        if *count > SHOWN_MAX as u64 {
            writeln!(out, "  and {} more", count - SHOWN_MAX as u64).ok();
        }
    }
}

/// Prints the closing verdict. Anomalies were already listed, so they need no line unless something is also
/// undecided.
fn render_verdict(out: &mut String, report: &CheckReport) {
    let reasons: Vec<String> = report.undecided.iter().map(ToString::to_string).collect();
    let reasons = reasons.join("; ");
    let has_stale_reads = |level: &LevelReport| level.stale.as_ref().is_some_and(|stale| stale.count > 0);
    match report.verdict {
        CheckVerdict::NotChecked => Ok(()),
        CheckVerdict::NoAnomaly
            if report.model.is_mergeable() && report.levels.iter().any(has_stale_reads) =>
        {
            writeln!(
                out,
                "\nno anomaly found; stale reads of counters and sets are anomalies only with --strict"
            )
        }
        CheckVerdict::NoAnomaly => writeln!(out, "\nno anomaly found"),
        CheckVerdict::Anomalies if reasons.is_empty() => Ok(()),
        CheckVerdict::Anomalies => writeln!(out, "\nsome checks were undecided: {reasons}"),
        CheckVerdict::Undecided => writeln!(out, "\nundecided: no anomaly was found, but {reasons}"),
    }
    .ok();
    if report.unconfirmed_losses > 0 {
        let losses = counted(report.unconfirmed_losses, "lost update");
        writeln!(out, "\nnot confirmed: {losses}; a delayed write looks lost until the replicas converge")
            .ok();
        out.push_str("hint: check that the store had converged before the last read of each key\n");
    }
    if report.unread_writes > 0 && report.verdict != CheckVerdict::NotChecked {
        let writes = counted(report.unread_writes, "acknowledged write");
        writeln!(out, "\nnot checked: the loss of {writes} that no final read followed").ok();
        out.push_str("hint: let the store converge, and then read every key\n");
    }
}
