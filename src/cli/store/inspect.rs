//! `chinwag store check`, `stats` and `dump`: read-only inspection of a stopped node's data directory.

use std::fs::Permissions;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use chinwag_node::NodeMetadata;
use chinwag_node::storage::{
    ColumnFamily, Content, DiskEngine, EngineOpenError, InspectedRecord, Inspection, KeyState, ReadError,
    StoreKey, inspect,
};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Map, Value as Json, json};
use tokio::time::Instant;

use crate::cli::failure::{CliError, Diagnostic, Exit};
use crate::cli::output::stored_key::{StoredKeyDocument, VersionDocument};
use crate::cli::output::table::{Align, fields, table};
use crate::cli::output::text::counted;
use crate::cli::output::{self, StdoutError, text};

/// The progress bar appears once a scan has taken this long.
const BAR_AFTER: Duration = Duration::from_secs(2);
/// The progress bar is updated once per this many records.
const BAR_STEP: u64 = 1024;

/// The data directory could not be inspected. It was not changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreCommandError {
    /// The store cannot be opened, for example because the node is running or the directory has no store.
    #[error(transparent)]
    Open(#[from] EngineOpenError),
    /// Reading from the disk failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// No temporary directory is available for the files that opening the store writes.
    #[error("cannot use the temporary directory: {0}")]
    Scratch(#[source] io::Error),
}

impl Diagnostic for StoreCommandError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Open(EngineOpenError::InUse { .. }) => {
                Some("stop the node first, or read a running node with `chinwag cluster dump`".to_owned())
            }
            Self::Open(EngineOpenError::Corrupt { .. }) => Some(START_EMPTY_HINT.to_owned()),
            Self::Scratch(_) => Some("set TMPDIR to a writable directory".to_owned()),
            Self::Open(error) => error.hint(),
            Self::Read(_) => None,
        }
    }
}

/// A stopped node's store, opened through a temporary copy.
struct OfflineStore {
    // Field order matters: the engine must close before its temporary directory is removed.
    engine: DiskEngine,
    _scratch: tempfile::TempDir,
}

impl OfflineStore {
    fn open(data: &Path) -> Result<Self, StoreCommandError> {
        // The copy has the node's metadata, and the values of any salvaged SSTable.
        let scratch = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir();
        let scratch = scratch.map_err(StoreCommandError::Scratch)?;
        Ok(Self { engine: DiskEngine::open_stopped(data, scratch.path())?, _scratch: scratch })
    }

    fn scan(&self) -> Result<(Inspection, NodeMetadata), StoreCommandError> {
        self.visit(|_| ())
    }

    /// Scans all records and calls `visit` for each. Shows a progress bar if the scan takes long.
    fn visit(
        &self,
        mut visit: impl FnMut(&InspectedRecord<'_>),
    ) -> Result<(Inspection, NodeMetadata), StoreCommandError> {
        let bar = ScanProgress::new(self.engine.approximate_len().unwrap_or_default() as u64);
        let mut seen = 0;
        let inspection = inspect(&self.engine, |item| {
            visit(&item);
            seen += 1;
            bar.set_position(seen);
        })?;
        bar.finish();
        let metadata = NodeMetadata::read(&inspection.metadata);
        Ok((inspection, metadata))
    }
}

/// A progress bar for a scan of records. It stays hidden for the first `BAR_AFTER`.
struct ScanProgress(ProgressBar, Instant);

impl ScanProgress {
    fn new(total: u64) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {human_pos} of about {human_len} records  {eta}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        Self(ProgressBar::hidden().with_style(style), Instant::now()).sized(total)
    }

    fn sized(self, total: u64) -> Self {
        self.0.set_length(total);
        self
    }

    fn finish(&self) {
        self.0.finish_and_clear();
    }

    fn set_position(&self, records: u64) {
        if !records.is_multiple_of(BAR_STEP) || self.1.elapsed() < BAR_AFTER {
            return;
        }
        if self.0.is_hidden() {
            self.0.set_draw_target(indicatif::ProgressDrawTarget::stderr());
        }
        self.0.set_position(records);
    }
}

