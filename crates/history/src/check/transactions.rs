//! The check of transactions: which anomalies of isolation a history shows, and which levels of isolation it rules out. What is
//! looked for is the strictest level, strict serializability.

use super::Verdict;
use crate::import::{Interpretation, Transactions};
use adya::{Opts, Valid, Workload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

/// How long one group of transactions that depend on each other is searched for a cycle. What is found after that is a cycle all
/// the same, but perhaps not the most telling one.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);

/// The names under which it is said that nothing could be told.
const UNTOLD: [&str; 2] = ["empty-transaction-graph", "cycle-search-timeout"];

/// What was found of a history of transactions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Isolation {
    /// All transactions.
    pub transactions: u64,
    /// Whether keys are `lists` or `registers`.
    pub keys: String,
    /// How the file was understood.
    pub interpretation: Interpretation,
    /// What the check comes to.
    pub verdict: Verdict,
    /// Why not everything could be told.
    pub undecided: Vec<String>,
    /// The anomalies by the names that Adya, and Elle after him, gave them.
    pub anomalies: BTreeMap<String, Vec<Phenomenon>>,
    /// The weakest levels of isolation that these rule out.
    pub not: Vec<String>,
    /// The stronger ones, which are ruled out with them.
    pub also_not: Vec<String>,
}

/// One anomaly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Phenomenon {
    /// The transactions that show it, by the lines of their answers.
    pub transactions: Vec<u64>,
    /// What happened.
    pub what: String,
}

/// Checks a history of transactions.
#[must_use]
pub fn check_transactions(log: &Transactions) -> Isolation {
    let workload = if log.are_lists { Workload::ListAppend } else { Workload::RwRegister };
    let options = Opts { timeout: SEARCH_TIME_MAX, ..Opts::default() };
    let mut found = adya::check(&log.history, workload, &options);
    if !log.are_lists && found.valid == Valid::True {
        // Registers do not show in which order they were written. If the store is strictly serializable, it is that of time; so
        // what contradicts it rules out that level, and no other.
        found = adya::check(&log.history, workload, &Opts { linearizable_keys: true, ..options });
        if found.valid == Valid::False {
            (found.not, found.also_not) = (vec!["strict-serializable".to_owned()], Vec::new());
        }
    }
    let mut anomalies: BTreeMap<String, Vec<Phenomenon>> = BTreeMap::new();
    let mut undecided = Vec::new();
    if log.unclear > 0 {
        undecided.push(format!(
            "{} of the keys were left out, as a value was written to them more than once, or reads returned lists of some keys \
             and single values of others",
            log.unclear
        ));
    }
    if !log.has_reads {
        undecided.push("no read was answered".to_owned());
    }
    for (name, all) in found.anomalies {
        for anomaly in all {
            if UNTOLD.contains(&name.as_str()) {
                undecided.push(anomaly.explanation);
            } else {
                let shown = Phenomenon { transactions: anomaly.ops, what: anomaly.explanation };
                anomalies.entry(name.clone()).or_default().push(shown);
            }
        }
    }
    Isolation {
        transactions: log.count,
        keys: if log.are_lists { "lists" } else { "registers" }.to_owned(),
        interpretation: log.interpretation.clone(),
        verdict: Verdict::of(!anomalies.is_empty(), !undecided.is_empty()),
        undecided,
        anomalies,
        not: found.not,
        also_not: found.also_not,
    }
}

