//! Admission control: decides whether the node serves a request, or rejects it because it lacks time or memory.
//!
//! A request is rejected if it would wait for more than half of its timeout, so a short burst is served. Such a rejection
//! shows a standing backlog, which only adds latency. While rejections continue, the limit is therefore an eighth of the
//! timeout. The two states follow Nichols and Jacobson, "Controlling Queue Delay" (2012), which describes CoDel.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use chinwag_protocol::memory::{ClientIp, MemoryAccount, MemoryCharge, MemoryPool, WAIT_MAX};
use chinwag_protocol::stall::StallDetector;
use chinwag_protocol::wire::{ErrorResponse, Request};
use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::config::NodeLimits;
use crate::context::BACKLOG_MAX;
use crate::counters::Counter;
use crate::environment::SimulatedProcessor;
use crate::transport::endpoint::CLIENT_WINDOW_BYTES;

/// How long a backlog counts as standing after the last rejection.
const SHEDDING_INTERVAL: Duration = Duration::from_secs(1);
/// The number of copies of a value that exist in memory while its request is in flight.
const VALUE_COPIES: usize = 4;
/// The memory of a request in flight, apart from its values.
pub(crate) const REQUEST_OVERHEAD_BYTES: usize = 1 << 10;
/// A node accepts one QUIC connection of a client for this much of its memory limit.
const MEMORY_PER_CONNECTION: u64 = 64 << 10;

/// The limits that apply to the requests of all of a node's connections.
#[derive(Debug)]
pub(crate) struct AdmissionControl {
    pub(crate) memory: MemoryPool,
    /// Holds the large values that in-process clients read, until a gateway charges them to a connection.
    pub(crate) in_process_memory: MemoryAccount,
    /// The number of client requests that were rejected as `overloaded`.
    pub(crate) rejected: Counter,
    connections: Semaphore,
    /// Limits the streams that wait for memory, because QUIC buffers their further requests meanwhile.
    waiting_streams: Semaphore,
    stalls: Arc<StallDetector>,
    processor: Option<Arc<dyn SimulatedProcessor>>,
    /// The instant at which the backlog last caused a rejection.
    last_shed: Mutex<Option<Instant>>,
}

/// The place of a request in the node's backlog.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueuePosition {
    /// How long the request has waited in its stream.
    pub(crate) waited: Duration,
    /// The number of earlier requests of the same batch that will be served.
    pub(crate) ahead: usize,
    /// How long the request would wait for earlier reads of the disk.
    pub(crate) disk_backlog: Duration,
}

impl QueuePosition {
    pub(crate) const fn new(waited: Duration, ahead: usize) -> Self {
        Self { waited, ahead, disk_backlog: Duration::ZERO }
    }
}

impl AdmissionControl {
    pub(crate) fn new(
        limits: &NodeLimits,
        stalls: Arc<StallDetector>,
        processor: Option<Arc<dyn SimulatedProcessor>>,
    ) -> Self {
        let to_usize = |count| usize::try_from(count).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let capacity = to_usize(limits.memory_budget().requests);
        let memory = MemoryPool::new(capacity);
        Self {
            in_process_memory: memory.open_account("in-process", ClientIp(Ipv4Addr::LOCALHOST.into())),
            memory,
            rejected: Counter::default(),
            connections: Semaphore::new(to_usize(limits.memory / MEMORY_PER_CONNECTION)),
            waiting_streams: Semaphore::new(capacity / CLIENT_WINDOW_BYTES as usize),
            stalls,
            processor,
            last_shed: Mutex::default(),
        }
    }

