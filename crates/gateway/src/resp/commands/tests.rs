//! Compares the command table with the manual, and fuzzes the translation of arguments.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chinwag_client::admin::BucketKind;
use chinwag_client::typed::{TypedReply, TypedValue};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::table::{COMMANDS, PROBES, REJECTED};
use super::{Arguments, CommandSpec, DataCommand, Translator};
use crate::resp::databases::Database;
use crate::resp::error::CommandResult;

/// Returns the text under a second-level heading of the reference page.
fn manual_section(heading: &str) -> String {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/redis.md"));
    page.unwrap().split("\n## ").find_map(|section| section.strip_prefix(heading)).unwrap().to_owned()
}

fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

fn find(name: &str) -> CommandResult<&'static CommandSpec> {
    CommandSpec::find(&[name.to_owned().into()])
}

/// Translates an entry of the manual such as `GET` or `SET k v EX t`, with `0` or `1` for each argument.
fn translate_entry(entry: &str) -> (&'static CommandSpec, DataCommand) {
    let spec = find(entry.split(' ').next().unwrap()).unwrap();
    let Translator::Data(translate) = spec.translator else { panic!("{entry} uses no keys") };
    let command = ["0", "1"].into_iter().find_map(|filler| {
        let mut words =
            Vec::from_iter(entry.split(' ').map(|word| if word.len() == 1 { filler } else { word }));
        words.resize(words.len().max(1 + spec.arity.start()), filler);
        let words = words.into_iter().map(|word| word.to_owned().into()).collect();
        translate(&mut Arguments::look_up(words, 0).unwrap().1).ok()
    });
    (spec, command.expect(entry))
}

#[test]
fn manual_lists_every_command_with_its_bucket_kinds() {
    let mut documented = BTreeSet::new();
    for row in manual_section("Commands on keys").lines().filter(|line| line.starts_with("| `")) {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        for entry in code_spans(cells[1]) {
            let (spec, command) = translate_entry(entry);
            let support = [BucketKind::Typed, BucketKind::Lww, BucketKind::Register].map(|kind| {
                let check = |has_loose_conditions| {
                    spec.check(
                        &command,
                        &Database { number: 0, bucket: String::new(), kind, has_loose_conditions },
                    )
                };
                match (check(false), check(kind.is_typed())) {
                    (Ok(()), _) => "yes",
                    (_, Ok(())) => "loose",
                    (Err(_), Err(_)) => "no",
                }
            });
            assert_eq!(cells[2..5], support, "{entry}");
            documented.insert(spec.name);
        }
    }
    for item in manual_section("Other commands").lines().filter(|line| line.starts_with("- `")) {
        let names = code_spans(item.split(':').next().unwrap());
        documented.extend(names.map(|name| find(name).unwrap().name));
    }
    // The comparison also shows that the table is sorted.
    assert_eq!(Vec::from_iter(documented), Vec::from_iter(COMMANDS.iter().map(|spec| spec.name)));
}

#[test]
fn manual_has_an_example_of_every_group_of_rejected_commands() {
    let section = manual_section("Rejected commands");
    let names = code_spans(&section).filter(|span| span.bytes().all(|byte| byte.is_ascii_uppercase()));
    let errors = Vec::from_iter(names.map(|name| find(name).unwrap_err().to_string()));
    for (_, reason) in REJECTED.iter().chain(PROBES) {
        assert!(errors.iter().any(|error| error.ends_with(reason)), "{reason}");
    }
}

fn argument() -> impl Strategy<Value = Bytes> {
    let keywords =
        &["EX", "PXAT", "NX", "GET", "IFEQ", "MATCH", "COUNT", "WITHVALUES", "SET", "AUTH", "[^a-"];
    prop_oneof![
        select(keywords).prop_map(Bytes::from),
        select(&[0, 1, 3, -1, -9, i64::MIN, i64::MAX]).prop_map(|number| number.to_string().into()),
        vec(any::<u8>(), 0..4).prop_map(Bytes::from),
    ]
}

fn value() -> impl Strategy<Value = Option<TypedValue>> {
    proptest::option::of(prop_oneof![
        argument().prop_map(TypedValue::String),
        argument().prop_map(|member| TypedValue::Set([member].into())),
        (argument(), argument()).prop_map(|field| TypedValue::Hash(BTreeMap::from([field]))),
    ])
}

proptest! {
    #[test]
    fn fuzz_arguments_of_every_command(arguments in vec(argument(), 0..6), value in value()) {
        for spec in COMMANDS {
            let words = [&[spec.name.into()], &arguments[..]].concat();
            let Ok((_, mut arguments)) = Arguments::look_up(words, 0) else { continue };
            let error = match spec.translator {
                Translator::Connection(translate) => translate(&mut arguments).err(),
                Translator::Data(translate) => match translate(&mut arguments) {
                    Ok(DataCommand::Key(_, _, format)) => format(Ok(TypedReply::Value(value.clone(), None))).err(),
                    other => other.err(),
                },
            };
            prop_assert!(error.is_none_or(|error| !error.to_string().contains(char::is_control)));
        }
    }
}
