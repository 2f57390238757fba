//! Several addresses, one connection: each is given a head start over the next, and the first that answers is taken. A member
//! that does not answer so costs a moment, not its timeout (RFC 8305, "Happy Eyeballs").

use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

/// What a member has before the next is tried as well. Long enough for a handshake across a continent, so that the first one
/// given is the one that is used where all are there.
const HEAD_START: Duration = Duration::from_millis(250);

/// Makes the attempts in order, each as soon as the one before has failed or used up its head start. Gives the first that
/// succeeds, with its place; the others are dropped.
///
/// # Errors
/// The failure of the last attempt in order, once all have failed. `None` if there was none.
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
            // The runtime ends.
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
