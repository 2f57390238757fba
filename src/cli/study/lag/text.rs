//! The text of the report of `chinwag lag`. This module performs no I/O.

use std::time::Duration;

use chinwag_adapters::{
    BalancedEndpoint, ExcludedMember, LagRange, LagReport, LagVerdict, ReplicaReport, ReportedLag,
};
use chinwag_history::text::{counted, milliseconds, percent};

use crate::cli::output::table::{Align, table};

/// A lag is shown as a range if its bounds differ by more than both of these.
const RANGE_WIDTH_MS: f64 = 10.0;
const RANGE_WIDTH_FRACTION: f64 = 0.1;

pub(super) fn describe(store: &str, report: &LagReport) -> String {
    let mut paragraphs = vec![format!("{store}: {}\n", describe_writes(report))];
    if !report.replicas.is_empty() {
        paragraphs.push(replica_table(report));
    }
    paragraphs.push(notes(report) + &conclusion(report) + "\n");
    paragraphs.join("\n")
}

fn describe_writes(report: &LagReport) -> String {
    let writes = counted(report.writes.acknowledged, "write");
    let duration = ms(report.duration_ms);
    if report.writes.acknowledged == 0 {
        "nothing was written".to_owned()
    } else if report.primaries.is_empty() || report.primary_changes > 0 {
        format!("{writes} in {duration}")
    } else {
        format!("{writes} to {} in {duration}", report.primaries.join(", "))
    }
}

fn replica_table(report: &LagReport) -> String {
    let own_figure = report.lag_metric.as_ref().map(|metric| format!("store's own `{metric}`"));
    let numbers = ["lag, median", "p95", "maximum", "resolution", "stale immediate reads"]
        .into_iter()
        .chain(own_figure.as_deref());
    let headings: Vec<_> = [("replica", Align::Left)]
        .into_iter()
        .chain(numbers.map(|heading| (heading, Align::Right)))
        .collect();
    let row = |replica: &ReplicaReport| {
        let mut cells = vec![replica.name.clone()];
        if let Some(lag) = replica.lag {
            let (stale, all) = (replica.stale_immediate_reads, replica.immediate_reads);
            cells.extend([lag.median, lag.p95, lag.max].map(range));
            cells.push(milliseconds(replica.resolution_ms));
            cells.push(format!("{} of {all}", percent(Some(stale as f64 / all as f64))));
        } else {
            cells.extend(["not measured", "-", "-", "-", "-"].map(str::to_owned));
        }
        cells.extend(
            own_figure.as_ref().map(|_| replica.reported_lag.map_or_else(|| "none".to_owned(), reported)),
        );
        cells
    };
    table(&headings, &Vec::from_iter(report.replicas.iter().map(row)))
}

fn range(LagRange { at_least_ms, at_most_ms }: LagRange) -> String {
    match at_most_ms {
        None => format!("> {}", ms(at_least_ms)),
        Some(at_most_ms)
            if at_most_ms - at_least_ms > RANGE_WIDTH_MS.max(RANGE_WIDTH_FRACTION * at_most_ms) =>
        {
            format!("{} to {}", ms(at_least_ms), ms(at_most_ms))
        }
        Some(at_most_ms) => ms(at_most_ms),
    }
}

fn reported(ReportedLag { median_ms, max_ms }: ReportedLag) -> String {
    let (median, max) = (ms(median_ms), ms(max_ms));
    if median == max { median } else { format!("{median} (max {max})") }
}