pub(super) fn check(data: &Path, as_json: bool) -> Result<Exit, CliError> {
    let (inspection, _) = OfflineStore::open(data)?.scan()?;
    if as_json {
        output::print_json(&faults_json(&inspection))?;
    } else {
        output::print(&render_faults(&inspection))?;
    }
    if inspection.fault_count == 0 {
        return Ok(Exit::Success);
    }
    output::print_stderr(&format!("hint: {}", fault_hint(&inspection)));
    Ok(Exit::Violation)
}

fn record_count(inspection: &Inspection) -> u64 {
    inspection.families.iter().map(|size| size.records).sum()
}

fn render_faults(inspection: &Inspection) -> String {
    let mut out = String::new();
    for fault in &inspection.faults {
        let location = fault.location.as_ref().map(|location| format!(" at {location}")).unwrap_or_default();
        out.push_str(&format!(
            "{}: {}{location}\n",
            fault.family.map_or("files", ColumnFamily::name),
            fault.reason
        ));
    }
    let more = inspection.fault_count.saturating_sub(inspection.faults.len() as u64);
    if more > 0 {
        out.push_str(&format!("and {more} more\n"));
    }
    let faults = counted(inspection.fault_count, "fault");
    out.push_str(&format!("{} records checked, {faults}\n", record_count(inspection)));
    out
}

fn faults_json(inspection: &Inspection) -> Json {
    let fault = |fault: &chinwag_node::storage::InspectionFault| json!({ "table": fault.family.map_or("files", ColumnFamily::name), "location": fault.location, "reason": fault.reason });
    json!({
        "records": record_count(inspection),
        "fault_count": inspection.fault_count,
        "faults": inspection.faults.iter().map(fault).collect::<Vec<_>>(),
    })
}

/// The remedy for a data directory that cannot be opened.
pub(crate) const START_EMPTY_HINT: &str = "move the data directory to a safe place, and start the node with an empty one; the node then copies \
     its keys from the other replicas, if there are any";

/// Returns the operator's remedy for the faults that were found.
fn fault_hint(inspection: &Inspection) -> &'static str {
    if inspection.identity.is_none() {
        START_EMPTY_HINT
    } else {
        "start the node, which skips corrupt records and copies them from the other replicas. If the \
         disk is failing, replace it and start the node with an empty data directory"
    }
}

pub(super) fn stats(data: &Path, as_json: bool) -> Result<Exit, CliError> {
    let (inspection, metadata) = OfflineStore::open(data)?.scan()?;
    if as_json {
        output::print_json(&stats_json(&inspection, &metadata))?;
    } else {
        output::print(&render_stats(&inspection, &metadata))?;
    }
    Ok(Exit::Success)
}

fn render_stats(inspection: &Inspection, metadata: &NodeMetadata) -> String {
    let unknown = || "unknown".to_owned();
    let mut out = fields(&[
        (
            "directory id",
            inspection.identity.map_or_else(unknown, |(directory, _)| format!("{directory:016x}")),
        ),
        ("generation", inspection.identity.map_or_else(unknown, |(_, generation)| generation.to_string())),
        ("partitions", inspection.partitions.map_or_else(unknown, |it| it.to_string())),
        ("replica clocks", inspection.clocks.len().to_string()),
        ("tombstones", inspection.tombstones.to_string()),
        ("faults", inspection.fault_count.to_string()),
    ]);
    out.push('\n');
    let row = |family: ColumnFamily| {
        let size = inspection.size(family);
        vec![family.name().to_owned(), size.records.to_string(), size.bytes.to_string()]
    };
    let headings = [("column family", Align::Left), ("records", Align::Right), ("bytes", Align::Right)];
    out.push_str(&table(&headings, &ColumnFamily::ALL.map(row)));
    if !inspection.siblings.is_empty() {
        out.push('\n');
        let row = |(siblings, keys): (&usize, &u64)| vec![siblings.to_string(), keys.to_string()];
        let rows: Vec<_> = inspection.siblings.iter().map(row).collect();
        out.push_str(&table(&[("siblings", Align::Right), ("keys", Align::Right)], &rows));
    }
    if !inspection.hints.is_empty() {
        out.push('\n');
        let headings = [
            ("hints for", Align::Left),
            ("keys", Align::Right),
            ("bytes", Align::Right),
            ("oldest", Align::Right),
        ];
        let row = |backlog: &chinwag_node::storage::HintBacklog| {
            vec![
                hint_target_name(backlog.target, metadata),
                backlog.hints.to_string(),
                backlog.bytes.to_string(),
                format_age(backlog.oldest_ms),
            ]
        };
        out.push_str(&table(&headings, &inspection.hints.iter().map(row).collect::<Vec<_>>()));
    }
    out
}

