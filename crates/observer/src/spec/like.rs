//! The setting `like`: a model of another store, which is a file of settings that make chinwag's nodes replicate as that store does.
//! `docs/how-to/like.md` describes the format.

use chinwag_fuzz_net::{DiskDurability, StepKind};
use chinwag_text::input;
use serde::Deserialize;
use serde::de::IntoDeserializer as _;
use serde::de::value::Error as ValueError;
use serde_json::json;
use toml::Spanned;
use toml::de::DeValue;

use super::document::{Document, Override, alternatives};
use super::error::{InvalidSetting, SpecError, SpecProblem};
use super::ignored::RESTART;
use super::schema::{full_path, is_setting};
use super::{ExperimentSpec, setting_value};

const LIKE: &str = "replication.like";
const BUILT_IN: [(&str, &str); 3] = [
    ("cassandra", include_str!("../../presets/cassandra.toml")),
    ("couchdb", include_str!("../../presets/couchdb.toml")),
    ("garage", include_str!("../../presets/garage.toml")),
];

/// A model of another store.
#[derive(Debug, Clone, PartialEq)]
pub struct StoreModel {
    /// The name of a built-in model, or the name of the file without its directory.
    pub name: String,
    /// The store's version and the behavior that the model leaves out, in lines for a terminal.
    pub description: String,
    /// The kinds of steps and the settings for which the model gives no results.
    not_modelled: Vec<String>,
    pub(super) is_strict: bool,
    /// The default of `disk.durability`. As an ordinary setting, it would also select chinwag's own storage engine.
    pub(super) durability: Option<DiskDurability>,
    pub(super) settings: Vec<Override>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ModelFile {
    description: String,
    not_modelled: Vec<String>,
    replication: toml::Table,
    #[serde(default)]
    workload: toml::Table,
    #[serde(default)]
    simulation: toml::Table,
    disk: Option<ModelDisk>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ModelDisk {
    durability: DiskDurability,
}

impl StoreModel {
    /// Reads the model that `document` names, if it names one.
    pub(super) fn load(document: &mut Document<'_>) -> Result<Option<Self>, SpecError> {
        let Some(span) = document.get(LIKE).map(Spanned::span) else { return Ok(None) };
        let name: String = document.get_or_default(LIKE)?;
        if let Some((_, text)) = BUILT_IN.into_iter().find(|(built_in, _)| *built_in == name) {
            return Ok(Some(Self::parse(name, text).expect("the built-in models are valid")));
        }
        let path = document.file_path(LIKE)?;
        let error = |reason: String| document.error(LIKE, SpecProblem::Model { path: path.clone(), reason });
        let text = input::SETTINGS.read_text(&path).map_err(|cause| error(cause.to_string()))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let model = Self::parse(name, &text).map_err(error)?;
        // An absolute path stays valid when the spec is saved to another directory.
        let path = path.canonicalize().unwrap_or(path).display().to_string();
        document.set(LIKE, Spanned::new(span, DeValue::String(path.into())))?;
        Ok(Some(model))
    }

    fn parse(name: String, text: &str) -> Result<Self, String> {
        let ModelFile { description, not_modelled, replication, workload, simulation, disk } =
            toml::from_str(text).map_err(|error| error.message().to_owned())?;
        let Some(is_strict) = replication.get("strict").and_then(toml::Value::as_bool) else {
            return Err("the table [replication] must state whether quorums are `strict`".to_owned());
        };
        if replication.contains_key("like") || workload.contains_key("trace") {
            return Err("a model cannot set `like` or `trace`".to_owned());
        }
        let tables = [("replication", replication), ("workload", workload), ("simulation", simulation)];
        let mut settings = Vec::new();
        for (table, values) in tables {
            settings.extend(values.into_iter().map(|(key, value)| {
                Override::new(format!("--like {name}, which sets `{key}`"), &format!("{table}.{key}"), value)
            }));
        }
        let durability = disk.map(|disk| disk.durability);
        Ok(Self {
            name,
            description: description.trim().to_owned(),
            not_modelled,
            is_strict,
            durability,
            settings,
        })
    }

    /// Rejects the steps and the settings of `spec` that the model does not cover. `unchanged` has only the model's own settings.
    pub(super) fn check(
        &self,
        document: &Document<'_>,
        spec: &ExperimentSpec,
        unchanged: &ExperimentSpec,
    ) -> Result<(), SpecError> {
        let invalid = |reason| document.error(LIKE, SpecProblem::Model { path: (&self.name).into(), reason });
        if !unchanged.replication.strict && !unchanged.replication.has_fallbacks() {
            return Err(invalid("`strict = false` requires hinted handoff without a window".to_owned()));
        }
        // The model may have defaults for workloads and faults that this experiment lacks.
        let is_contradiction = |it: &InvalidSetting| {
            it.path.starts_with("replication.") && it.problem != SpecProblem::Requires(RESTART)
        };
        if let Some(ignored) = unchanged.ignored_settings(&[]).find(is_contradiction) {
            return Err(invalid(ignored.to_string()));
        }
        let [mut settings, defaults] = [spec, unchanged].map(|it| json!(it));
        settings["replication"]["strict"] = json!(spec.treatments().iter().any(|it| it.replication.strict));
        // The experiment omits the model's defaults that have no effect, which is no change.
        for omitted in self.settings.iter().filter(|it| !document.is_set(&it.path)) {
            let (table, key) = omitted.path.split_once('.').expect("a model has only settings in tables");
            settings[table][key] = defaults[table][key].clone();
        }
        // A step has link settings under the same paths as the experiment.
        let steps = settings["step"].as_array().map(Vec::as_slice).unwrap_or_default();
        let is_changed = |path: &&str| {
            let mut values = steps.iter().chain([&settings]).filter_map(|it| setting_value(it, path));
            values.any(|value| Some(value) != setting_value(&defaults, path))
        };
        for name in &self.not_modelled {
            // `links` and `disk` each name both a kind of step and a table.
            let step: Result<_, ValueError> = StepKind::deserialize(name.as_str().into_deserializer());
            let path = full_path(name);
            let changed =
                alternatives(&path).chain([path.as_str()]).filter(|it| is_setting(it)).find(is_changed);
            let (location, what) = match (step, changed) {
                (Ok(kind), _) if spec.scenario.uses(kind) => (LIKE, format!("`{name}` steps")),
                (_, Some(changed)) => (changed, format!("the setting `{name}`")),
                (Err(_), None) if !is_setting(&path) => {
                    return Err(invalid(format!(
                        "`{name}` in `not_modelled` is neither a kind of step nor a setting"
                    )));
                }
                _ => continue,
            };
            return Err(document.error(location, SpecProblem::NotModelled { model: self.name.clone(), what }));
        }
        Ok(())
    }
}