    /// Counts a client's QUIC connection for as long as the permit exists.
    pub(crate) fn admit_connection(&self) -> Result<SemaphorePermit<'_>, ErrorResponse> {
        self.connections.try_acquire().map_err(|_exhausted| {
            ErrorResponse::unavailable("the node has too many client connections")
                .with_hint("share one client among the tasks of a process, or raise the node's --memory")
        })
    }

    /// Fails if a client's request would wait too long. Administrative requests have no timeout, and are always served.
    pub(crate) fn check_backlog(
        &self,
        timeout_ms: Option<u32>,
        position: QueuePosition,
    ) -> Result<(), ErrorResponse> {
        if timeout_ms.is_none() || self.admits(timeout_ms, position) {
            return Ok(());
        }
        let wait_ms = (position.waited + self.backlog(position)).as_millis();
        Err(self.reject(format!(
            "the coordinator has more requests than it can serve, and is {wait_ms} ms behind"
        )))
    }

    /// Returns true unless a request would wait too long. `timeout_ms` is `None` for a replica's read or write.
    pub(crate) fn admits(&self, timeout_ms: Option<u32>, position: QueuePosition) -> bool {
        let backlog = self.backlog(position);
        let wait = position.waited + backlog;
        let is_admitted = timeout_ms.map_or(wait <= BACKLOG_MAX, |timeout_ms| {
            let limit = Duration::from_millis(timeout_ms.into()) / 2;
            let fits = |divisor| wait <= limit / divisor && backlog <= BACKLOG_MAX / divisor;
            let is_shedding = || self.last_shed.lock().is_some_and(|at| at.elapsed() < SHEDDING_INTERVAL);
            fits(4) || fits(1) && !is_shedding()
        });
        if !is_admitted {
            *self.last_shed.lock() = Some(Instant::now());
        }
        is_admitted
    }

    /// Returns the time for which the node is busy with earlier work.
    fn backlog(&self, position: QueuePosition) -> Duration {
        let simulated = self.processor.as_ref().map(|processor| processor.backlog(to_u32(position.ahead)));
        self.stalls.standing_delay() + simulated.unwrap_or_default() + position.disk_backlog
    }

    /// Returns true in a simulation in which requests take processor time.
    pub(crate) fn has_simulated_service_time(&self) -> bool {
        self.processor.as_ref().is_some_and(|processor| !processor.backlog(1).is_zero())
    }

    /// In a simulation, queues this many admitted requests for the processor. The stream yields whenever one of them has
    /// been served. Without a simulated processor, the stream is empty.
    pub(crate) fn simulate_service(&self, requests: usize) -> impl Stream<Item = ()> + Unpin + use<> {
        let served = self
            .processor
            .as_ref()
            .map(|processor| FuturesOrdered::from_iter((0..requests).map(|_| processor.serve())));
        stream::iter(served).flatten()
    }

    /// Reserves the memory for a request whose request or response has `length` bytes. The caller's stream serves no other
    /// request meanwhile, for at most the time that `max_wait` returns.
    pub(crate) async fn reserve(
        &self,
        account: &MemoryAccount,
        length: usize,
        max_wait: impl FnOnce() -> Duration,
    ) -> Option<MemoryCharge> {
        let bytes = memory_for(length);
        if let Some(memory) = account.try_reserve(bytes) {
            return Some(memory);
        }
        let max_wait = Some(max_wait()).filter(|wait| !wait.is_zero())?;
        let _waiting = self.waiting_streams.try_acquire().ok()?;
        account.reserve(bytes, max_wait).await
    }

    /// Subtracts the time that a request has `waited` from its timeout. Fails if no time is left.
    pub(crate) fn deduct_wait(
        &self,
        timeout_ms: Option<&mut u32>,
        waited: Duration,
    ) -> Result<(), ErrorResponse> {
        if let (Some(timeout_ms), waited_ms @ 1..) = (timeout_ms, to_u32(waited.as_millis())) {
            *timeout_ms = timeout_ms.saturating_sub(waited_ms);
            if *timeout_ms == 0 {
                return Err(self.reject("the request's timeout expired before this node could serve it"));
            }
        }
        Ok(())
    }

    /// Counts a request for which there was no memory, and returns its error.
    pub(crate) fn reject_for_memory(&self) -> ErrorResponse {
        self.reject("this connection has reached its memory limit for requests and unread responses")
    }

    /// Returns the error for a request that the disk cannot serve in time. Only the request of a client is counted.
    pub(crate) fn reject_for_disk(&self, is_client_request: bool) -> ErrorResponse {
        self.rejected.add(is_client_request.into());
        ErrorResponse::overloaded("the node's disk is too slow for the reads that are waiting")
            .with_hint("retry after a short delay, or give the node more memory or a faster disk")
    }

    /// Counts a rejected request, and returns its error.
    pub(crate) fn reject(&self, reason: impl Into<String>) -> ErrorResponse {
        self.rejected.increment();
        ErrorResponse::overloaded(reason)
            .with_hint("retry after a short delay, or send fewer requests at a time")
    }
}

/// Returns the memory of a request in flight whose request or response has `length` bytes.
pub(crate) const fn memory_for(length: usize) -> usize {
    REQUEST_OVERHEAD_BYTES + VALUE_COPIES * length
}

/// Returns how much longer a request may wait for memory, so that a rejection arrives well before its deadline.
pub(crate) fn memory_wait(request: &mut Request, arrived_at: Instant) -> Duration {
    let limit = request.timeout_ms_mut().map_or(WAIT_MAX, |ms| Duration::from_millis((*ms).into()) / 2);
    limit.saturating_sub(arrived_at.elapsed())
}

fn to_u32(count: impl TryInto<u32>) -> u32 {
    count.try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;
    use tokio::time::advance;

    use super::*;

    fn admission() -> AdmissionControl {
        AdmissionControl::new(&NodeLimits::default(), Arc::new(StallDetector::new(|| Duration::ZERO)), None)
    }

    #[tokio::test(start_paused = true)]
    async fn limit_is_lower_while_a_backlog_stands() {
        let admission = admission();
        let admits = |ms| {
            admission.check_backlog(Some(1000), QueuePosition::new(Duration::from_millis(ms), 0)).is_ok()
        };
        assert_eq!([500, 501, 126, 125].map(admits), [true, false, false, true]);
        advance(SHEDDING_INTERVAL).await;
        assert!(admits(500));
        assert_eq!(admission.rejected.value(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn thread_that_stays_behind_sheds_load_but_a_single_pause_does_not() {
        let admission = admission();
        let stalls = admission.stalls.clone();
        tokio::spawn(async move { stalls.run(|| Duration::ZERO).await });
        yield_now().await;
        for (busy_ms, is_admitted) in [(900, true), (900, false), (250, true)] {
            advance(Duration::from_millis(busy_ms)).await;
            yield_now().await;
            assert_eq!(admission.check_backlog(Some(1000), QueuePosition::default()).is_ok(), is_admitted);
            assert!(admission.check_backlog(None, QueuePosition::default()).is_ok());
        }
    }

    #[test]
    fn connections_are_limited_by_the_memory() {
        let admission = admission();
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| admission.admit_connection().ok())).len(), 8192);
    }
}
