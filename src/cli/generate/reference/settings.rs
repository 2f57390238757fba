//! The reference page of the settings of nodes, buckets and experiments.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::num::{NonZeroU16, NonZeroUsize};

use clap::{Arg, ArgAction, Command};
use serde_json::Value as Json;

use super::commands::{description, facts, flags};
use super::markdown::Page;

/// The tables of an experiment file that have a section. The page on fault scenarios describes the others.
const EXPERIMENT_TABLES: [&str; 6] = ["topology", "replication", "workload", "links", "disk", "sweep"];

/// Returns the page for `root`, which must have been built.
pub(super) fn page(root: &Command, experiment_schema: &Json) -> Page {
    let mut page = Page::new("Settings");
    page.paragraph(
        "This page lists the settings of [nodes](#node-settings), [buckets](#bucket-settings) and \
         [experiments](#experiment-settings). All files are in TOML. A duration is a string with a unit, \
         such as `\"500ms\"` or `\"1h\"`.",
    );
    add_node_settings(&mut page, subcommand(root, "node"));
    add_bucket_settings(&mut page, subcommand(subcommand(root, "bucket"), "create"));
    ExperimentSchema(experiment_schema).add_settings(&mut page);
    page
}

fn subcommand<'a>(parent: &'a Command, name: &str) -> &'a Command {
    parent.find_subcommand(name).expect("callers name an existing command")
}

fn add_node_settings(page: &mut Page, node: &Command) {
    page.heading(2, "Node settings");
    page.paragraph(
        "You can specify each setting in three ways: as a key of the `--config` file, as a flag of \
         [`chinwag node`](commands.md#chinwag-node), or as an environment variable. A flag has hyphens \
         where its key has underscores. A flag takes precedence over a variable, which takes precedence \
         over the file.",
    );
    page.code("toml", "name = \"b\"\nlisten = \"10.0.0.2:7001\"\nseed_node = [\"10.0.0.1\"]");
    let mut sections = BTreeMap::<_, Page>::new();
    for arg in flags(node).filter(|arg| arg.get_id() != "config") {
        add_flag(sections.entry(arg.get_help_heading()).or_default(), arg);
    }
    for (heading, section) in sections {
        page.heading(3, heading.unwrap_or("General"));
        page.paragraph(&section.to_string());
    }
}

fn add_bucket_settings(page: &mut Page, create: &Command) {
    page.heading(2, "Bucket settings");
    page.paragraph(
        "You can specify each setting as a flag of \
         [`chinwag bucket create`](commands.md#chinwag-bucket-create), or as a key of a `[buckets.NAME]` \
         table in a node's configuration file. The guide to [buckets](../how-to/buckets.md) explains when \
         to use each form.",
    );
    page.code("toml", "[buckets.cache]\nkind = \"lww\"\nttl = \"1h\"");
    let is_setting = |arg: &&Arg| !["json", "move_db"].contains(&arg.get_id().as_str());
    for arg in flags(create).filter(|arg| arg.get_help_heading().is_none()).filter(is_setting) {
        add_flag(page, arg);
    }
}

fn add_flag(page: &mut Page, arg: &Arg) {
    let facts = format!("Type: {}. {}", toml_type(arg), facts(arg, ""));
    page.entry(arg.get_id().as_str(), &[&description(arg), &facts]);
}

fn toml_type(arg: &Arg) -> &'static str {
    let integers = [
        TypeId::of::<u8>(),
        TypeId::of::<u16>(),
        TypeId::of::<NonZeroU16>(),
        TypeId::of::<u32>(),
        TypeId::of::<u64>(),
        TypeId::of::<usize>(),
        TypeId::of::<NonZeroUsize>(),
    ];
    let value_type = arg.get_value_parser().type_id();
    match arg.get_action() {
        ArgAction::Append => "array of strings",
        _ if value_type == TypeId::of::<bool>() => "boolean",
        _ if integers.iter().any(|integer| value_type == *integer) => "integer",
        _ => "string",
    }
}

/// The JSON Schema of experiment files.
#[derive(Clone, Copy)]
struct ExperimentSchema<'a>(&'a Json);

impl<'a> ExperimentSchema<'a> {
    fn add_settings(self, page: &mut Page) {
        page.heading(2, "Experiment settings");
        page.paragraph(
            "[Experiment files](experiments.md) shows how these settings fit together, and \
             [Fault scenarios](scenarios.md) describes the contents of `step` and `nemesis`. The flag \
             `--set PATH=VALUE` overrides any setting.",
        );
        for (key, schema) in self.properties(self.0) {
            if !EXPERIMENT_TABLES.contains(&key) {
                self.add_property(page, key, schema);
            }
        }
        for table in EXPERIMENT_TABLES {
            let schema = &self.0["properties"][table];
            page.heading(3, &format!("`[{table}]`"));
            page.text(self.describe(schema));
            for (key, schema) in self.properties(schema) {
                self.add_property(page, key, schema);
            }
        }
    }

    /// Adds a setting, followed by its own keys if it is a table or a list of tables.
    fn add_property(self, page: &mut Page, path: &str, schema: &'a Json) {
        let text = self.describe(schema);
        let default = match &schema["default"] {
            Json::Null | Json::Object(_) => String::new(),
            _ if text.to_lowercase().contains("default") => String::new(),
            value => format!("Default: `{value}`."),
        };
        page.entry(path, &[text, &default]);
        if !["step", "nemesis"].contains(&path) {
            for (key, schema) in self.properties(schema) {
                self.add_property(page, &format!("{path}.{key}"), schema);
            }
        }
    }

    fn describe(self, schema: &'a Json) -> &'a str {
        schema["description"]
            .as_str()
            .or_else(|| self.definition(schema)["description"].as_str())
            .unwrap_or_default()
    }

    fn properties(self, schema: &'a Json) -> impl Iterator<Item = (&'a str, &'a Json)> {
        self.definition(schema)["properties"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, schema)| (key.as_str(), schema))
    }

    /// Follows the reference of a schema, of an optional value or of a list's items to its definition.
    fn definition(self, schema: &'a Json) -> &'a Json {
        ["/$ref", "/allOf/0/$ref", "/anyOf/0/$ref", "/items/$ref"]
            .into_iter()
            .find_map(|pointer| self.0.pointer(schema.pointer(pointer)?.as_str()?.strip_prefix('#')?))
            .unwrap_or(schema)
    }
}
