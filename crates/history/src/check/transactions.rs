//! The transactional checker: it reports the isolation anomalies in a history and the isolation levels that
//! they rule out. Histories are checked against strict serializability. The anomalies are those of Adya,
//! "Weak Consistency: A Generalized Theory and Optimistic Implementations for Distributed Transactions"
//! (1999).

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use adya::{Opts, Valid, Workload};
use serde::{Deserialize, Serialize};

use super::CheckVerdict;
use crate::import::{FileInterpretation, ImportedTransactions};
use crate::text::counted;

/// The time limit for the cycle search in one strongly connected component of the dependency graph. A cycle
/// reported after the limit is still a cycle, but may not be the most specific one.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);

/// The anomaly names that the `adya` crate uses for inconclusive results.
const INCONCLUSIVE: [&str; 2] = ["empty-transaction-graph", "cycle-search-timeout"];

/// The result of checking a history of transactions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IsolationReport {
    /// The number of transactions.
    pub transactions: u64,
    /// Whether keys are `lists` or `registers`.
    pub keys: String,
    /// The isolation level that the history was checked for.
    pub checked_for: String,
    /// How the file was interpreted.
    pub interpretation: FileInterpretation,
    /// The overall verdict.
    pub verdict: CheckVerdict,
    /// The reasons why parts of the check were inconclusive.
    pub undecided: Vec<String>,
    /// The anomalies, keyed by the names that Adya and Elle use.
    pub anomalies: BTreeMap<String, Vec<IsolationAnomaly>>,
    /// The weakest isolation levels that the anomalies rule out.
    pub not: Vec<String>,
    /// The stronger isolation levels, which are ruled out as a consequence.
    pub also_not: Vec<String>,
}

/// One isolation anomaly.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsolationAnomaly {
    /// The transactions that prove the anomaly, identified by the lines of their responses.
    pub transactions: Vec<u64>,
    /// A description of the anomaly.
    pub description: String,
}

/// Checks a history of transactions against strict serializability. A history without invocations has no
/// real-time order, and is checked against strong session serializability.
#[must_use]
pub fn check_transactions(imported: &ImportedTransactions) -> IsolationReport {
    let workload = if imported.are_lists { Workload::ListAppend } else { Workload::RwRegister };
    let (model, checked_for) = if imported.has_invocations {
        ("strict-serializable", "strict serializability")
    } else {
        ("strong-session-serializable", "strong session serializability")
    };
    let options = Opts { models: vec![model.to_owned()], timeout: SEARCH_TIME_MAX, ..Opts::default() };
    let mut result = adya::check(&imported.history, workload, &options);
    if !imported.are_lists && result.valid == Valid::True {
        // Registers do not reveal the order of their writes. Under the checked level that order agrees with
        // real time or with each session, so a contradiction under this assumption rules out only that level.
        let linearizable_keys = imported.has_invocations;
        let options = Opts { linearizable_keys, sequential_keys: !linearizable_keys, ..options };
        result = adya::check(&imported.history, workload, &options);
        if result.valid == Valid::False {
            (result.not, result.also_not) = (vec![model.to_owned()], Vec::new());
        }
    }
    let mut anomalies: BTreeMap<String, Vec<IsolationAnomaly>> = BTreeMap::new();
    let mut undecided = Vec::new();
    if imported.ambiguous_keys > 0 {
        undecided.push(format!(
            "{} of the keys were skipped: the check needs unique written values, and reads that return \
             either only lists or only single values",
            imported.ambiguous_keys
        ));
    }
    if !imported.has_reads {
        undecided.push("the history has no successful read".to_owned());
    }
    for (name, all) in result.anomalies {
        for anomaly in all {
            if INCONCLUSIVE.contains(&name.as_str()) {
                undecided.push(anomaly.explanation);
            } else {
                let reported =
                    IsolationAnomaly { transactions: anomaly.ops, description: anomaly.explanation };
                anomalies.entry(name.clone()).or_default().push(reported);
            }
        }
    }
    IsolationReport {
        transactions: imported.count,
        keys: if imported.are_lists { "lists" } else { "registers" }.to_owned(),
        checked_for: checked_for.to_owned(),
        interpretation: imported.interpretation.clone(),
        verdict: CheckVerdict::new(!anomalies.is_empty(), !undecided.is_empty()),
        undecided,
        anomalies,
        not: result.not,
        also_not: result.also_not,
    }
}

