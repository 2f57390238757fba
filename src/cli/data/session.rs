//! `--session FILE`: a session that persists across commands.

use std::fs::{File, TryLockError};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use bytes::Bytes;
use chinwag_client::typed::TypedOp;
use chinwag_client::{
    Apply, Client, Context, Get, Guarantees, Put, RegisterChange, RequestError, Session, SessionTokenError,
    VersionedValue,
};
use chinwag_text::input;

use crate::cli::failure::{Diagnostic, Exit};
use crate::cli::output;

/// The flags that run a command in a session.
#[derive(Debug, clap::Args)]
pub(crate) struct SessionArgs {
    /// File that stores the session token, created if missing. Commands that share the file get session
    /// guarantees, whichever node they contact
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    session: Option<PathBuf>,

    /// Guarantees of a new session: causal, or any of read-your-writes, monotonic-reads, monotonic-writes and
    /// writes-follow-reads [default: causal]
    #[arg(long, value_name = "GUARANTEE,...", requires = "session", hide_short_help = true)]
    guarantee: Option<Guarantees>,
}

/// Sends requests within a session if there is one, and through the plain client otherwise.
#[derive(Debug)]
pub(crate) struct Requester {
    pub(crate) client: Client,
    pub(crate) session: Option<Session>,
}

/// The locked file of a session, if there is one. Commands that share the file run one at a time, so that
/// none overwrites the token that another has advanced.
#[derive(Debug)]
pub(crate) struct SessionFile(Option<(PathBuf, File)>);

/// The session file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionFileError {
    /// The file cannot be opened, locked or read. Nothing was sent.
    #[error("cannot open the session file {}: {}", .0.display(), .1)]
    Open(PathBuf, #[source] io::Error),
    /// The file does not contain a session token. Nothing was sent, and the file is unchanged.
    #[error("{} is not a session file: {}", .0.display(), .1)]
    InvalidToken(PathBuf, #[source] SessionTokenError),
    /// `--guarantee` differs from the guarantees of the stored session. Nothing was sent.
    #[error(
        "--guarantee does not match the session in {}, which was started with {}",
        .0.display(), .1
    )]
    GuaranteeMismatch(PathBuf, Guarantees),
    /// The request was executed, but the updated token could not be written.
    #[error("the request succeeded, but the session file {} cannot be updated: {}", .0.display(), .1)]
    Save(PathBuf, #[source] io::Error),
}

impl Diagnostic for SessionFileError {
    fn exit(&self) -> Exit {
        if let Self::Save(..) = self { Exit::Unknown } else { Exit::Failed }
    }

    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::InvalidToken(..) => "to start a session, pass a new file name to --session",
            Self::GuaranteeMismatch(..) => "omit --guarantee, or pass a new file name to --session",
            Self::Open(..) | Self::Save(..) => return None,
        };
        Some(hint.to_owned())
    }
}

impl SessionArgs {
    /// Locks the session file and resumes its session, or starts a new session if the file is new or empty.
    pub(crate) fn open(&self, client: Client) -> Result<(Requester, SessionFile), SessionFileError> {
        let Some(path) = &self.session else {
            return Ok((Requester { client, session: None }, SessionFile(None)));
        };
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)
            .and_then(|file| {
                if let Err(TryLockError::WouldBlock) = file.try_lock() {
                    output::print_stderr(&format!(
                        "waiting for another command that is using the session file {}",
                        path.display()
                    ));
                }
                file.lock()?;
                let text = input::CREDENTIAL.sized(&file, file.metadata()?.len())?.into_bytes()?;
                Ok((file, text))
            });
        let (file, text) = file.map_err(|error| SessionFileError::Open(path.clone(), error))?;
        let session = match String::from_utf8_lossy(&text).lines().next() {
            None => client.session(self.guarantee.unwrap_or(Guarantees::CAUSAL)),
            Some(token) => client
                .resume(token.parse().map_err(|error| SessionFileError::InvalidToken(path.clone(), error))?),
        };
        if self.guarantee.is_some_and(|guarantees| guarantees != session.guarantees()) {
            return Err(SessionFileError::GuaranteeMismatch(path.clone(), session.guarantees()));
        }
        Ok((Requester { client, session: Some(session) }, SessionFile(Some((path.clone(), file)))))
    }
}

impl SessionFile {
    /// Writes the session's current token. Overwrites before truncating, so that the file is never empty,
    /// which would mean a new session.
    pub(crate) fn save(self, requester: &Requester) -> Result<(), SessionFileError> {
        let Some(((path, mut file), session)) = self.0.zip(requester.session.as_ref()) else { return Ok(()) };
        let line = format!("{}\n", session.token());
        let mut write = || {
            file.rewind()?;
            file.write_all(line.as_bytes())?;
            file.set_len(line.len() as u64)?;
            file.sync_data()
        };
        write().map_err(|error| SessionFileError::Save(path, error))
    }
}

impl Requester {
    pub(crate) fn get(&mut self, key: Bytes) -> Get<'_> {
        match &mut self.session {
            Some(session) => session.get(key),
            None => self.client.get(key),
        }
    }

    pub(crate) async fn read(&mut self, key: Bytes) -> Result<Option<VersionedValue>, RequestError> {
        match &mut self.session {
            Some(session) => session.read(key).await,
            None => self.client.read(key).await,
        }
    }

    pub(crate) fn apply(&mut self, key: Bytes, operation: TypedOp) -> Apply<'_> {
        match &mut self.session {
            Some(session) => session.apply(key, [operation]),
            None => self.client.apply(key, [operation]),
        }
    }

    /// Builds a write of a register, or a delete if `value` is `None`.
    pub(crate) fn change_register(&mut self, key: Bytes, value: Option<Bytes>) -> RegisterChange<'_> {
        match (&mut self.session, value) {
            (Some(session), Some(value)) => session.write(key, value),
            (Some(session), None) => session.delete_register(key),
            (None, Some(value)) => self.client.write(key, value),
            (None, None) => self.client.delete_register(key),
        }
    }

    /// Builds a put, or a delete if `value` is `None`.
    pub(crate) fn put_or_delete(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        context: Option<Context>,
    ) -> Put<'_> {
        let put = match (&mut self.session, value) {
            (Some(session), Some(value)) => session.put(key, value),
            (Some(session), None) => session.delete(key, None),
            (None, Some(value)) => self.client.put(key, value),
            (None, None) => self.client.delete(key, None),
        };
        match context {
            Some(context) => put.context(context),
            None => put,
        }
    }
}
