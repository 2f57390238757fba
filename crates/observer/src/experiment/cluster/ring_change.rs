//! Requests the ring changes of a scenario, and checks the invariant `RemovalAccepted`.

use std::time::Duration;

use chinwag_client::admin::{ReplicationChange, RingChange};
use chinwag_client::{Client, ErrorCode, RequestError};
use chinwag_fuzz_net::RingAction;
use chinwag_node::buckets::DEFAULT;
use tokio::time::sleep;

/// The number of attempts for a rejected ring change, and the pause between them. Each attempt goes to the
/// next node.
const RING_CHANGE_RETRY: (usize, Duration) = (6, Duration::from_millis(500));

/// Requests `change` through `clients` in turn, beginning at the index `first`. Returns a description if the
/// cluster rejected a safe removal as a loss of data.
///
/// A removal is safe if `settled_state` returns the same state before and after the request, and if the node that is
/// asked reaches all other members. That node cannot tell a member that it does not reach from one that is lost.
pub(super) async fn request<S: PartialEq>(
    clients: &[Client],
    first: usize,
    change: &RingAction,
    settled_state: impl Fn() -> Option<S>,
) -> Option<String> {
    for client in clients.iter().cycle().skip(first).take(RING_CHANGE_RETRY.0) {
        let before = settled_state();
        let error = send(client, change).await.err()?;
        let is_safe =
            before.is_some() && before == settled_state() && !error.to_string().contains("not responding");
        if error.code() == ErrorCode::DataAtRisk && is_safe {
            return Some(format!("the removal of {} was rejected: {error}", change.remove.join(", ")));
        }
        tracing::debug!(%error, "the ring change failed");
        sleep(RING_CHANGE_RETRY.1).await;
    }
    None
}

async fn send(client: &Client, change: &RingAction) -> Result<(), RequestError> {
    let RingAction { add, mut join, leave, remove, n } = change.clone();
    join.extend(add);
    if let Some(n) = n {
        let join = std::mem::take(&mut join);
        let change = ReplicationChange {
            bucket: DEFAULT.to_owned(),
            n: n.get(),
            join,
            includes_others: true,
            dry_run: false,
        };
        client.admin().change_replication(change).await?;
    }
    let change = RingChange { join, leave, remove, ..RingChange::default() };
    if change != RingChange::default() {
        client.admin().change_ring(change).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chinwag_protocol::wire::{ErrorResponse, Request, RequestHandler, Response};
    use tokio::sync::oneshot;

    use super::*;

    #[derive(Debug)]
    struct RejectingNode(ErrorCode);

    impl RequestHandler for RejectingNode {
        fn handle_request(self: Arc<Self>, _: Request) -> oneshot::Receiver<Response> {
            let (sender, receiver) = oneshot::channel();
            sender.send(Response::Error(ErrorResponse::new(self.0, "the cause"))).unwrap();
            receiver
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_safe_removal_that_is_rejected_as_a_data_loss_is_reported() {
        let change = RingAction { remove: vec!["a".to_owned()], ..RingAction::default() };
        for (code, state, expected) in [
            (ErrorCode::DataAtRisk, Some(1), Some("the removal of a was rejected: the cause")),
            (ErrorCode::DataAtRisk, None, None),
            (ErrorCode::Invalid, Some(1), None),
        ] {
            let clients = [Client::in_process(Arc::new(RejectingNode(code)))];
            assert_eq!(request(&clients, 0, &change, || state).await.as_deref(), expected);
        }
    }
}
