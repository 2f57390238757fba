//! The wording of figures, which the terminal and the reports share.

use chinwag_history::text::{aligned, count_range, decimal, milliseconds, percent, percent_digits};

use super::{Figure, Measure, ResultTable, Unit};

impl Measure {
    /// Formats a figure of this measure without its interval. A rate with uncertain requests is a range.
    #[must_use]
    pub fn format(self, figure: Figure) -> String {
        let Some(value) = figure.value else {
            return match (figure.low, figure.high) {
                (_, Some(high)) => format!("<= {}", self.format_value(high.max(0.01))),
                (Some(low @ 0.005..), None) => format!("> {}", self.format_value(low)),
                _ if figure.n > 0 => "too few ops".to_owned(),
                _ => "-".to_owned(),
            };
        };
        match self {
            _ if self.is_rate() => figure.proportion().to_string(),
            Self::RecoveryMs if figure.is_lower_bound => format!("not in {}", self.format_value(value)),
            _ if figure.is_lower_bound => format!(">= {}", self.format_value(value)),
            Self::StalestMs if value == 0.0 => "none".to_owned(),
            _ => self.format_value(value),
        }
    }

    /// Formats the confidence interval of a figure, or a dash if it has none.
    #[must_use]
    pub fn format_interval(self, figure: Figure) -> String {
        match (figure.low, figure.high) {
            (Some(low), Some(high)) if self.is_rate() => {
                format!("{} - {}", percent_digits(low), percent(Some(high)))
            }
            (Some(low), Some(high)) => format!("{} - {}", self.format_value(low), self.format_value(high)),
            (Some(low), None) => format!("at least {}", self.format_value(low)),
            (None, _) => "-".to_owned(),
        }
    }

    fn format_value(self, value: f64) -> String {
        match self.unit() {
            Unit::Ratio => percent(Some(value)),
            Unit::Milliseconds => milliseconds(Some(value)),
            Unit::PerRequest => decimal(Some(value), if value < 100.0 { 2 } else { 0 }),
        }
    }
}

/// Formats one table for each of `measures`, with a line for each configuration and each of its phases. Each configuration has
/// a label. Every table begins with an empty line, and every line ends with a newline.
#[must_use]
pub fn measure_tables(configurations: &[(String, &ResultTable)], measures: &[Measure]) -> String {
    let table = |&measure: &Measure| {
        let headings = ["value", "95 % interval", "count", "out of"].map(str::to_owned);
        let mut lines = vec![(measure.label().to_owned(), headings.into())];
        for (label, results) in configurations {
            for row in
                results.rows().take_while(|row| row.seed.is_none()).filter(|row| row.measure == measure)
            {
                let name = row.phase.map_or_else(|| label.clone(), |phase| format!("  {}", phase.label()));
                let count = match row.figure.count {
                    _ if measure.is_rate() => count_range(row.figure.proportion()),
                    count => count.map_or_else(|| "-".to_owned(), |count| count.to_string()),
                };
                let cells = [measure.format(row.figure), measure.format_interval(row.figure), count];
                lines.push((name, cells.into_iter().chain([row.figure.n.to_string()]).collect()));
            }
        }
        match lines.len() {
            1 => format!("\nThis experiment does not measure `{measure}`. {}\n", measure.description()),
            _ => format!("\n{}", aligned(&lines)),
        }
    };
    measures.iter().map(table).collect()
}
