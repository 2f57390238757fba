//! Tests of the command line as a whole: its help, its aliases and its usage errors.

use std::collections::BTreeSet;

use clap::error::ContextKind;

use super::*;
use crate::cli::HEADINGS;

/// The height of a screen, in lines.
const SCREEN_LINES: usize = 30;

/// Splits a shell command into words, up to the first pipe or redirection.
fn words(line: &str) -> Vec<OsString> {
    let words = shlex::split(&format!("chinwag {line}")).unwrap().into_iter();
    words.take_while(|word| !["|", "<", ">"].contains(&word.as_str())).map(OsString::from).collect()
}

fn error(line: &str) -> clap::Error {
    parse(words(line)).unwrap_err()
}

/// Returns the path of every documented command, including the empty path of `chinwag` itself.
fn paths() -> Vec<String> {
    descendants(&documented()).into_iter().map(|(path, _)| path).chain([String::new()]).collect()
}

fn help_text(line: &str) -> String {
    documented().term_width(help::WIDTH).try_get_matches_from(words(line)).unwrap_err().to_string()
}

#[test]
fn definition_is_consistent() {
    definition::<Invocation>().debug_assert();
}

#[test]
fn every_top_level_command_has_a_heading() {
    let listed: BTreeSet<_> = HEADINGS.iter().flat_map(|(_, names)| *names).copied().collect();
    assert_eq!(listed, BTreeSet::from_iter(documented().get_subcommands().map(clap::Command::get_name)));
}

#[test]
fn short_help_fits_on_one_screen() {
    let heights = paths().into_iter().map(|path| (help_text(&format!("{path} -h")).lines().count(), path));
    let too_long: Vec<_> = heights.filter(|(lines, _)| *lines > SCREEN_LINES).collect();
    assert!(too_long.is_empty(), "set hide_short_help on rarely used flags: {too_long:?}");
}

#[test]
fn long_help_has_examples_that_parse() {
    for path in paths() {
        let text = help_text(&format!("{path} --help"));
        let (_, examples) = text.split_once("\nExamples:\n").unwrap_or_default();
        let lines = examples.lines().take_while(|line| !line.starts_with(char::is_alphabetic));
        let commands = lines.filter(|line| !line.is_empty() && !line.starts_with("  #"));
        let examples: Vec<_> = commands.map(|line| line.strip_prefix("  chinwag ").expect(line)).collect();
        assert!(examples.iter().any(|example| example.starts_with(&path)), "`{path}` has no example");
        for example in examples {
            let example = example.replace("$CONTEXT", "Y29udGV4dA");
            parse(words(&example)).unwrap_or_else(|error| panic!("chinwag {example}\n{error}"));
        }
    }
}

#[test]
fn json_flag_is_not_listed_under_an_unrelated_heading() {
    for (path, command) in descendants(&documented()) {
        let json = command.get_arguments().find(|arg| arg.get_long() == Some("json"));
        assert_eq!(json.and_then(clap::Arg::get_help_heading), None, "{path}");
    }
}

#[test]
fn aliases_parse_like_the_current_names() {
    for (alias, current) in [
        ("set rm ls", "put rm ls"),
        ("rm k", "delete k"),
        ("del k", "delete k"),
        ("ls", "list"),
        ("keys", "list"),
        ("serve", "node"),
        ("cluster leave a", "cluster decommission a"),
        ("simulate --w 2", "experiment run --write-consistency 2"),
    ] {
        let [alias, current] = [alias, current].map(|line| format!("{:?}", parse(words(line)).unwrap()));
        assert_eq!(alias, current);
    }
    assert_eq!(error("version").kind(), ErrorKind::DisplayVersion);
    assert_eq!(error("help simulate").to_string(), error("experiment run --help").to_string());
}

#[test]
fn generate_reference_is_accepted_but_not_documented() {
    assert!(parse(words("generate reference")).is_ok());
    assert!(!help_text("generate --help").contains("reference"));
    assert!(!paths().contains(&"generate reference".to_owned()));
}

#[test]
fn bench_takes_the_share_of_reads_as_a_fraction() {
    for value in ["0", ".9", "1"] {
        assert!(parse(words(&format!("cluster bench --reads {value}"))).is_ok(), "{value}");
    }
    for value in ["90", "90%", "nan"] {
        assert!(error(&format!("cluster bench --reads {value}")).to_string().contains("from 0 to 1"));
    }
}

#[test]
fn suggestions_use_current_names() {
    for (line, suggestion) in [
        ("staus", "'chinwag cluster status'"),
        ("cluster membrs", "'chinwag cluster members'"),
        ("sweep", "'chinwag experiment sweep'"),
        ("cluster stats", "'chinwag store stats'"),
        ("start", "'chinwag node'"),
        ("get k --host a", "'--connect'"),
        ("--json cluster status", "options must follow"),
        ("GET k", "'chinwag get'"),
        ("experiment run --level one", "'--consistency'"),
        ("node --seeds a", "'--seed-node'"),
    ] {
        let message = error(line).to_string();
        assert!(message.contains(suggestion), "{message}");
    }
}

#[test]
fn suggestions_are_never_destructive() {
    let paths = paths();
    for path in suggestions::DESTRUCTIVE_COMMANDS {
        assert!(paths.contains(&path.to_owned()), "{path} is not a command");
        let name = path.rsplit(' ').next().unwrap();
        for typo in [format!("{path}x"), format!("{name}x")] {
            assert_eq!(error(&typo).get(ContextKind::SuggestedSubcommand), None, "{typo}");
        }
    }
    assert!(!error("cluster rm a").to_string().contains("remove"));
    assert!(!error("cluster remove a --data").to_string().contains("--data-is-lost"));
}

#[test]
fn value_with_leading_dash_is_an_error_not_a_help_request() {
    for line in ["put key -hidden", "get -hello", "put key -x"] {
        assert_eq!(error(line).kind(), ErrorKind::UnknownArgument, "{line}");
    }
    for line in ["put -h", "get --help", "put -h -- -hidden"] {
        assert_eq!(error(line).kind(), ErrorKind::DisplayHelp, "{line}");
    }
    assert_eq!(error("-V").kind(), ErrorKind::DisplayVersion);
    assert!(parse(words("put key -- -hidden")).is_ok());
}
