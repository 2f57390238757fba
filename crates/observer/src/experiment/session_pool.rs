//! The sessions of an open loop. A session is sequential, so a client whose sessions are all busy opens another
//! one, as a connection pool does. The new session uses the client's nodes, but has its own number in the
//! history, its own contexts and its own session token.

use std::collections::BTreeMap;

use super::session::ClientSession;

/// The number of concurrent sessions that preload the records. Their numbers follow those of the clients.
pub(super) const LOADERS: u32 = 16;

/// The sessions of all clients. A session's number modulo the number of clients is the number of its client.
#[derive(Debug)]
pub(super) struct SessionPool {
    clients: Vec<PooledClient>,
    client_count: u32,
    /// The number of sessions that may still be opened, apart from each client's first.
    spare: usize,
}

#[derive(Debug)]
struct PooledClient {
    /// An unused session, from which the client's sessions are forked.
    template: ClientSession,
    opened: u32,
    idle: BTreeMap<u32, Box<ClientSession>>,
}

/// A session that is in use.
#[derive(Debug)]
pub(super) struct PooledSession {
    /// The session's number in the history.
    pub(super) number: u32,
    pub(super) session: Box<ClientSession>,
}

impl SessionPool {
    /// Creates a pool from an unused session of each client. The clients together may open `spare` further ones.
    pub(super) fn new(templates: impl Iterator<Item = ClientSession>, spare: usize) -> Self {
        let clients: Vec<_> =
            templates.map(|template| PooledClient { template, opened: 0, idle: BTreeMap::new() }).collect();
        let client_count = u32::try_from(clients.len()).expect("a workload counts its clients in 32 bits");
        Self { clients, client_count, spare }
    }

    /// Takes the client's oldest idle session, or opens a new one. Returns `None` if the pool is at its limit.
    pub(super) fn take(&mut self, client: u32) -> Option<PooledSession> {
        let PooledClient { template, opened, idle } = &mut self.clients[client as usize];
        if let Some((number, session)) = idle.pop_first() {
            return Some(PooledSession { number, session });
        }
        let mut number = client;
        if *opened > 0 {
            number = (LOADERS + *opened).checked_mul(self.client_count)?.checked_add(client)?;
            self.spare = self.spare.checked_sub(1)?;
        }
        *opened += 1;
        Some(PooledSession { number, session: Box::new(template.fork()) })
    }

    /// Makes a session available to its client again.
    pub(super) fn release(&mut self, PooledSession { number, session }: PooledSession) {
        self.clients[(number % self.client_count) as usize].idle.insert(number, session);
    }
}