impl Isolation {
    /// The report for people.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = format!(
            "history      {} transactions on {}\nread as      {}\n",
            self.transactions,
            self.keys,
            self.interpretation.read_as.join("; ")
        );
        for part in &self.interpretation.not_judged {
            writeln!(out, "not judged   {part}").ok();
        }
        out.push_str("held against strict serializability\n");
        for (name, all) in &self.anomalies {
            // Writing to a string cannot fail.
            writeln!(out, "\n{name}: {}", all.len()).ok();
            for anomaly in all.iter().take(super::text::SHOWN_MAX) {
                writeln!(out, "  {}", anomaly.what.trim_end().replace('\n', "\n  ")).ok();
            }
            if all.len() > super::text::SHOWN_MAX {
                writeln!(out, "  and {} more", all.len() - super::text::SHOWN_MAX).ok();
            }
        }
        match self.verdict {
            Verdict::Anomalies => {
                writeln!(out, "\nruled out: {}", self.not.join(", ")).ok();
                if !self.also_not.is_empty() {
                    writeln!(out, "and so what is stronger: {}", self.also_not.join(", ")).ok();
                }
                if !self.undecided.is_empty() {
                    writeln!(out, "not decided besides: {}", self.undecided.join("; ")).ok();
                }
            }
            Verdict::Undecided => {
                writeln!(out, "\nundecided: no anomaly was found, but {}", self.undecided.join("; ")).ok();
            }
            Verdict::NoAnomaly | Verdict::Unasked => out.push_str("\nno anomaly\n"),
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::{Isolation, check_transactions};
    use crate::check::Verdict;
    use crate::import::{Log, read};

    /// Checks transactions of one process after another: what each was answered, or was to do if it `fail`ed.
    fn checked(transactions: &[(&str, &str)]) -> Isolation {
        let events = transactions.iter().enumerate().map(|(at, (ending, parts))| {
            let event = |kind: &str| format!("{{:process {at} :type :{kind} :f :txn :value {parts}}}\n");
            event("invoke") + &event(ending)
        });
        let Log::Transactions(log) = read(events.collect::<String>().as_bytes()).unwrap() else {
            panic!("{transactions:?}")
        };
        check_transactions(&log)
    }

    #[test]
    fn a_value_written_twice_hides_no_other_key() {
        let retried = [("fail", "[[:append y 1]]"), ("ok", "[[:append y 1]]")];
        let stale = [("ok", "[[:append x 1]]"), ("ok", "[[:append x 2]]"), ("ok", "[[:r x [1]]]")];
        let found = checked(&[&retried[..], &stale[..]].concat());
        assert_eq!(found.verdict, Verdict::Anomalies, "{}", found.render());
        assert!(
            found.render().contains("\nnot decided besides: 1 of the keys were left out"),
            "{}",
            found.render()
        );
        let found = checked(&[&retried[..], &[("ok", "[[:r x []]]")]].concat());
        assert_eq!(found.verdict, Verdict::Undecided, "{}", found.render());
        // The same of registers, and of reads that return something else.
        for clear in ["[:w y 1] [:r x nil]", "[:append y 1] [:r x [2]] [:r x 2]"] {
            let transaction = format!("[{clear}]");
            let found = checked(&[("ok", &transaction), ("ok", &transaction)]);
            assert_eq!(found.verdict, Verdict::Undecided, "{}", found.render());
        }
    }

    #[test]
    fn a_stale_read_of_a_register_rules_out_strict_serializability_alone() {
        let found = checked(&[("ok", "[[:w x 1]]"), ("ok", "[[:w x 2]]"), ("ok", "[[:r x 1]]")]);
        assert_eq!(found.verdict, Verdict::Anomalies, "{}", found.render());
        assert_eq!((found.not, found.also_not), (vec!["strict-serializable".to_owned()], vec![]));
        let fresh = checked(&[("ok", "[[:w x 1]]"), ("ok", "[[:w x 2]]"), ("ok", "[[:r x 2]]")]);
        assert_eq!(fresh.verdict, Verdict::NoAnomaly, "{}", fresh.render());
    }

    #[test]
    fn transactions_of_which_no_read_was_answered_are_undecided() {
        let found = checked(&[("ok", "[[:append x 1]]"), ("fail", "[[:r x nil]]"), ("info", "[[:r x nil]]")]);
        assert_eq!(
            (found.verdict, found.undecided),
            (Verdict::Undecided, vec!["no read was answered".to_owned()])
        );
    }
}
