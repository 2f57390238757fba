//! The result of `AUTH`. The password is a token, and the user name selects the consistency level.
//!
//! Connection pools repeat only the parts of a URL when they reconnect, so a setting in a separate command would
//! be lost silently.

use std::net::IpAddr;

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::{Client, Consistency, ErrorCode, Guarantees, RequestError, SessionToken};
use chinwag_protocol::auth::{AccessLevel, AnnouncedChange, Announcement, Permission, Principal};
use chinwag_protocol::wire::KeysRequest;
use parking_lot::Mutex;

use super::databases::Database;
use super::error::{CommandError, CommandResult, ErrorPrefix};
use crate::shared::state::GatewayState;

/// The prefix that distinguishes a token from a placeholder.
const TOKEN_PREFIX: &str = "chinwag-token-";

pub(super) struct AuthArguments {
    pub(super) user: Bytes,
    pub(super) password: Bytes,
}

/// The settings in a user name such as `one+causal`.
#[derive(Debug, Default)]
struct UserOptions {
    consistency: Consistency,
    is_strict: bool,
    is_causal: bool,
    is_ordered: bool,
}

/// A client's identity and settings. The two clients check each request against the principal's permissions.
pub(super) struct Login {
    pub(super) principal: Principal,
    client: Client,
    register_client: Client,
    /// Whether requests must be sent one at a time.
    pub(super) is_ordered: bool,
    /// The connection's causal session, if it has one.
    pub(super) session: Option<Mutex<SessionToken>>,
}

impl Login {
    /// Returns the login of a new connection, or `None` if the gateway requires a token.
    pub(super) fn anonymous(gateway: &GatewayState, remote: IpAddr) -> Option<Self> {
        let principal = (!gateway.needs_token).then(|| gateway.anonymous(remote))?;
        Some(Self::with_options(gateway, principal, &UserOptions::default()))
    }

    pub(super) fn new(
        gateway: &GatewayState,
        remote: IpAddr,
        arguments: &AuthArguments,
    ) -> CommandResult<Self> {
        // The error does not quote the user name, which is the token if a URL lacks its colon.
        let options = UserOptions::parse(&arguments.user).ok_or_else(|| {
            CommandError::new(ErrorPrefix::WrongPass, "the user name is not a consistency level").with_hint(
                "use default, one, quorum or all, optionally followed by +strict, +causal or +ordered",
            )
        })?;
        let token = String::from_utf8_lossy(&arguments.password).trim().to_owned();
        // Some clients send a user name only with a password, so a port without tokens accepts a placeholder.
        if !gateway.needs_token && !token.starts_with(TOKEN_PREFIX) {
            return Ok(Self::with_options(gateway, gateway.anonymous(remote), &options));
        }
        let principal = gateway.authenticate(&token, remote).map_err(|error| match error.code() {
            ErrorCode::Unauthenticated => {
                CommandError::new(ErrorPrefix::WrongPass, &error).with_hint(error.hint().as_deref())
            }
            _ => error.into(),
        })?;
        Ok(Self::with_options(gateway, principal, &options))
    }

    fn with_options(gateway: &GatewayState, principal: Principal, options: &UserOptions) -> Self {
        let [client, register_client] =
            [&gateway.settings.client, &gateway.settings.register_client].map(|client| {
                client
                    .consistency(options.consistency)
                    .strict(options.is_strict)
                    .on_behalf_of(principal.clone())
            });
        let session = options.is_causal.then(|| client.session(Guarantees::CAUSAL).token().into());
        let is_ordered = options.is_ordered || options.is_causal;
        Self { principal, client, register_client, is_ordered, session }
    }

    /// Returns the base of the window for a command on many keys: `base`, or 0 if the writes must keep their order.
    pub(super) const fn window_base(&self, base: usize) -> usize {
        if self.is_ordered { 0 } else { base }
    }

    /// Continues the session of the connection's `previous` login. A client may renew its token at any time.
    pub(super) fn continuing(self, previous: Option<&Self>) -> Self {
        if let Some((session, earlier)) =
            self.session.as_ref().zip(previous.and_then(|it| it.session.as_ref()))
        {
            session.lock().clone_from(&earlier.lock());
        }
        self
    }

    pub(super) fn client(&self, kind: BucketKind) -> &Client {
        if kind == BucketKind::Register { &self.register_client } else { &self.client }
    }

    /// Checks in advance that the client may write the keys with `prefix`, so that a denied command changes no key.
    pub(super) fn require_write(&self, database: &Database, prefix: &[u8]) -> Result<(), RequestError> {
        let permission = Permission::Keys { level: AccessLevel::Write, bucket: &database.bucket, prefix };
        Ok(self.principal.require("put", permission)?)
    }

    /// Records in this process's audit log that the client is about to change all keys of `database`.
    pub(super) fn announce(&self, change: AnnouncedChange, database: &Database) -> Result<(), RequestError> {
        let announcement = Announcement { change, bucket: database.bucket.clone(), prefix: Bytes::new() };
        Ok(self.principal.authorize(&KeysRequest::Announce(announcement.into()).into())?)
    }
}

impl UserOptions {
    fn parse(user: &[u8]) -> Option<Self> {
        let mut options = Self::default();
        // Some URL parsers decode `+` as a space.
        for (index, part) in str::from_utf8(user).ok()?.split(['+', ' ']).enumerate() {
            match (index, part) {
                (0, "" | "default") => {}
                (0, level) => options.consistency = level.parse().ok()?,
                (_, "strict") => options.is_strict = true,
                (_, "causal") => options.is_causal = true,
                (_, "ordered") => options.is_ordered = true,
                _ => return None,
            }
        }
        Some(options)
    }
}
