//! Retries of a session's read whose dependencies the first responses did not satisfy. The read waits for the
//! remaining primaries, then is repeated with a request for on-demand repair. This continues until the
//! deadline, or until the dependencies are known to be lost. Only such reads need a task of their own.

use std::time::Duration;

use chinwag_protocol::wire::{ErrorCode, ErrorResponse};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Coordinator;
use super::outcomes::Responder;
use super::pending::{CoordinatedRequest, PendingGet, RequestKind};

/// The maximum number of waiting reads; further ones are rejected. The limit leaves some of a stream's
/// request permits for writes.
pub(super) const WAITING_MAX: usize = 256;
/// How long an attempt waits for primaries that have not responded. Half of the read's waiting time so far is
/// added.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause before the second attempt. It doubles up to `PAUSE_MAX`.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// After every so many attempts, all nodes are asked whether the dependencies are lost.
const ATTEMPTS_PER_LOSS_CHECK: u32 = 6;

impl Coordinator {
    /// Schedules the end of an attempt, in case none of the remaining primaries satisfies the read first.
    pub(super) fn wait_for_replicas(&self, id: u64, since: Instant) {
        let Some(this) = self.this.upgrade() else { return };
        self.context.tasks.spawn(async move {
            this.context.run_until_cancelled(sleep(ATTEMPT_TIMEOUT + since.elapsed() / 2)).await;
            this.handle_event(|pending, context, actions| pending.end_attempt(id, context, actions));
        });
    }

    /// Schedules a retry of a read whose attempt failed.
    pub(super) fn retry_later(&self, request: CoordinatedRequest<Responder>) {
        let Some(this) = self.this.upgrade() else { return };
        self.context.tasks.spawn(async move {
            this.context.run_until_cancelled(this.pause_and_retry(request)).await;
        });
    }

    async fn pause_and_retry(&self, mut request: CoordinatedRequest<Responder>) {
        let CoordinatedRequest { location, view, deadline, kind, .. } = &mut request;
        let RequestKind::Get(PendingGet { client, read_quorum, session: Some(read), .. }) = kind else {
            return;
        };
        let Some((_, missing)) = &read.waiting else { return };
        let partition = location.group.partition;
        let unresponsive = read_quorum.missed();
        let pause = PAUSE_MAX.min(PAUSE_FIRST.saturating_mul(2u32.saturating_pow(read.attempts)));
        read.attempts += 1;
        read.wait_permit =
            read.wait_permit.take().or_else(|| self.session_wait_permits.clone().try_acquire_owned().ok());
        if read.wait_permit.is_none() || client.responder.as_ref().is_none_or(Responder::is_disconnected) {
            *deadline = Instant::now();
        }
        let may_be_lost =
            !read.is_local && unresponsive.is_empty() && read.attempts % ATTEMPTS_PER_LOSS_CHECK == 0;
        let lost = if may_be_lost {
            timeout_at(*deadline, self.session_tokens.find_lost(missing.clone())).await.ok().flatten()
        } else {
            None
        };
        let error = match lost {
            Some(lost) if read.accepts_loss => {
                timeout_at(*deadline, self.session_tokens.abandon_everywhere(&lost)).await.ok();
                read.abandoned = self.session_tokens.abandoned();
                return self.restart(request);
            }
            Some(lost) => {
                let message = format!(
                    "the session may depend on {} of partition {partition}, which all replicas have lost",
                    lost.describe()
                );
                ErrorResponse::new(ErrorCode::DependencyLost, message)
            }
            None => {
                sleep_until((Instant::now() + pause).min(*deadline)).await;
                if Instant::now() < *deadline {
                    read.abandoned = self.session_tokens.abandoned();
                    return self.restart(request);
                }
                let mut message =
                    format!("the session needs {} of partition {partition}", missing.describe());
                for primary in read_quorum.primaries() {
                    let failed = read_quorum.failed.iter().find(|(node, _)| *node == primary);
                    let reason = match failed {
                        Some((_, error)) => &error.to_string(),
                        None if unresponsive.contains(&primary) => "node is unreachable",
                        None => "replica is not up to date",
                    };
                    message += &format!("; {}: {reason}", view.name(primary));
                }
                ErrorResponse::new(ErrorCode::DependencyNotMet, message)
            }
        };
        if let Some(responder) = client.responder.take() {
            responder.reject(&self.outcomes, error);
        }
    }
}