/// Returns a line for everything that limits the results.
fn notes(report: &LagReport) -> String {
    let mut notes = Vec::new();
    for ReplicaReport { name, lag, error, failed_reads, .. } in &report.replicas {
        match error.as_deref().map(one_line) {
            Some(error) if lag.is_none() => notes.push(format!("{name} was not measured: {error}")),
            Some(error) => notes.push(format!("{name} was measured for only a part of the run: {error}")),
            None if *failed_reads > 0 => {
                notes.push(format!("{} from {name} failed.", counted(failed_reads, "read")))
            }
            None => {}
        }
    }
    for ExcludedMember { name, reason } in &report.excluded {
        notes.push(format!("{name} does not count: {reason}"));
    }
    for BalancedEndpoint { address, connections, servers } in &report.endpoints {
        notes.push(format!(
            "{address} is a balanced endpoint: {connections} connections reached {servers} servers. The endpoint \
             may have further servers that no connection reached."
        ));
    }
    if let Some(error) = &report.writes.last_error {
        notes.push(format!(
            "{} failed; the last error was: {}",
            counted(report.writes.failed, "write"),
            one_line(error)
        ));
    }
    if report.primary_changes > 0 {
        notes.push(format!(
            "The primary changed {}. A write that a failover lost counts as lag until the next write.",
            counted(report.primary_changes, "time")
        ));
    }
    notes.into_iter().map(|note| note + "\n").collect()
}

/// States what was observed, and the limits of that observation.
fn conclusion(report: &LagReport) -> String {
    let replicas = &report.replicas;
    if replicas.is_empty() {
        return "No replica was found, so nothing was measured. If the store has replicas, list them in the URL, \
                separated by commas."
            .to_owned();
    }
    let kind = if report.is_leaderless { "node" } else { "replica" };
    let unbounded = replicas.iter().filter_map(|replica| Some((&replica.name, replica.lag?.max)));
    let unbounded = unbounded.filter(|(_, max)| max.at_most_ms.is_none());
    if let Some((name, max)) = unbounded.max_by(|(_, a), (_, b)| a.at_least_ms.total_cmp(&b.at_least_ms)) {
        let age = ms(max.at_least_ms);
        return format!(
            "{name} missed a write for {age} and had not caught up, so its lag has no known limit."
        );
    }
    let Some(bound_ms) = replicas.iter().filter_map(ReplicaReport::visible_within_ms).reduce(f64::max) else {
        return format!("No {kind} was measured throughout the run, so the lag is unknown.");
    };
    let (scope, caveat) = match report.visible_within_ms() {
        Some(_) => (kind.to_owned(), String::new()),
        None => (format!("fully measured {kind}"), format!(" The lag of the other {kind}s is unknown.")),
    };
    let bound = if bound_ms < 1e3 { format!("{bound_ms} ms") } else { format!("{} s", bound_ms / 1e3) };
    format!(
        "Every {scope} showed the measured writes within {bound}, including the resolution.{caveat}\n\
         The run observed {} of at most {} during {}. Larger writes, other load and backups can cause \
         far more lag.",
        counted(report.writes.acknowledged, "write"),
        counted(report.writes.value_bytes_max, "byte"),
        ms(report.duration_ms),
    )
}

/// Returns a line for each replica that is not known to be within `limit`.
pub(super) fn limit_failures(report: &LagReport, limit: Duration) -> impl Iterator<Item = String> {
    let shown = humantime::format_duration(limit);
    report.replicas.iter().filter_map(move |replica| match replica.verdict(Some(limit)) {
        LagVerdict::Within => None,
        LagVerdict::Undecided if replica.visible_within_ms().is_some() => Some(format!(
            "undecided: the lag of {} may exceed {shown} at a resolution of {}\n\
             hint: raise --max-lag, or run the command closer to the store",
            replica.name,
            milliseconds(replica.resolution_ms)
        )),
        LagVerdict::Undecided => Some(format!("undecided: the lag of {} may exceed {shown}", replica.name)),
        LagVerdict::Exceeded => Some(format!("failed: the lag of {} exceeded {shown}", replica.name)),
    })
}

pub(super) fn progress(report: &LagReport, elapsed: Duration, duration: Duration) -> String {
    if report.primaries.is_empty() {
        "looking for the primary and its replicas".to_owned()
    } else if elapsed < duration {
        let duration = humantime::format_duration(duration);
        format!("measuring {} for {duration}", counted(report.replicas.len(), "replica"))
    } else {
        "waiting for the replicas to show the last writes".to_owned()
    }
}

