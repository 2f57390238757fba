//! The case of the lists of operations that concurrent clients apply to one register.
//!
//! Each list adds its own power of four to a counter. A result therefore shows which lists have been applied, and how often, and the
//! history is linearizable if those sets form a chain that agrees with real time.

use std::time::Duration;

use chinwag_client::typed::{Expiry, TypedOp, parse_integer};
use chinwag_client::{Client, RegisterError};
use futures_util::future::join_all;
use rand::RngExt as _;
use tokio::time::{Instant, sleep};

use super::super::case::{Case, CaseResult, check};
use super::PAUSE;

const ROUNDS: usize = 6;
const CLIENTS: usize = 4;

/// One list, as its client has observed it.
#[derive(Debug, Clone, Copy)]
struct Increment {
    amount: i64,
    began: Instant,
    ended: Instant,
    outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The counter's value after the list.
    Sum(i64),
    Rejected,
    Unknown,
}

/// Clients on random nodes increment one register at once, and repeat a list whose outcome is unknown.
pub(super) async fn increment_concurrently(case: &mut Case<'_>) -> CaseResult {
    let mut history = Vec::new();
    for round in 0..ROUNDS {
        case.pause_until_fault(PAUSE).await;
        let clients = Vec::from_iter((0..CLIENTS).map(|client| {
            let nodes = [(); 2].map(|()| case.pick(&case.plan.nodes));
            (
                1 << (2 * (round * CLIENTS + client)),
                Duration::from_millis(case.rng.random_range(0..50)),
                nodes,
            )
        }));
        history.extend(
            join_all(clients.iter().map(|(amount, delay, nodes)| increment(case, *amount, *delay, nodes)))
                .await,
        );
    }
    let key = case.name.clone();
    let found =
        case.finally("final read", async |client| client.bucket("register").read(key.clone()).await).await?;
    let total =
        found.map_or(Some(0), |found| parse_integer(&found.value)).ok_or("the counter is no integer")?;
    check_history(&history, total)
}

async fn increment(case: &Case<'_>, amount: i64, delay: Duration, nodes: &[String; 2]) -> Increment {
    sleep(delay).await;
    let began = Instant::now();
    let mut outcome = Outcome::Rejected;
    let mut unknown_id = None;
    for node in nodes {
        let apply = async |client: Client| {
            let client = client.bucket("register");
            let operations =
                [TypedOp::Increment { field: None, by: amount }, TypedOp::Expire(Expiry::Never, Vec::new())];
            let list = client.apply_to_register(case.name.clone(), operations);
            unknown_id.into_iter().fold(list, |list, id| list.repeating(id)).await
        };
        match case.send_to(node, &format!("add {amount:#x}"), apply).await {
            Ok(applied) => {
                outcome = Outcome::Sum(applied.integer().unwrap_or(-1));
                break;
            }
            Err(RegisterError::Unknown { id, .. }) => (outcome, unknown_id) = (Outcome::Unknown, Some(id)),
            Err(RegisterError::NotApplied(_) | RegisterError::Mismatch { .. }) => {
                outcome = Outcome::Rejected;
                break;
            }
        }
    }
    Increment { amount, began, ended: Instant::now(), outcome }
}

/// Checks that `history` is linearizable, and ends with `total`.
fn check_history(history: &[Increment], total: i64) -> CaseResult {
    let possible: i64 = history.iter().filter(|it| it.outcome != Outcome::Rejected).map(|it| it.amount).sum();
    check(
        total & !possible == 0,
        &format!("the total {total:#x} has a list twice, or a list that was rejected"),
    )?;
    let sums = Vec::from_iter(
        history
            .iter()
            .filter_map(|it| if let Outcome::Sum(sum) = it.outcome { Some((it, sum)) } else { None }),
    );
    for &(list, sum) in &sums {
        check(
            sum & list.amount != 0 && sum & !total == 0,
            &format!("the result {sum:#x} lacks its own list, or was lost"),
        )?;
        let from_future = history.iter().any(|other| other.began > list.ended && sum & other.amount != 0);
        check(!from_future, &format!("the result {sum:#x} has a later list"))?;
        for &(other, other_sum) in sums.iter().filter(|(other, _)| other.amount != list.amount) {
            let precedes = |first: i64, second: i64, added: i64| first & !(second - added) == 0;
            let is_ordered = precedes(sum, other_sum, other.amount)
                || list.ended >= other.began && precedes(other_sum, sum, list.amount);
            check(is_ordered, &format!("the results {sum:#x} and {other_sum:#x} have no valid order"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Rejected, Sum, Unknown};
    use super::*;

    #[test]
    fn check_accepts_only_linearizable_histories() {
        let start = Instant::now();
        // The first two lists are concurrent, and the third one follows both.
        let is_accepted = |outcomes: [Outcome; 3], total| {
            let lists =
                [(1, 0), (4, 0), (16, 2)].into_iter().zip(outcomes).map(|((amount, second), outcome)| {
                    let began = start + Duration::from_secs(second);
                    Increment { amount, began, ended: began + Duration::from_secs(1), outcome }
                });
            check_history(&Vec::from_iter(lists), total).is_ok()
        };
        assert!(is_accepted([Sum(5), Sum(4), Sum(21)], 21));
        assert!(is_accepted([Unknown, Rejected, Sum(16)], 17));
        assert!(!is_accepted([Sum(1), Sum(4), Sum(21)], 21), "an increment is lost");
        assert!(!is_accepted([Sum(5), Sum(5), Sum(21)], 21), "each list precedes the other");
        assert!(!is_accepted([Unknown, Sum(4), Sum(20)], 22), "a list is applied twice");
        assert!(!is_accepted([Rejected, Sum(5), Sum(21)], 21), "a rejected list is applied");
        assert!(!is_accepted([Sum(17), Rejected, Sum(16)], 17), "the order contradicts real time");
    }
}
