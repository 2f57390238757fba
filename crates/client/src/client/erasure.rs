//! Erases deleted, replaced and expired values from the files of all members.

use std::fmt;

use chinwag_protocol::erasure::{ErasureRequest, ErasureResponse, ErasureStart, ErasureStep};
use chinwag_protocol::wire::{ErrorResponse, KeysRequest, Response};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::failover::repeat_while_transient;
use super::{AdminClient, RequestError, unexpected_response};

/// The progress of an [erasure](AdminClient::erase).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasureProgress {
    /// The current step.
    pub step: ErasureStep,
    /// The share of that step that the slowest member has finished, from 0 to 100.
    pub percent: u32,
}

/// The reason why an [erasure](AdminClient::erase) has not succeeded. Any member may still hold values, and no data was lost.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErasureError {
    /// The erasure has not begun.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Some members have not finished a step.
    #[error("the erasure stopped while {step}{}", String::from_iter(failures.iter().map(|failure| format!("\n  {failure}"))))]
    Members {
        /// The step.
        step: ErasureStep,
        /// The members that have not finished the step.
        failures: Vec<MemberFailure>,
    },
}

/// A member that has not finished a step of an erasure.
#[derive(Debug)]
#[non_exhaustive]
pub struct MemberFailure {
    /// The member's name.
    pub member: String,
    /// The error of the last request for that member.
    pub error: RequestError,
}

impl fmt::Display for MemberFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.member, self.error.message())
    }
}

impl AdminClient<'_> {
    /// Erases old values from the disks. After a success, no file of a member holds a value that had expired, or whose delete or
    /// replacement was acknowledged, before this call. Returns the names of the members.
    ///
    /// The members do the work in the background, while they serve requests. Each member reads all its files, so the call has no
    /// timeout. `on_progress` is called after each response.
    ///
    /// # Errors
    /// [`ErasureError::Request`] if the erasure cannot begin. [`ErasureError::Members`] if a member is unreachable, restarts
    /// or lacks disk space, or if the cluster's configuration changes. The call is safe to repeat.
    ///
    /// # Examples
    /// ```no_run
    /// # async fn example(client: chinwag_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.delete_prefix("user:42/", |_progress| ()).await?;
    /// client.admin().erase(|progress| eprintln!("{}: {}%", progress.step, progress.percent)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn erase(self, on_progress: impl FnMut(ErasureProgress)) -> Result<Vec<String>, ErasureError> {
        let begin = || self.client.send(KeysRequest::BeginErasure, self.client.timeout);
        let start = match repeat_while_transient(self.client.timeout, begin).await? {
            Response::ErasureBegun(start) => start,
            other => return Err(unexpected_response(other).into()),
        };
        let on_progress = Mutex::new(on_progress);
        let mut boot_ids = vec![None; start.members.len()];
        for step in ErasureStep::ALL {
            let percents = Mutex::new(vec![0; start.members.len()]);
            let report = |index: usize, percent| {
                let percents = &mut *percents.lock();
                percents[index] = percent;
                on_progress.lock()(ErasureProgress {
                    step,
                    percent: percents.iter().copied().fold(100, u32::min),
                });
            };
            let steps =
                start.members.iter().zip(&mut boot_ids).enumerate().map(|(index, (member, boot_id))| {
                    self.take_step(&start, step, member, boot_id, move |percent| report(index, percent))
                });
            let failures = Vec::from_iter(join_all(steps).await.into_iter().filter_map(Result::err));
            if !failures.is_empty() {
                return Err(ErasureError::Members { step, failures });
            }
        }
        Ok(start.members)
    }

    /// Takes all parts of `step` on one member. `boot_id` identifies the process that has taken the earlier steps.
    async fn take_step(
        self,
        start: &ErasureStart,
        step: ErasureStep,
        member: &str,
        boot_id: &mut Option<u64>,
        on_progress: impl Fn(u32),
    ) -> Result<(), MemberFailure> {
        let failure = |error| MemberFailure { member: member.to_owned(), error };
        let mut next = Some(0);
        while let Some(part) = next {
            let request = ErasureRequest {
                member: member.to_owned(),
                started_at_ms: start.time_ms,
                epoch: start.epoch,
                step,
                part,
            };
            let response = self.send_erasure_request(&request).await.map_err(failure)?;
            if *boot_id.get_or_insert(response.boot_id) != response.boot_id {
                return Err(failure(
                    ErrorResponse::unavailable("the node has restarted since the erasure began").into(),
                ));
            }
            on_progress(response.percent);
            next = response.next;
        }
        Ok(())
    }

    async fn send_erasure_request(self, request: &ErasureRequest) -> Result<ErasureResponse, RequestError> {
        let send = || self.client.send(KeysRequest::Erase(request.clone().into()), self.client.timeout);
        match repeat_while_transient(self.client.timeout, send).await? {
            Response::Erased(response) => Ok(response),
            other => Err(unexpected_response(other)),
        }
    }
}
