//! The versions of saved experiment files. A file that a person writes needs no version.

use toml::Spanned;
use toml::de::DeValue;

use super::document::Document;
use super::error::{SpecError, SpecProblem};

/// The version of the files that [`ExperimentSpec::to_toml`](super::ExperimentSpec::to_toml) writes.
pub(super) const FORMAT_VERSION: u32 = 2;
pub(super) const VERSION_KEY: &str = "format_version";

/// Removes the version from `document`, and converts the values of an earlier version. Returns true for version 1, whose files also
/// list settings without an effect.
pub(super) fn upgrade(document: &mut Document<'_>) -> Result<bool, SpecError> {
    const HINTED_HANDOFF: &str = "replication.hinted_handoff";
    // Releases up to 0.5 stated no version. Unlike a person, they wrote every setting.
    let is_saved = ["name", "duration", "links.corrupt", "workload.ramp", "workload.trace_speed"]
        .iter()
        .all(|path| document.is_set(path));
    let version: Option<u32> = document.get_or_default(VERSION_KEY)?;
    if let Some(later) = version.filter(|&version| version > FORMAT_VERSION) {
        return Err(document.error(VERSION_KEY, SpecProblem::LaterFormat(later)));
    }
    document.take(VERSION_KEY);
    let is_version_1 = version.is_none() && is_saved;
    if is_version_1
        && let Some(value) = document.get(HINTED_HANDOFF)
        && let DeValue::Boolean(is_on) = *value.get_ref()
    {
        let switch = DeValue::String(if is_on { "on" } else { "off" }.into());
        document.set(HINTED_HANDOFF, Spanned::new(value.span(), switch))?;
    }
    Ok(is_version_1)
}