impl IsolationReport {
    /// Formats the report for a terminal.
    #[must_use]
    pub fn render(&self) -> String {
        let mut out = String::new();
        for (name, all) in &self.anomalies {
            // Writing to a string cannot fail.
            writeln!(out, "\n{name}: {}", all.len()).ok();
            for anomaly in all.iter().take(super::text::SHOWN_MAX) {
                writeln!(out, "  {}", anomaly.description.trim_end().replace('\n', "\n  ")).ok();
            }
            if all.len() > super::text::SHOWN_MAX {
                writeln!(out, "  and {} more", all.len() - super::text::SHOWN_MAX).ok();
            }
        }
        match self.verdict {
            CheckVerdict::Anomalies => {
                writeln!(out, "\nviolated models: {}", self.not.join(", ")).ok();
                if !self.also_not.is_empty() {
                    writeln!(out, "stronger models, also violated: {}", self.also_not.join(", ")).ok();
                }
                if !self.undecided.is_empty() {
                    writeln!(out, "some checks were undecided: {}", self.undecided.join("; ")).ok();
                }
            }
            CheckVerdict::Undecided => {
                writeln!(out, "\nundecided: no anomaly was found, but {}", self.undecided.join("; ")).ok();
            }
            CheckVerdict::NoAnomaly | CheckVerdict::NotChecked => out.push_str("\nno anomaly found\n"),
        }
        out += &format!(
            "\nhistory      {} on {}\nparsed as    {}\n",
            counted(self.transactions, "transaction"),
            self.keys,
            self.interpretation.read_as.join("; ")
        );
        for part in &self.interpretation.not_checked {
            writeln!(out, "not checked  {part}").ok();
        }
        writeln!(out, "checked for  {}", self.checked_for).ok();
        out.trim_start().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::{IsolationReport, check_transactions};
    use crate::check::CheckVerdict;
    use crate::import::{ImportedFile, read};

    /// Checks sequential transactions, each from its own process and given as its completion type and its
    /// micro-operations.
    fn check_sequential(transactions: &[(&str, &str)]) -> IsolationReport {
        let events = transactions.iter().enumerate().map(|(index, (completion, parts))| {
            let event = |kind: &str| format!("{{:process {index} :type :{kind} :f :txn :value {parts}}}\n");
            event("invoke") + &event(completion)
        });
        let ImportedFile::Transactions(imported) = read(events.collect::<String>().as_bytes()).unwrap()
        else {
            panic!("{transactions:?}")
        };
        check_transactions(&imported)
    }

    #[test]
    fn duplicate_write_does_not_hide_anomalies_on_other_keys() {
        let retried = [("fail", "[[:append y 1]]"), ("ok", "[[:append y 1]]")];
        let stale = [("ok", "[[:append x 1]]"), ("ok", "[[:append x 2]]"), ("ok", "[[:r x [1]]]")];
        let result = check_sequential(&[&retried[..], &stale[..]].concat());
        assert_eq!(result.verdict, CheckVerdict::Anomalies, "{}", result.render());
        assert!(
            result.render().contains("\nsome checks were undecided: 1 of the keys were skipped"),
            "{}",
            result.render()
        );
        let result = check_sequential(&[&retried[..], &[("ok", "[[:r x []]]")]].concat());
        assert_eq!(result.verdict, CheckVerdict::Undecided, "{}", result.render());
        // Keys are also skipped for a repeated write to a register, and for reads that mix lists and scalars.
        for micro_ops in ["[:w y 1] [:r x nil]", "[:append y 1] [:r x [2]] [:r x 2]"] {
            let transaction = format!("[{micro_ops}]");
            let result = check_sequential(&[("ok", &transaction), ("ok", &transaction)]);
            assert_eq!(result.verdict, CheckVerdict::Undecided, "{}", result.render());
        }
    }

    #[test]
    fn stale_register_read_rules_out_only_strict_serializability() {
        let result = check_sequential(&[("ok", "[[:w x 1]]"), ("ok", "[[:w x 2]]"), ("ok", "[[:r x 1]]")]);
        assert_eq!(result.verdict, CheckVerdict::Anomalies, "{}", result.render());
        assert_eq!((result.not, result.also_not), (vec!["strict-serializable".to_owned()], vec![]));
        let fresh = check_sequential(&[("ok", "[[:w x 1]]"), ("ok", "[[:w x 2]]"), ("ok", "[[:r x 2]]")]);
        assert_eq!(fresh.verdict, CheckVerdict::NoAnomaly, "{}", fresh.render());
    }

    #[test]
    fn transactions_without_answered_reads_are_undecided() {
        let result = check_sequential(&[
            ("ok", "[[:append x 1]]"),
            ("fail", "[[:r x nil]]"),
            ("info", "[[:r x nil]]"),
        ]);
        assert_eq!(
            (result.verdict, result.undecided),
            (CheckVerdict::Undecided, vec!["the history has no successful read".to_owned()])
        );
    }
}
