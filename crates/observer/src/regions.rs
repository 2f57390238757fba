//! The tables of results by region, which the terminal and the HTML reports share.

use chinwag_history::metrics::{RegionMetrics, WriterRegionStaleness};
use chinwag_history::statistics::Rate;
use chinwag_history::text::{aligned, interval, milliseconds, percent};

use crate::summary::RunSummary;
use crate::table::quantile_cell;

/// A table with one row per region. All fields are plain text.
pub(crate) struct RegionTable {
    pub(crate) caption: &'static str,
    pub(crate) columns: Vec<String>,
    /// The name and the cells of each row.
    pub(crate) rows: Vec<(String, Vec<String>)>,
}

impl RegionTable {
    /// Tabulates the results of each region's clients in the named runs. Returns `None` if no run has regions.
    pub(crate) fn clients<'a>(runs: impl IntoIterator<Item = (&'a str, &'a RunSummary)>) -> Option<Self> {
        let mut rows = Vec::new();
        for (run, summary) in runs {
            for (index, metrics) in summary.regions.iter().enumerate() {
                let RegionMetrics { region, operations, unknown, rejected, stale, latency, .. } = metrics;
                let sent_out = summary.region_bytes.get(index).map(|sent| {
                    sent.iter().enumerate().filter(|(to, _)| *to != index).map(|(_, bytes)| bytes).sum()
                });
                let cells = vec![
                    stale.proportion().to_string(),
                    percent(Rate::new(unknown + rejected, *operations).rate),
                    quantile_cell(&latency.reads, 0.5),
                    quantile_cell(&latency.writes, 0.5),
                    sent_out.map_or_else(|| "-".to_owned(), kilobytes),
                ];
                let name =
                    if run.is_empty() { region.name.clone() } else { format!("{run}, {}", region.name) };
                rows.push((name, cells));
            }
        }
        (!rows.is_empty()).then(|| Self {
            caption: "Results by the clients' region (egress: bytes sent to other regions)",
            columns: ["stale reads", "failed", "read p50", "write p50", "egress"].map(str::to_owned).into(),
            rows,
        })
    }

    /// Returns the tables that supplement [`clients`](Self::clients), or none if the run has no regions.
    pub(crate) fn details(summary: &RunSummary) -> Vec<Self> {
        let regions = &summary.regions;
        let names = || regions.iter().map(|it| it.region.name.clone());
        let matrix = |caption, cells: Vec<Vec<String>>| Self {
            caption,
            columns: names().collect(),
            rows: names().zip(cells).collect(),
        };
        let by_writer = |cell: fn(&WriterRegionStaleness) -> String| {
            regions.iter().map(|reader| reader.stale_by_writer.iter().map(cell).collect()).collect()
        };
        let tails = regions.iter().map(|RegionMetrics { stale, latency, .. }| {
            let [read, write] = [&latency.reads, &latency.writes].map(|it| quantile_cell(it, 0.99));
            vec![stale.n.to_string(), interval(stale), read, write]
        });
        let round_trips = regions
            .iter()
            .map(|from| from.region.rtt_ms.iter().map(|&rtt| milliseconds(Some(rtt))).collect());
        let bytes = summary.region_bytes.iter().map(|sent| sent.iter().copied().map(kilobytes).collect());
        let mut tables = vec![
            Self {
                caption: "The 95 % confidence interval of stale reads, and tail latency",
                columns: ["reads", "stale reads", "read p99", "write p99"].map(str::to_owned).into(),
                rows: names().zip(tails).collect(),
            },
            matrix(
                "Reads in the row's region that missed a write made in the column's region",
                by_writer(|it| it.stale.to_string()),
            ),
            matrix(
                "Age of the oldest write from the column's region that a read in the row's region missed",
                by_writer(|it| milliseconds(it.max_age_ms)),
            ),
            matrix("Round-trip times between regions", round_trips.collect()),
            matrix(
                "Bytes that nodes in the row's region sent to nodes in the column's region",
                bytes.collect(),
            ),
        ];
        tables.retain(|table| !table.rows.is_empty());
        tables
    }

    /// Formats the table for a terminal.
    pub(crate) fn into_text(mut self) -> String {
        self.rows.insert(0, (String::new(), self.columns));
        format!("{}\n{}", self.caption, aligned(&self.rows))
    }
}

fn kilobytes(bytes: u64) -> String {
    format!("{} kB", bytes.div_ceil(1000))
}
