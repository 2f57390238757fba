//! Compares key popularity with YCSB's own code: the share of operations on the hottest key and on the ten
//! hottest, by the number of records. Run with `cargo bench -p chinwag-observer --bench keys`.

#![expect(
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a benchmark prints what it measures, or fails"
)]

use chinwag_observer::workload::{KeyDistribution, PlannedKey, Workload, WorkloadKeys};

const OPERATIONS: usize = 4_000_000;

/// The distribution, the record count, and YCSB's percentages for as many draws at commit d9faaac. YCSB has
/// no `zipf`.
const CASES: [(&str, KeyDistribution, usize, Option<[f64; 2]>); 9] = [
    ("zipfian", KeyDistribution::Zipfian, 100, Some([4.64, 20.2])),
    ("zipfian", KeyDistribution::Zipfian, 256, Some([4.10, 16.0])),
    ("zipfian", KeyDistribution::Zipfian, 1000, Some([3.87, 12.6])),
    ("zipfian", KeyDistribution::Zipfian, 1_000_000, Some([3.76, 11.8])),
    ("latest", KeyDistribution::Latest, 100, Some([18.95, 57.6])),
    ("latest", KeyDistribution::Latest, 1000, Some([12.95, 39.8])),
    ("latest", KeyDistribution::Latest, 1_000_000, Some([6.50, 20.2])),
    ("zipf", ZIPF, 100, None),
    ("zipf", ZIPF, 1000, None),
];

const ZIPF: KeyDistribution = KeyDistribution::Zipf { theta: 0.99, seed: 1 };

fn main() {
    println!("{OPERATIONS} operations each; shares in percent");
    println!("keys      records  hottest   YCSB  ten hottest   YCSB");
    for (name, distribution, records, ycsb) in CASES {
        let [hottest, ten] = shares(distribution, records);
        let [ycsb_hottest, ycsb_ten] = match ycsb {
            Some([hottest, ten]) => [format!("{hottest:.2}"), format!("{ten:.1}")],
            None => ["-".to_owned(), "-".to_owned()],
        };
        println!("{name:<8}  {records:>7}  {hottest:>7.2}  {ycsb_hottest:>5}  {ten:>11.1}  {ycsb_ten:>5}");
    }
}

/// Returns the percentages of operations on the hottest key and on the ten hottest.
fn shares(distribution: KeyDistribution, records: usize) -> [f64; 2] {
    let workload = Workload::new(WorkloadKeys::records("", records, distribution).unwrap(), 1);
    let mut counts = vec![0u32; records];
    for operation in workload.plan().unwrap().take(OPERATIONS) {
        let PlannedKey::Named(key) = operation.key else { unreachable!("nothing is inserted") };
        counts[key.parse::<usize>().unwrap()] += 1;
    }
    counts.sort_unstable_by(|left, right| right.cmp(left));
    [1, 10].map(|hottest| f64::from(counts[..hottest].iter().sum::<u32>()) * 100.0 / OPERATIONS as f64)
}
