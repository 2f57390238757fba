//! Staggered connection attempts (RFC 8305, "Happy Eyeballs"). Each address gets a head start over the next,
//! and the first to succeed is used. An unresponsive node therefore costs a short delay instead of a full
//! timeout.

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

/// The delay before the next address is tried in parallel. It is long enough for a handshake across a
/// continent, so the first address is used when all nodes are up.
const HEAD_START: Duration = Duration::from_millis(250);

/// Starts the attempts in order, each as soon as the previous one has failed or used up its head start.
/// Returns the index and result of the first to succeed, and cancels the others.
///
/// # Errors
/// If all attempts fail, returns the error of the last one in order. Returns `None` if there were no
/// attempts.
pub(crate) async fn first_success<T, E, A>(
    attempts: impl IntoIterator<Item = A>,
) -> Result<(usize, T), Option<E>>
where
    A: Future<Output = Result<T, E>> + Send + 'static,
    T: Send + 'static,
    E: Send + 'static,
{
    let mut waiting = attempts.into_iter().enumerate().peekable();
    let mut running = JoinSet::new();
    let mut failed: Option<(usize, E)> = None;
    loop {
        if let Some((index, attempt)) = waiting.next() {
            running.spawn(async move { (index, attempt.await) });
        }
        let finished = if waiting.peek().is_some() {
            let Ok(finished) = timeout(HEAD_START, running.join_next()).await else { continue };
            finished
        } else {
            running.join_next().await
        };
        match finished {
            Some(Ok((index, Ok(success)))) => return Ok((index, success)),
            Some(Ok((index, Err(error)))) => {
                if failed.as_ref().is_none_or(|(last, _)| index > *last) {
                    failed = Some((index, error));
                }
            }
            // The runtime is shutting down.
            Some(Err(_cancelled)) => {}
            None => return Err(failed.map(|(_, error)| error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::{Instant, sleep};

    use super::*;

    type Attempt = std::pin::Pin<Box<dyn Future<Output = Result<&'static str, &'static str>> + Send>>;

    fn unresponsive() -> Attempt {
        Box::pin(pending())
    }

    fn after(delay: Duration, result: Result<&'static str, &'static str>) -> Attempt {
        Box::pin(async move {
            sleep(delay).await;
            result
        })
    }

    #[tokio::test(start_paused = true)]
    async fn each_unresponsive_node_costs_one_head_start() {
        let started_at = Instant::now();
        let found = first_success([unresponsive(), unresponsive(), Box::pin(ready(Ok("c")))]).await;
        assert_eq!((found, started_at.elapsed()), (Ok((2, "c")), HEAD_START * 2));
    }

    #[tokio::test(start_paused = true)]
    async fn first_address_wins_if_it_responds_within_its_head_start() {
        let near = after(HEAD_START / 2, Ok("a"));
        let nearer = after(Duration::ZERO, Ok("b"));
        assert_eq!(first_success([near, nearer]).await, Ok((0, "a")), "nobody else is asked");
        let late = after(HEAD_START * 2, Ok("a"));
        assert_eq!(first_success([late, unresponsive()]).await, Ok((0, "a")), "a late answer is one");
    }

    #[tokio::test(start_paused = true)]
    async fn failure_starts_next_attempt_immediately() {
        let started_at = Instant::now();
        let found =
            first_success([after(Duration::ZERO, Err("refused")), after(Duration::ZERO, Ok("b"))]).await;
        assert_eq!(found, Ok((1, "b")));
        assert!(started_at.elapsed() < HEAD_START);
    }

    #[tokio::test(start_paused = true)]
    async fn error_of_last_address_is_returned_if_all_fail() {
        let slow = after(HEAD_START * 4, Err("no answer"));
        assert_eq!(first_success([slow, after(Duration::ZERO, Err("refused"))]).await, Err(Some("refused")));
        assert_eq!(first_success(Vec::<Attempt>::new()).await, Err(None));
    }
}
