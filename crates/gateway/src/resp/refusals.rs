//! Tells the operator about refused commands, through the log, a metric and the cluster's status. The reply alone
//! is not enough, because some libraries hide it and continue with wrong results.

use std::collections::BTreeMap;
use std::time::Duration;

use chinwag_client::Client;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::reply::Reply;
use crate::shared::metrics::GatewayMetrics;

/// The minimum interval between two warnings about one command.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between two reports to the cluster.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Refusals {
    commands: Mutex<BTreeMap<&'static str, RefusedCommand>>,
    has_unreported: Notify,
}

#[derive(Debug)]
struct RefusedCommand {
    unreported: u64,
    next_warning_at: Instant,
}

impl Refusals {
    /// Records the refusals in the reply to `command`. Only a transaction's reply can have several.
    pub(super) fn record(&self, metrics: &GatewayMetrics, command: &'static str, reply: &Reply) {
        match reply {
            Reply::Array(replies) | Reply::Sequence(replies) if command == "exec" => {
                replies.iter().for_each(|reply| self.record(metrics, command, reply));
            }
            Reply::Error(error) if error.is_refusal() => {
                metrics.resp_refused.increment(command);
                let now = Instant::now();
                let mut commands = self.commands.lock();
                let refused =
                    commands.entry(command).or_insert(RefusedCommand { unreported: 0, next_warning_at: now });
                refused.unreported += 1;
                if refused.next_warning_at <= now {
                    refused.next_warning_at = now + LOG_INTERVAL;
                    tracing::warn!(
                        command,
                        %error,
                        "refused a Redis command; the client's library may hide this error and continue with \
                         wrong results"
                    );
                }
                self.has_unreported.notify_one();
            }
            _ => {}
        }
    }

    /// Sends the numbers of new refusals to a node. Never returns.
    pub(super) async fn report(&self, client: &Client) {
        loop {
            self.has_unreported.notified().await;
            let counts = Vec::from_iter(self.commands.lock().iter().map(|(&name, it)| (name, it.unreported)));
            let report =
                counts.iter().filter(|(_, count)| *count > 0).map(|&(name, count)| (name.to_owned(), count));
            match client.admin().report_refusals(report.collect()).await {
                Err(error) if error.nothing_changed() => self.has_unreported.notify_one(),
                // A report that may have arrived is not repeated, so that no refusal is counted twice.
                Ok(()) | Err(_) => {
                    let mut commands = self.commands.lock();
                    for (name, count) in counts {
                        commands.entry(name).and_modify(|refused| refused.unreported -= count);
                    }
                }
            }
            sleep(REPORT_INTERVAL).await;
        }
    }
}
