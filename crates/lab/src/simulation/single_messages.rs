//! The commands that hold, drop or deliver one message.

use tokio::time::{Instant, sleep};

use super::{STEP_LIMIT, Simulation, TICK};
use crate::failure::{Failure, FailureCode};
use crate::language::command::{MessageAction, MessageSelector};
use crate::messages::{LabMessage, MessageState};
use crate::text::seconds;

impl Simulation {
    /// Applies `action` to the selected message, and describes what has happened to it.
    pub(super) async fn control_message(
        &mut self,
        selector: MessageSelector,
        action: MessageAction,
    ) -> Result<String, Failure> {
        let Some(message) = self.select_message(&selector, action) else {
            if action == MessageAction::Deliver || selector.position.is_some() {
                let failure = FailureCode::Invalid.because(format!("there is no pending {selector}"));
                return Err(failure.with_hint("`messages` shows which messages have not arrived"));
            }
            let text = describe_scheduled(&selector, action);
            self.traffic.lock().transit.schedule(selector, action);
            return Ok(text);
        };
        self.traffic.lock().apply(message.id, action);
        match action {
            MessageAction::Hold => Ok(format!("held: {}", message.summary())),
            MessageAction::Drop => Ok(format!("dropped: {}", message.summary())),
            MessageAction::Deliver => self.await_arrival(message).await,
        }
    }

    fn select_message(&self, selector: &MessageSelector, action: MessageAction) -> Option<LabMessage> {
        let traffic = self.traffic.lock();
        // A repeated `hold` selects a further message.
        let is_eligible = |message: &&LabMessage| {
            selector.position.is_some() || traffic.transit.action_on(message.id) != Some(action)
        };
        let mut matching =
            traffic.log.pending().filter(|message| selector.matches(message)).filter(is_eligible);
        matching.nth(selector.position.map_or(0, |position| position.get() - 1)).cloned()
    }

    async fn await_arrival(&mut self, mut message: LabMessage) -> Result<String, Failure> {
        let deadline = Instant::now() + STEP_LIMIT;
        while message.state != MessageState::Lost && Instant::now() < deadline {
            sleep(TICK).await;
            self.update_message_states();
            message = self.traffic.lock().log.get(message.id).cloned().unwrap_or(message);
            if let Some(arrived_ms) = message.arrived_ms {
                return Ok(format!("{}  {}", seconds(arrived_ms), message.summary()));
            }
        }
        let reason = format!("the message is {}: {}", message.state.name(), message.summary());
        Err(FailureCode::Incomplete.because(reason).with_hint("`status` lists the faults"))
    }
}

/// Describes an action that waits for its message.
pub(super) fn describe_scheduled(selector: &MessageSelector, action: MessageAction) -> String {
    format!("the next {selector} will be {}", if action == MessageAction::Drop { "dropped" } else { "held" })
}
