//! The presets of the setting `like`: experiment files whose settings make chinwag's nodes replicate as another store does.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Override;

/// A store that an experiment can imitate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StorePreset {
    /// Garage, through its K2V API.
    Garage,
    /// One CouchDB cluster.
    Couchdb,
    /// Apache Cassandra.
    Cassandra,
}

/// The description and the settings of each preset, in the order of the variants.
static PRESETS: LazyLock<[(String, Vec<Override>); 3]> = LazyLock::new(|| {
    [
        parse("garage", include_str!("../../presets/garage.toml")),
        parse("couchdb", include_str!("../../presets/couchdb.toml")),
        parse("cassandra", include_str!("../../presets/cassandra.toml")),
    ]
});

impl StorePreset {
    /// Names the store's version and the behavior that the preset leaves out, in lines for a terminal.
    #[must_use]
    pub fn description(self) -> &'static str {
        &PRESETS[self as usize].0
    }

    pub(super) fn settings(self) -> &'static [Override] {
        &PRESETS[self as usize].1
    }
}

fn parse(name: &str, text: &str) -> (String, Vec<Override>) {
    #[derive(Deserialize)]
    struct PresetFile {
        description: String,
        #[serde(flatten)]
        tables: BTreeMap<String, toml::Table>,
    }
    let PresetFile { description, tables } = toml::from_str(text).expect("the presets are valid");
    let setting =
        |(key, value): (String, _)| Override::new(format!("--like {name}, which sets `{key}`"), &key, value);
    (description, tables.into_values().flatten().map(setting).collect())
}