fn hint_target_name(target: u64, metadata: &NodeMetadata) -> String {
    metadata.names.get(&target).cloned().unwrap_or_else(|| format!("{target:016x}"))
}

/// Formats the time elapsed since a wall-clock time, given in milliseconds since the Unix epoch.
fn format_age(time_ms: u64) -> String {
    humantime::format_duration(Duration::from_secs(age_seconds(time_ms))).to_string()
}

fn age_seconds(time_ms: u64) -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::from_millis(time_ms)).as_secs()
}

fn stats_json(inspection: &Inspection, metadata: &NodeMetadata) -> Json {
    let size = |family: ColumnFamily| {
        let size = inspection.size(family);
        (family.name().to_owned(), json!({ "records": size.records, "bytes": size.bytes }))
    };
    let hints = |backlog: &chinwag_node::storage::HintBacklog| {
        json!({
            "target": hint_target_name(backlog.target, metadata), "keys": backlog.hints, "bytes": backlog.bytes,
            "oldest_seconds": age_seconds(backlog.oldest_ms),
        })
    };
    let siblings = inspection.siblings.iter().map(|(siblings, keys)| (siblings.to_string(), json!(keys)));
    json!({
        "directory": inspection.identity.map(|(directory, _)| format!("{directory:016x}")),
        "generation": inspection.identity.map(|(_, generation)| generation),
        "partitions": inspection.partitions,
        "clocks": inspection.clocks.len(),
        "tombstones": inspection.tombstones,
        "fault_count": inspection.fault_count,
        "tables": ColumnFamily::ALL.map(size).into_iter().collect::<Map<_, _>>(),
        "siblings": siblings.collect::<Map<_, _>>(),
        "hints": inspection.hints.iter().map(hints).collect::<Vec<_>>(),
    })
}

pub(super) fn dump(data: &Path) -> Result<Exit, CliError> {
    let store = OfflineStore::open(data)?;
    // The metadata determines how keys are displayed, so read it in a first pass.
    let (inspection, metadata) = store.scan()?;
    let mut out = BufWriter::new(io::stdout().lock());
    let mut written = Ok(());
    store.visit(|item| {
        let document = match item {
            InspectedRecord::State { group: tree, key, state } => {
                key_document(&metadata, key, state, tree.map(|group| group.partition), None)
            }
            InspectedRecord::Hint { target: it, key, state } => {
                key_document(&metadata, key, state, None, Some(hint_target_name(*it, &metadata)))
            }
            InspectedRecord::Other => return,
        };
        if written.is_ok() {
            written = out.write_all(output::json_line(&document).as_bytes());
        }
    })?;
    written.and_then(|()| out.flush()).map_err(StdoutError)?;
    if inspection.fault_count == 0 {
        return Ok(Exit::Success);
    }
    output::print_stderr(
        "warning: corrupt records were skipped\nhint: run `chinwag store check` for details",
    );
    Ok(Exit::Violation)
}

fn key_document(
    metadata: &NodeMetadata,
    key: &StoreKey,
    state: &KeyState,
    partition: Option<u16>,
    hint_for: Option<String>,
) -> StoredKeyDocument {
    let version = |sibling: &chinwag_node::storage::StoredSibling| {
        let dot = text::dot((sibling.dot.actor.0, sibling.dot.seq));
        match sibling.content.clone() {
            Content::Value(value) => VersionDocument::Value { dot, value: value.into() },
            Content::Typed(element) => VersionDocument::Typed { dot, element: element.to_string() },
            Content::Tombstone => VersionDocument::Tombstone { dot, deleted: true },
            Content::Expired { expires_at_ms } => {
                VersionDocument::Expired { dot, expired: true, expires_at_ms }
            }
            Content::Expiring { value, expires_at_ms } => {
                VersionDocument::Expiring { dot, value: value.into(), expires_at_ms }
            }
        }
    };
    StoredKeyDocument {
        bucket: metadata.buckets.get(&key.bucket).cloned().unwrap_or_else(|| format!("{:08x}", key.bucket.0)),
        key: bytes::Bytes::from(metadata.display(&key.key)).into(),
        partition,
        hint_for,
        versions: state.siblings().iter().map(version).collect(),
    }
}
