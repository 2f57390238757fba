//! A session's read that the first answers could not serve. It waits for the other owners, then asks all anew and has them pull
//! what they lack, until its deadline or until it is sure that nobody has it. Only such reads have a task.

use std::time::Duration;

use chinwag_protocol::wire::{Refusal, RefusalCode};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::Requests;
use super::outcomes::Asker;
use super::pending::{Request, Work};

/// The most reads that wait at once; more are refused. They leave room for writes among the requests of a stream.
pub(super) const WAITING_MAX: usize = 256;
/// How long an attempt waits for owners that are silent; longer by half of what the read has waited so far.
const PATIENCE: Duration = Duration::from_millis(250);
/// The pause before the second attempt. It doubles up to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// After so many attempts, and as many again, all members are asked whether it is lost.
const ATTEMPTS_PER_INQUIRY: u32 = 6;

impl Requests {
    /// Ends an attempt in a while, unless one of the owners that have yet to answer can serve it.
    pub(super) fn wait_for_others(&self, id: u64, since: Instant) {
        let Some(this) = self.this.upgrade() else { return };
        self.ambient.tasks.spawn(async move {
            this.ambient.unless_stopped(sleep(PATIENCE + since.elapsed() / 2)).await;
            this.happened(|pending, around, steps| pending.end_attempt(id, around, steps));
        });
    }

    /// Takes up a read whose attempt was in vain.
    pub(super) fn try_later(&self, request: Request<Asker>) {
        let Some(this) = self.this.upgrade() else { return };
        self.ambient.tasks.spawn(async move {
            this.ambient.unless_stopped(this.pause_and_retry(request)).await;
        });
    }

    async fn pause_and_retry(&self, mut request: Request<Asker>) {
        let Request { place, view, deadline, work, .. } = &mut request;
        let Work::Get { client, held, session: Some(read), .. } = work else { return };
        let Some((_, missing)) = &read.waiting else { return };
        let (partition, silent) = (place.tree.partition, held.missed(view, place.tree));
        let pause = PAUSE_MAX.min(PAUSE_FIRST.saturating_mul(2u32.saturating_pow(read.attempts)));
        read.attempts += 1;
        read.seat = read.seat.take().or_else(|| self.seats.clone().try_acquire_owned().ok());
        if read.seat.is_none() || client.asker.as_ref().is_none_or(Asker::has_gone) {
            *deadline = Instant::now();
        }
        let may_be_lost = !read.is_local && silent.is_empty() && read.attempts % ATTEMPTS_PER_INQUIRY == 0;
        let lost = if may_be_lost {
            timeout_at(*deadline, self.tokens.lost(missing.clone())).await.ok().flatten()
        } else {
            None
        };
        let refusal = match lost {
            Some(lost) if read.accepts_loss => {
                timeout_at(*deadline, self.tokens.give_up_everywhere(&lost)).await.ok();
                read.given_up = self.tokens.given_up();
                return self.again(request);
            }
            Some(lost) => {
                let message = format!(
                    "the session may depend on {} of partition {partition}, which no member has any more",
                    lost.in_words()
                );
                Refusal::new(RefusalCode::DependencyLost, message)
            }
            None => {
                sleep_until((Instant::now() + pause).min(*deadline)).await;
                if Instant::now() < *deadline {
                    read.given_up = self.tokens.given_up();
                    return self.again(request);
                }
                let mut message =
                    format!("the session needs {} of partition {partition}", missing.in_words());
                for owner in view
                    .placement(place.tree)
                    .readers()
                    .iter()
                    .filter(|&&it| !read.is_local || it == self.cluster.me)
                {
                    let failed = held.failed.iter().find(|(member, _)| member == owner);
                    let otherwise =
                        if silent.contains(owner) { "it cannot be reached" } else { "it is behind" };
                    message +=
                        &format!("; {}: {}", view.name(*owner), failed.map_or(otherwise, |(_, why)| why));
                }
                Refusal::new(RefusalCode::DependencyNotMet, message)
            }
        };
        if let Some(asker) = client.asker.take() {
            asker.refused(&self.outcomes, refusal);
        }
    }
}
