//! `chinwag delete --prefix`: previews, confirms and deletes the keys that start with a prefix.

use std::pin::pin;

use bytes::Bytes;
use chinwag_client::{Client, PrefixDeletion, RequestError};
use futures_util::TryStreamExt as _;
use serde_json::json;

use super::list::key_line;
use crate::cli::confirmation::confirm;
use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output;
use crate::cli::output::progress::ProgressReporter;
use crate::cli::output::text::{counted, readable};
use crate::cli::request::{after_remedy, read_failed};

/// The number of keys that the preview names.
const EXAMPLES_MAX: usize = 5;

/// The deletion of a prefix, as the flags describe it.
#[derive(Debug)]
pub(super) struct PrefixDelete {
    pub(super) prefix: Bytes,
    pub(super) dry_run: bool,
    pub(super) yes: bool,
    pub(super) json: bool,
}

#[derive(Debug, thiserror::Error)]
enum PrefixDeleteError {
    #[error("the prefix is empty, and would select every key of the bucket")]
    EmptyPrefix,
    #[error("the deletion did not finish: {0}")]
    Interrupted(RequestError),
    #[error("the deletion has kept {} that another client changed meanwhile", counted(.0, "register"))]
    ChangedMeanwhile(u64),
}

impl Diagnostic for PrefixDeleteError {
    fn exit(&self) -> Exit {
        match self {
            Self::EmptyPrefix => Exit::Failed,
            Self::Interrupted(error) if error.nothing_changed() && !error.is_retryable() => Exit::Failed,
            Self::Interrupted(_) => Exit::Unknown,
            Self::ChangedMeanwhile(_) => Exit::Violation,
        }
    }

    fn hint(&self) -> Option<String> {
        let repeat = "repeat the command to delete the remaining keys";
        Some(match self {
            Self::EmptyPrefix => {
                "name a prefix. `chinwag bucket delete` deletes a whole bucket other than `default`"
                    .to_owned()
            }
            Self::Interrupted(error) => after_remedy(error, repeat),
            Self::ChangedMeanwhile(_) => repeat.to_owned(),
        })
    }
}

impl PrefixDelete {
    pub(super) async fn run(&self, client: &Client) -> Result<Exit, CliError> {
        if self.prefix.is_empty() {
            return Err(PrefixDeleteError::EmptyPrefix.into());
        }
        let count = self.preview(client).await?;
        if self.dry_run {
            return Ok(Exit::Success);
        }
        let mut result = PrefixDeletion::default();
        if count > 0 {
            if !self.yes {
                let prefix = readable(&self.prefix);
                confirm(&format!("Delete all keys with the prefix {prefix}, including any that were written since this listing?")).await?;
            }
            let progress = ProgressReporter::new(count);
            let show = |PrefixDeletion { deleted, .. }| {
                progress.show(deleted, &format!("deleted {deleted} of {count} keys"))
            };
            let deleted = client.delete_prefix(self.prefix.clone(), show).await;
            progress.clear();
            result = deleted.map_err(PrefixDeleteError::Interrupted)?;
        }
        let PrefixDeletion { deleted, changed_meanwhile, .. } = result;
        if self.json {
            output::print_json(&json!({ "deleted": deleted, "changed_meanwhile": changed_meanwhile }))?;
        } else {
            output::print(&format!("deleted {}\n", counted(deleted, "key")))?;
        }
        if changed_meanwhile > 0 {
            Err(PrefixDeleteError::ChangedMeanwhile(changed_meanwhile).into())
        } else {
            Ok(Exit::Success)
        }
    }

    /// Counts the keys, and prints all of them in a dry run, or else a few.
    async fn preview(&self, client: &Client) -> Result<u64, CliError> {
        let progress = (!self.dry_run).then(|| ProgressReporter::new(1));
        let (mut count, mut examples) = (0, Vec::new());
        let mut pages = pin!(client.list_all(self.prefix.clone()));
        while let Some(keys) = pages.try_next().await.map_err(read_failed)? {
            count += keys.len() as u64;
            if let Some(progress) = &progress {
                progress.show(0, &format!("found {count} keys so far"));
                examples.extend(
                    keys.iter()
                        .take(EXAMPLES_MAX - examples.len())
                        .map(|key| format!("\n  {}", readable(key))),
                );
            } else {
                output::print_chunk(&String::from_iter(keys.iter().map(|key| key_line(key, self.json))))?;
            }
        }
        progress.inspect(ProgressReporter::clear);
        let more = if !examples.is_empty() && count > examples.len() as u64 { "\n  ..." } else { "" };
        let prefix = readable(&self.prefix);
        output::print_stderr(&format!(
            "found {} with the prefix {prefix}{}{more}",
            counted(count, "key"),
            examples.concat()
        ));
        Ok(count)
    }
}
