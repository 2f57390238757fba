//! The JSON Schema of experiment files. The schema is derived from the settings' types, and is also the
//! source of the valid keys in error messages and of the help texts of flags.

use std::sync::LazyLock;

use chinwag_fuzz_net::Scenario;
use schemars::generate::SchemaSettings;
use schemars::{Schema, schema_for};
use serde_json::{Value as Json, json};

use super::sampling::{DEFAULT_MAX_SEEDS, DEFAULT_SEEDS, MAX_SEEDS_LIMIT, SEEDS, SamplingPlan};
use super::upgrade::{FORMAT_VERSION, VERSION_KEY};
use super::{ReplicationSpec, TopologySpec, WorkloadSpec};

/// The tables whose names may be omitted from a path. No key occurs in two of them.
pub(super) const SETTING_TABLES: [&str; 3] = ["topology", "replication", "workload"];

/// The symbol W of the Dynamo paper, and the setting for which it stands in files and overrides.
pub(super) const W_ALIAS: [&str; 2] = ["replication.w", "replication.write_consistency"];

/// The schema of each of the [`SETTING_TABLES`].
static TABLE_SCHEMAS: LazyLock<[Schema; 3]> =
    LazyLock::new(|| [schema_for!(TopologySpec), schema_for!(ReplicationSpec), schema_for!(WorkloadSpec)]);

/// Returns the JSON Schema (draft 7) of experiment files, for editors and validators.
#[must_use]
pub fn json_schema() -> &'static Json {
    static SCHEMA: LazyLock<Json> = LazyLock::new(|| {
        let mut generator = SchemaSettings::draft07().into_generator();
        let tables = [
            generator.subschema_for::<TopologySpec>(),
            generator.subschema_for::<ReplicationSpec>(),
            generator.subschema_for::<WorkloadSpec>(),
        ];
        let mut schema = generator.into_root_schema_for::<Scenario>();
        schema.remove("required");
        let mut schema = schema.to_value();
        schema["title"] = json!("chinwag experiment");
        for (name, table) in SETTING_TABLES.into_iter().zip(tables) {
            schema["properties"][name] = table.to_value();
        }
        let replication = &mut schema["definitions"]["ReplicationSpec"]["properties"];
        replication["w"] = replication["write_consistency"].clone();
        replication["w"]["description"] = json!("Short for `write_consistency`.");
        schema["properties"][VERSION_KEY] = json!({
            "description": "The format of a file that chinwag has saved. Other files need no version.",
            "type": "integer",
            "maximum": FORMAT_VERSION,
        });
        schema["properties"]["sweep"] = json!({
            "description": "The settings that `chinwag experiment sweep` varies, each with a list of values.",
            "type": "object",
            "properties": {
                "seeds": {
                    "description": "The seeds of every configuration: a count, or a range such as \"11..20\".",
                    "type": ["integer", "string"],
                    "minimum": SEEDS.start(),
                    "maximum": SEEDS.end(),
                    "default": DEFAULT_SEEDS,
                },
                "precision": {
                    "description": "Add seeds until each stale rate is known to within this many percentage \
                        points, such as \"0.5%\". By default, no seeds are added.",
                    "type": "string",
                    "pattern": "%$",
                },
                "max_seeds": {
                    "description": "The maximum number of seeds per configuration, even if `precision` is \
                     not reached.",
                    "type": "integer",
                    "minimum": SamplingPlan::MIN_SEEDS,
                    "maximum": MAX_SEEDS_LIMIT,
                    "default": DEFAULT_MAX_SEEDS,
                },
            },
            "additionalProperties": { "type": ["array", "object"], "minItems": 1 },
        });
        schema
    });
    &SCHEMA
}

/// Returns the documentation of the setting `key` of the table `topology`, `replication` or `workload`.
#[must_use]
pub fn setting_description(key: &str) -> Option<&'static str> {
    setting(key)?.1["description"].as_str()
}

pub(super) fn top_level_keys() -> Vec<&'static str> {
    json_schema()["properties"].as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect()
}

/// Returns the table that has the setting `key`.
pub(super) fn table_of(key: &str) -> Option<&'static str> {
    setting(key).map(|(table, _)| table)
}

/// Adds the table to a path that omits it: `n` becomes `replication.n`. Also resolves [`W_ALIAS`].
pub(super) fn full_path(path: &str) -> String {
    let [alias, setting] = W_ALIAS;
    if path == "w" || path == alias {
        return setting.to_owned();
    }
    let first = path.split('.').next().unwrap_or_default();
    // `workload` is both a table and one of its keys.
    if first != path && SETTING_TABLES.contains(&first) {
        return path.to_owned();
    }
    table_of(first).map_or_else(|| path.to_owned(), |table| format!("{table}.{path}"))
}

/// Returns true if an experiment file can have a setting or a table at the dotted `path`.
pub(super) fn is_setting(path: &str) -> bool {
    fn property(schema: &'static Json, key: &str) -> Option<&'static Json> {
        let referenced = schema["$ref"].as_str().and_then(|it| json_schema().pointer(it.strip_prefix('#')?));
        let variants = ["allOf", "anyOf"].into_iter().filter_map(|it| schema[it].as_array()).flatten();
        schema["properties"].get(key).or_else(|| variants.chain(referenced).find_map(|it| property(it, key)))
    }
    path.split('.').try_fold(json_schema(), property).is_some()
}

fn setting(key: &str) -> Option<(&'static str, &'static Json)> {
    let mut tables = SETTING_TABLES.into_iter().zip(&*TABLE_SCHEMAS);
    tables.find_map(|(table, schema)| Some((table, schema.get("properties")?.get(key)?)))
}
