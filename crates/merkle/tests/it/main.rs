//! Integration tests: exchanges between pairs of replicas, including adversarial keys and invalid messages.

mod clients;
mod exchange;
mod messages;
mod pair;
mod replica;
