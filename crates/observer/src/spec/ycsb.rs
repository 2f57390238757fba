//! YCSB workload files: translates the properties of YCSB's `CoreWorkload` into settings. A resolved spec holds
//! those settings, and no longer depends on the file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use chinwag_text::input;
use toml::de::DeValue;
use toml::{Spanned, Table, Value};

use super::document::Document;
use super::error::{SpecError, SpecProblem};
use super::{Arrivals, OperationMix, WorkloadSpec};

const WORKLOAD: &str = "workload.workload";

/// The properties that weigh the kinds of operation, with YCSB's defaults.
const PROPORTIONS: [(&str, f64); 5] = [
    ("readproportion", 0.95),
    ("scanproportion", 0.0),
    ("updateproportion", 0.05),
    ("readmodifywriteproportion", 0.0),
    ("insertproportion", 0.0),
];

/// The parameters of key distributions, each with its distribution and its only supported value.
const FIXED_PARAMETERS: [(&str, &str, f64); 4] = [
    ("hotspot", "hotspotdatafraction", 0.2),
    ("hotspot", "hotspotopnfraction", 0.8),
    ("exponential", "exponential.percentile", 95.0),
    ("exponential", "exponential.frac", 0.857_142_857_1),
];

/// The validated settings that a YCSB workload file adds to the table `[workload]`.
#[derive(Debug)]
pub(super) struct YcsbSettings(Table);

impl YcsbSettings {
    /// Returns `workload` with these settings.
    pub(super) fn apply_to(&self, workload: &WorkloadSpec) -> WorkloadSpec {
        let mut table = Table::try_from(workload).expect("every setting has a TOML representation");
        table.extend(self.0.clone());
        table.try_into().expect("each setting has been validated")
    }
}

/// Returns true if `text` sets a property that only a YCSB workload file has.
pub(super) fn is_workload_file(text: &str) -> bool {
    let mut names = text.lines().filter_map(|line| Some(line.split_once('=')?.0.trim()));
    names.any(|name| ["recordcount", "operationcount", "readproportion", "updateproportion"].contains(&name))
}

/// If the setting `workload` names a file, replaces that name with `ycsb`, sets the default duration, and returns
/// the file's settings that `document` does not have itself.
pub(super) fn load(document: &mut Document<'_>) -> Result<Option<YcsbSettings>, SpecError> {
    let Some(value) = document.get(WORKLOAD).cloned() else { return Ok(None) };
    let Err(no_mix) = document.deserialize::<OperationMix>(&value) else { return Ok(None) };
    let path = document.file_path(WORKLOAD)?;
    let bytes = input::SETTINGS.read(&path).map_err(|error| {
        let message = format!("{}, or a YCSB workload file ({}: {error})", no_mix.problem, path.display());
        document.error(WORKLOAD, SpecProblem::Malformed(message))
    })?;
    let spanned = |text: String| Spanned::new(value.span(), DeValue::String(text.into()));
    document.set(WORKLOAD, spanned("ycsb".to_owned()))?;
    if document.is_set("workload.trace") {
        // The trace replaces or rejects any generated workload.
        return Ok(None);
    }

    let text = String::from_utf8_lossy(&bytes);
    let properties = Properties::parse(&path, &text);
    let settings = properties.settings(|key| document.is_set(&format!("workload.{key}")))?;
    if !document.is_set("duration")
        && let Some(duration) =
            properties.duration(&settings.apply_to(&document.get_or_default("workload")?))?
    {
        document.set("duration", spanned(humantime::format_duration(duration).to_string()))?;
    }
    Ok(Some(settings))
}

/// The contents of a Java properties file.
struct Properties<'a> {
    path: &'a Path,
    /// The line number and the value of each property that has a value.
    entries: BTreeMap<&'a str, (usize, &'a str)>,
}

impl<'a> Properties<'a> {
    fn parse(path: &'a Path, text: &'a str) -> Self {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let entries = lines.filter(|(line, _)| !line.starts_with(['#', '!'])).filter_map(|(line, number)| {
            let separators = ['=', ':', ' ', '\t'];
            let (name, value) = line.split_once(separators)?;
            let value = value.trim_start_matches(separators);
            (!value.is_empty()).then_some((name, (number, value)))
        });
        Self { path, entries: entries.collect() }
    }

