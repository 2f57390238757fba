//! Tests of the parser, the help and completion.

use super::help::{FIRST_SCRIPT, help, topics};
use super::table::Dialect;
use super::{Parser, table};

fn parser() -> Parser {
    let mut parser = Parser::default();
    for line in FIRST_SCRIPT.lines() {
        parser.parse(line).unwrap();
    }
    parser
}

#[test]
fn mistakes_are_reported_with_a_remedy() {
    for (line, message, hint) in [
        ("setle", "unknown command `setle`", "did you mean `settle`?"),
        ("kill d", "`d` is not a node", "a, b, c"),
        ("y get cart", "unknown client `y`", "client y at NODE"),
        ("a get cart", "`a` is a node", "client x at a"),
        ("get cart", "must follow a client", "x get KEY"),
        ("x put cart", "needs a value", "CLIENT put KEY VALUE"),
        ("x get cart r=most", "invalid option `r=most`", "one | quorum | all"),
        ("x get cart r=1 r=2", "given twice", "help get"),
        ("x put cart milk max-staleness=1s", "only a get", "help put"),
        ("cluster a b read_repair=off", "unknown option", "`read-repair`"),
        ("cluster a b c n=all kind=register", "fixed replication factor", "a number"),
        ("run 5", "invalid duration", "50ms"),
        ("slow a 0", "invalid factor", "from 1 to 1000000"),
        ("loss NaN%", "invalid percentage", "100%"),
        ("partition a b|a", "listed twice", "help partition"),
        ("client a at b", "already in use", "different names"),
        ("drop a c", "one direction", "`->`"),
        ("expect not missing", "invalid property", "linearizable"),
        ("history model=set", "only to an export", "jsonl="),
        ("allow put", "no goal", "goal stale"),
        ("judge", "no challenge", "`challenge`"),
        ("expect error timeout", "invalid error code", "unavailable"),
    ] {
        let error = parser().parse(line).unwrap_err();
        assert!(error.message.contains(message), "{line}: {error:?}");
        assert!(error.hint.as_ref().unwrap().contains(hint), "{line}: {error:?}");
    }
}

#[test]
fn invalid_line_introduces_no_name() {
    let mut parser = parser();
    parser.parse("join d now").unwrap_err();
    parser.parse("cluster e n=0").unwrap_err();
    assert_eq!(Vec::from_iter(parser.nodes), ["a", "b", "c"]);
}

#[test]
fn damaged_lines_cause_no_panic() {
    let parser = parser();
    for line in table::commands().flat_map(|it| it.example.lines()) {
        for (head, tail) in (0..=line.len()).map(|index| line.split_at(index)) {
            for insertion in ["", "é", "\u{2003}", "\"", "=", " | ", "->", " '' ", "99999999999999999999"] {
                for damaged in [format!("{head}{insertion}"), format!("{head}{insertion}{tail}")] {
                    parser.clone().parse(&damaged).ok();
                    assert!(damaged.is_char_boundary(parser.complete(&damaged).0));
                }
            }
        }
    }
}

#[test]
fn completion_follows_the_usage() {
    for (line, expected) in [
        ("se", "settle"),
        ("x g", "get"),
        ("x get ", "cart"),
        ("x get cart q", "quorum="),
        ("x get cart r=", "r=all r=one r=quorum"),
        ("cut a -> ", "a b c"),
        ("cut a b ", ""),
        ("kill a ", "a b c disk="),
        ("client y ", "at"),
        ("expect member a b s", "suspect"),
        ("drop a -> ", "a b c"),
        ("expect not li", "linearizable"),
        ("goal not st", "stale"),
        ("challenge sl", "sloppy-quorum"),
        ("lesson st", "stale-read"),
    ] {
        assert_eq!(parser().complete(line).1.join(" "), expected, "{line}");
    }
}

#[test]
fn help_fits_in_80_columns() {
    let lab = topics().map(|topic| (Some(topic), Dialect::Lab));
    for (topic, dialect) in lab.chain([(None, Dialect::Lab), (None, Dialect::Dev)]) {
        for line in help(topic, dialect).unwrap().lines() {
            assert!(line.len() <= 80, "{line}");
        }
    }
}
