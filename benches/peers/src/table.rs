//! Measures several configurations in alternating rounds, and prints their medians with the ratios of the
//! first to the others.

use std::time::Duration;

use anyhow::Result;

use crate::load::{Measurement, PreparedLoad, measure};

#[derive(Debug, Clone, Copy)]
pub struct ComparisonTable {
    rounds: usize,
    /// The duration of one measurement.
    pub time: Duration,
}

impl ComparisonTable {
    pub fn begin(rounds: usize, time: Duration) -> Self {
        println!("medians of {rounds} rounds of {time:?}; failures are totals");
        println!(
            "                        ops/s  get p50 / p99 ms  put p50 / p99 ms  server CPU us/op  failed"
        );
        Self { rounds, time }
    }

    pub async fn compare(self, loads: &[(&str, PreparedLoad<'_>)]) -> Result<()> {
        let names: Vec<_> = loads.iter().map(|it| it.0).collect();
        self.rows(&names, async |row| measure(&loads[row].1, self.time).await).await
    }

    /// Measures and prints one row per name. `measure` receives the row's index.
    pub async fn rows(
        self,
        names: &[&str],
        measure: impl AsyncFn(usize) -> Result<Measurement>,
    ) -> Result<()> {
        let mut all = vec![Vec::new(); names.len()];
        for _ in 0..self.rounds {
            for (row, measured) in all.iter_mut().enumerate() {
                measured.push(measure(row).await?);
            }
        }
        print(names, &Vec::from_iter(all.iter().map(|measured| median(measured))));
        Ok(())
    }
}

pub fn print(names: &[&str], rows: &[Measurement]) {
    for (name, Measurement { rate, gets, puts, cpu, failed, .. }) in names.iter().zip(rows) {
        let [gets, puts] = [gets, puts]
            .map(|&[p50, p99]| if p99 > 0.0 { format!("{p50:.2} / {p99:.2}") } else { "-".to_owned() });
        println!("  {name:<19} {rate:>7.0}  {gets:>16}  {puts:>16}  {cpu:>16.1}  {failed:>6.0}");
    }
    let ratios = names.iter().zip(rows).skip(1).map(|(name, row)| {
        format!("{:.2} x {name} at {:.2} x its CPU", rows[0].rate / row.rate, rows[0].cpu / row.cpu)
    });
    println!("  ratio: {}", ratios.collect::<Vec<_>>().join(", "));
}

/// Returns the median of each field separately, except that failures are summed.
pub fn median(all: &[Measurement]) -> Measurement {
    let of = |number: &dyn Fn(&Measurement) -> f64| {
        let mut numbers: Vec<f64> = all.iter().map(number).collect();
        numbers.sort_by(f64::total_cmp);
        numbers.get(numbers.len() / 2).copied().unwrap_or(0.0)
    };
    Measurement {
        rate: of(&|it| it.rate),
        gets: [0, 1].map(|index| of(&|it| it.gets[index])),
        puts: [0, 1].map(|index| of(&|it| it.puts[index])),
        cpu: of(&|it| it.cpu),
        count: of(&|it| it.count),
        failed: all.iter().map(|it| it.failed).sum(),
    }
}

/// Returns the mean rate and CPU time over all operations. The latencies remain medians.
pub fn mean(all: &[Measurement]) -> Measurement {
    let sum = |number: fn(&Measurement) -> f64| all.iter().map(number).sum::<f64>();
    let count = sum(|it| it.count);
    Measurement {
        rate: count / sum(|it| it.count / it.rate),
        cpu: sum(|it| it.cpu * it.count) / count,
        ..median(all)
    }
}