    /// Translates the properties, except for those whose setting `is_replaced`.
    fn settings(&self, is_replaced: impl Fn(&str) -> bool) -> Result<YcsbSettings, SpecError> {
        if !self.text("workload").is_some_and(|class| class.ends_with("CoreWorkload") || class == "core") {
            return Err(self.error("workload", "expected YCSB's class CoreWorkload"));
        }
        let [read, scan, update, read_modify_write, insert] = self.proportions()?;
        let writes = update + read_modify_write + insert;
        let share = |part: f64, rest: f64| {
            Ok(Some(Value::Float(if part > 0.0 { part / (part + rest) } else { 0.0 })))
        };
        let count = |name| Ok(self.count(name)?.map(Value::Integer));
        let translations = [
            ("reads", "readproportion", share(read + scan, writes)),
            ("scans", "scanproportion", share(scan, read)),
            ("inserts", "insertproportion", share(insert, update + read_modify_write)),
            ("read_modify_writes", "readmodifywriteproportion", share(read_modify_write, update)),
            ("scan_length", "maxscanlength", (scan > 0.0).then(|| self.scan_length()).transpose()),
            ("keys", "requestdistribution", self.keys().map(Some)),
            ("value_bytes", "fieldlength", self.value_bytes().map(Some)),
            ("records", "recordcount", count("recordcount")),
            ("clients", "threadcount", count("threadcount")),
            ("rate", "target", count("target")),
        ];
        let mut settings = Table::new();
        for (key, name, value) in translations.into_iter().filter(|(key, ..)| !is_replaced(key)) {
            let with_hint = |error: SpecError| SpecError {
                problem: SpecProblem::Ycsb { message: error.problem.to_string(), setting: Some(key) },
                ..error
            };
            settings.extend(value.map_err(with_hint)?.map(|value| (key.to_owned(), value)));
            if let Err(error) = settings.clone().try_into::<WorkloadSpec>() {
                return Err(with_hint(self.error(name, error.message())));
            }
        }
        Ok(YcsbSettings(settings))
    }

    /// Returns the values of the [`PROPORTIONS`]. As in YCSB, their sum need not be 1.
    fn proportions(&self) -> Result<[f64; 5], SpecError> {
        for name in self.entries.keys().filter(|name| name.ends_with("proportion")) {
            if PROPORTIONS.iter().all(|(known, _)| known != name) {
                self.require(name, 0.0)?;
            }
        }
        let mut weights = [0.0; 5];
        for (weight, (name, default)) in weights.iter_mut().zip(PROPORTIONS) {
            *weight = self.number(name, default)?;
        }
        if weights.iter().sum::<f64>() == 0.0 {
            return Err(self.error("readproportion", "all proportions are 0"));
        }
        Ok(weights)
    }

    fn scan_length(&self) -> Result<Value, SpecError> {
        self.require("minscanlength", 1.0)?;
        match self.text("scanlengthdistribution") {
            None | Some("uniform") => Ok(self.count("maxscanlength")?.unwrap_or(1000).into()),
            Some(_) => Err(self.error("scanlengthdistribution", "only `uniform` is supported")),
        }
    }

    fn keys(&self) -> Result<Value, SpecError> {
        let distribution = self.text("requestdistribution").unwrap_or("uniform");
        for (_, name, value) in FIXED_PARAMETERS.into_iter().filter(|(owner, ..)| *owner == distribution) {
            self.require(name, value)?;
        }
        Ok(distribution.into())
    }

    /// Returns the size of all fields of a record together.
    fn value_bytes(&self) -> Result<Value, SpecError> {
        let fields = self.number("fieldcount", 10.0)?;
        let min = fields * self.number("minfieldlength", 1.0)?;
        let max = fields * self.number("fieldlength", 100.0)?;
        match self.text("fieldlengthdistribution") {
            None | Some("constant") => Ok(max.into()),
            Some("uniform") => Ok(format!("{min}..{max}").into()),
            Some(_) => {
                Err(self.error("fieldlengthdistribution", "only `constant` and `uniform` are supported"))
            }
        }
    }

    /// Returns the duration of a run that measures `workload` up to the file's limits, if the file has any.
    fn duration(&self, workload: &WorkloadSpec) -> Result<Option<Duration>, SpecError> {
        let operations = self.count("operationcount")?.filter(|_| workload.arrivals != Arrivals::Closed);
        let limits = [
            operations.map(|count| count as f64 / workload.rate),
            self.count("maxexecutiontime")?.map(|seconds| seconds as f64),
        ];
        Ok(limits.into_iter().flatten().reduce(f64::min).map(|seconds| {
            let measured = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
            measured.saturating_add(workload.ramp).saturating_add(workload.warm_up)
        }))
    }

    fn text(&self, name: &str) -> Option<&'a str> {
        self.entries.get(name).map(|&(_, value)| value)
    }

    fn number(&self, name: &str, default: f64) -> Result<f64, SpecError> {
        let number = self.text(name).map_or(Ok(default), str::parse).ok();
        number
            .filter(|number| number.is_finite() && *number >= 0.0)
            .ok_or_else(|| self.error(name, "expected a number of at least 0"))
    }

    /// Returns a positive integer, or `None` if the property is absent or sets no limit, as 0 does.
    fn count(&self, name: &str) -> Result<Option<i64>, SpecError> {
        let count = self.text(name).map(str::parse).transpose();
        Ok(count.map_err(|_invalid| self.error(name, "expected an integer"))?.filter(|&count| count > 0))
    }

    /// Rejects any value of the property except `supported`.
    fn require(&self, name: &str, supported: f64) -> Result<(), SpecError> {
        if self.number(name, supported)?.total_cmp(&supported).is_ne() {
            return Err(self.error(name, &format!("only {supported} is supported")));
        }
        Ok(())
    }

    fn error(&self, name: &str, problem: &str) -> SpecError {
        let line = self.entries.get(name).map(|(line, _)| format!(", line {line}")).unwrap_or_default();
        SpecError {
            location: format!("{}{line}", self.path.display()),
            problem: SpecProblem::Ycsb { message: format!("property `{name}`: {problem}"), setting: None },
        }
    }
}

