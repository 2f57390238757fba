//! The setting `workload.trace`: finds and validates the trace, which supplies the defaults of other settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use humantime_serde::re::humantime::format_duration;
use parking_lot::Mutex;
use serde_json::json;
use toml::Spanned;
use toml::de::DeValue;

use super::WorkloadSpec;
use super::document::Document;
use super::error::{SpecError, SpecProblem};
use crate::workload::{TraceError, TraceFile, TraceReplay};

const TRACE: &str = "workload.trace";

/// The keys of `[workload]` that apply only to generated operations.
const GENERATOR_SETTINGS: [&str; 17] = [
    "workload",
    "reads",
    "deletes",
    "inserts",
    "read_modify_writes",
    "scans",
    "scan_length",
    "rate",
    "arrivals",
    "think",
    "probe_until",
    "records",
    "keys",
    "pattern",
    "lists",
    "ramp",
    "writes_until",
];

/// The traces that have been validated, by path. The configurations of a sweep share them.
#[derive(Debug, Clone, Default)]
pub(super) struct TraceCache(Arc<Mutex<BTreeMap<PathBuf, Arc<TraceFile>>>>);

impl TraceCache {
    /// Returns the replay that `document` asks for, and makes its length the default duration.
    pub(super) fn load(&self, document: &mut Document<'_>) -> Result<Option<TraceReplay>, SpecError> {
        let Some(value) = document.get(TRACE).cloned() else { return Ok(None) };
        let path = document.file_path(TRACE)?;
        let workload: WorkloadSpec = document.get_or_default("workload")?;
        remove_generator_settings(document, &workload)?;
        let replay = self
            .open(&path)
            .map_err(Into::into)
            .and_then(|trace| TraceReplay::new(trace, workload.trace_speed));
        let replay = replay.map_err(|error| document.error(TRACE, SpecProblem::Workload(error)))?;

        let text = |text: String| Spanned::new(value.span(), DeValue::String(text.into()));
        // An absolute path stays valid when the spec is saved to another directory.
        document.set(TRACE, text(path.canonicalize().unwrap_or(path).display().to_string()))?;
        if !document.is_set("duration") {
            document.set("duration", text(format_duration(replay.duration()).to_string()))?;
        }
        Ok(Some(replay))
    }

    fn open(&self, path: &Path) -> Result<Arc<TraceFile>, TraceError> {
        let traces = &mut *self.0.lock();
        if !traces.contains_key(path) {
            traces.insert(path.to_owned(), Arc::new(TraceFile::open(path)?));
        }
        Ok(traces[path].clone())
    }
}

/// Lets a trace from an override replace the file's generated workload, and rejects other combinations of a
/// trace with a generator setting. Default values are accepted, because a serialized spec lists them.
fn remove_generator_settings(document: &mut Document<'_>, workload: &WorkloadSpec) -> Result<(), SpecError> {
    let given = json!(workload);
    let defaults = json!(WorkloadSpec::default());
    for key in GENERATOR_SETTINGS.into_iter().filter(|key| given[key] != defaults[key]) {
        let path = format!("workload.{key}");
        if document.is_from_file(TRACE) || !document.is_from_file(&path) {
            return Err(document.error(&path, SpecProblem::Exclusive(TRACE.to_owned(), path.clone())));
        }
        document.take(&path);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::spec::{ExperimentFile, Override};

    #[test]
    fn trace_is_found_beside_the_file_and_supplies_defaults() {
        let directory = tempfile::tempdir().unwrap();
        let trace = directory.path().join("t.csv");
        std::fs::write(&trace, "0,a,put,cart,9\n4,b,get,cart,\n").unwrap();
        let file = |text: &str| ExperimentFile::parse(directory.path().join("x.toml"), text).unwrap();

        let spec = file("workload = { trace = 't.csv', trace_speed = 2 }").resolve(&[]).unwrap();
        assert_eq!((spec.scenario.duration(), spec.workload.clients), (Duration::from_millis(2001), 2));
        let moved = ExperimentFile::parse("elsewhere/x.toml", spec.to_toml()).unwrap();
        assert_eq!(moved.resolve(&[]).unwrap().to_toml(), spec.to_toml());

        let flag = Override::new("--trace", "trace", trace.to_str().unwrap());
        let spec =
            file("duration = '1s'\nworkload = { workload = 'd', clients = 1 }").resolve(&[flag]).unwrap();
        assert_eq!((spec.scenario.duration(), spec.workload.clients), (Duration::from_secs(1), 1));

        for (text, expected) in [
            ("[workload]\ntrace = 't.csv'\nrate = 5", "line 3: `workload.trace` and `workload.rate` cannot"),
            ("workload.trace_speed = 2", "requires `trace`"),
            ("workload.trace = 'missing.csv'", "missing.csv"),
        ] {
            let error = file(text).resolve(&[]).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