fn ms(value: f64) -> String {
    milliseconds(Some(value))
}

fn one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[cfg(test)]
mod tests {
    use chinwag_adapters::{LagQuantiles, WriteCounts};

    use super::*;

    fn replica(name: &str, bounds: Option<(f64, Option<f64>)>) -> ReplicaReport {
        let lag = bounds.map(|(at_least_ms, at_most_ms)| LagRange { at_least_ms, at_most_ms });
        ReplicaReport {
            name: name.to_owned(),
            immediate_reads: if lag.is_some() { 100 } else { 0 },
            stale_immediate_reads: if lag.is_some() { 98 } else { 0 },
            failed_reads: 0,
            lag: lag.map(|lag| LagQuantiles { median: lag, p95: lag, max: lag }),
            resolution_ms: lag.map(|_| 100.0),
            reported_lag: lag.map(|_| ReportedLag { median_ms: 0.0, max_ms: 1000.0 }),
            error: lag.is_none().then(|| "connection\n\trefused".to_owned()),
        }
    }

    fn report(replicas: Vec<ReplicaReport>) -> LagReport {
        LagReport {
            duration_ms: 20_000.0,
            primaries: vec!["p:1".to_owned()],
            is_leaderless: false,
            primary_changes: 0,
            lag_metric: Some("lag".to_owned()),
            writes: WriteCounts { acknowledged: 100, value_bytes_max: 3, ..WriteCounts::default() },
            replicas,
            excluded: Vec::new(),
            endpoints: Vec::new(),
        }
    }

    #[test]
    fn unmeasured_replica_is_named_and_limits_the_conclusion() {
        let replicas = vec![
            replica("a:1", Some((2950.0, Some(3010.0)))),
            replica("b:1", Some((0.0, Some(80.0)))),
            replica("c:1", None),
        ];
        let mut report = report(replicas);
        report
            .excluded
            .push(ExcludedMember { name: "d:1".to_owned(), reason: "the member is an arbiter".to_owned() });
        report.endpoints.push(BalancedEndpoint { address: "e:1".to_owned(), connections: 25, servers: 2 });
        assert_eq!(
            describe("redis://p:1", &report),
            "redis://p:1: 100 writes to p:1 in 20.0 s

replica      lag, median              p95          maximum  resolution  stale immediate reads  store's own `lag`
a:1               3.01 s           3.01 s           3.01 s      100 ms          98.0 % of 100  0 ms (max 1.00 s)
b:1      0 ms to 80.0 ms  0 ms to 80.0 ms  0 ms to 80.0 ms      100 ms          98.0 % of 100  0 ms (max 1.00 s)
c:1         not measured                -                -           -                      -               none

c:1 was not measured: connection refused
d:1 does not count: the member is an arbiter
e:1 is a balanced endpoint: 25 connections reached 2 servers. The endpoint may have further servers that no \
             connection reached.
Every fully measured replica showed the measured writes within 3.2 s, including the resolution. The lag of the \
             other replicas is unknown.
The run observed 100 writes of at most 3 bytes during 20.0 s. Larger writes, other load and backups can cause \
             far more lag.
"
        );
    }

    #[test]
    fn conclusion_gives_a_time_only_if_one_is_known() {
        for (replicas, expected) in [
            (vec![], "No replica was found"),
            (vec![replica("a", None)], "is unknown"),
            (vec![replica("a", Some((0.0, Some(0.0))))], "within 100 ms"),
            (vec![replica("a", Some((1.0, Some(5.2))))], "within 110 ms"),
            (
                vec![replica("a", Some((1.0, Some(2.0)))), replica("b", Some((29_000.0, None)))],
                "b missed a write for 29.0 s",
            ),
        ] {
            let text = conclusion(&report(replicas));
            assert!(text.contains(expected), "{text}");
        }
    }
}