#[cfg(test)]
mod tests {
    use chinwag_history::history::OperationKind;

    use crate::spec::{ExperimentFile, ExperimentSpec, SpecError};
    use crate::workload::{ContextSource, PlannedKey};

    /// Resolves a YCSB file whose `properties` begin on line 3, with further `settings` of `[workload]`.
    fn resolve(properties: &str, settings: &str) -> Result<ExperimentSpec, SpecError> {
        let directory = tempfile::tempdir().unwrap();
        let text = format!("# target=7\r\nworkload=site.ycsb.workloads.CoreWorkload\r\n{properties}");
        std::fs::write(directory.path().join("mine"), text).unwrap();
        let experiment = format!("[workload]\nworkload = 'mine'\n{settings}");
        ExperimentFile::parse(directory.path().join("x.toml"), experiment)?.resolve(&[])
    }

    #[test]
    fn properties_become_the_defaults_of_settings() {
        for (properties, settings, expected) in [
            (
                "table=carts\ntarget=0\nthreadcount=",
                "",
                "reads = 0.95,rate = 500.0,keys = 'uniform',value_bytes = '1000'",
            ),
            ("recordcount = 1000 \noperationcount: 1500", "", "records = 1000,duration = '3s'"),
            (
                "operationcount=900\ntarget 300\nthreadcount=8",
                "warm_up = '1s'",
                "clients = 8,duration = '4s'",
            ),
            ("operationcount=900\nmaxexecutiontime=60\ntarget=300", "rate = 1", "duration = '1m'"),
            ("fieldcount=2\nfieldlengthdistribution=uniform", "", "value_bytes = '2..200'"),
            (
                "scanproportion=1\nmaxscanlength=7\nrequestdistribution=latest",
                "",
                "scan_length = 7,keys = 'latest'",
            ),
            ("recordcount=1000000000", "records = 9", "records = 9"),
        ] {
            let spec = resolve(properties, settings).unwrap();
            let saved = spec.to_toml().replace('"', "'");
            assert!(expected.split(',').all(|wanted| saved.lines().any(|line| line == wanted)), "{saved}");
            assert_eq!(ExperimentFile::parse("x.toml", saved).unwrap().resolve(&[]).unwrap(), spec);
        }
    }

    #[test]
    fn planned_operations_have_the_proportions_of_the_file() {
        let properties = "readproportion=8\nscanproportion=2\nupdateproportion=6\n\
                          readmodifywriteproportion=3\ninsertproportion=1";
        let workload = resolve(properties, "").unwrap().experiment(1).unwrap().workload;
        let mut counts = [0_u32; 5];
        for operation in workload.plan().unwrap().take(20_000) {
            counts[match (operation.kind, operation.basis, operation.key) {
                (OperationKind::Get, ..) => usize::from(operation.scan_ahead > 0),
                (_, ContextSource::Cached, _) => 2,
                (_, ContextSource::Read, _) => 3,
                (.., PlannedKey::New) => 4,
                other => panic!("{other:?}"),
            }] += 1;
        }
        assert_eq!(counts.map(|count| (count + 500) / 1000), [8, 2, 6, 3, 1], "{counts:?}");
    }

    #[test]
    fn workload_file_in_place_of_an_experiment_file_gets_a_hint() {
        let error =
            ExperimentFile::parse("workloada", "recordcount=1000\nrequestdistribution=zipfian").unwrap_err();
        assert!(error.hint().unwrap().contains("--workload FILE"), "{error}");
    }

    #[test]
    fn properties_without_an_equivalent_are_reported_with_their_line() {
        for (properties, expected) in [
            ("workload=site.ycsb.workloads.TimeSeriesWorkload", "CoreWorkload"),
            ("readproportion=NaN", "expected a number"),
            ("readproportion=0\nupdateproportion=0", "all proportions are 0"),
            ("searchproportion=0.1", "only 0 is supported"),
            ("recordcount=1000000000", "--set records="),
            ("requestdistribution=pareto", "`zipfian`"),
            ("hotspotopnfraction=0.9\nrequestdistribution=hotspot", "--set keys="),
            ("fieldlengthdistribution=zipfian", "--set value_bytes="),
            ("scanlengthdistribution=zipfian\nscanproportion=1", "--set scan_length="),
        ] {
            let error = resolve(properties, "").unwrap_err();
            let found = format!("{error}; {}", error.hint().unwrap_or_default());
            assert!(found.contains("mine, line 3: ") && found.contains(expected), "{found}");
        }
    }
}
