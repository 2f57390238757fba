//! The layout of the help. `-h` fits on one screen, and `--help` adds the rarely used flags and examples.

use clap::Command;

use crate::cli::failure::Exit;
use crate::cli::{HEADINGS, study};

/// The maximum width of the help, in columns.
pub(super) const WIDTH: usize = 100;

const ABOUT: &str = "A Dynamo-style replicated key-value store that measures its own staleness";

const EXAMPLES: &str = "  # Start a single node
  chinwag auth secret new --out cluster.secret
  chinwag node --name a --n 1

  # In another terminal, write and read a key
  chinwag put greeting hello
  chinwag get greeting";

const ENVIRONMENT: &str = "\
Environment:
  CHINWAG_CONNECT  Nodes to connect to, as HOST:PORT, separated by commas (--connect)
  CHINWAG_SECRET   Path to the cluster secret file (--secret)
  CHINWAG_LOG      Log filter, such as debug or chinwag_client=trace";

/// Adds the top-level help to `root`, and completes the help of its subcommands.
pub(super) fn lay_out(root: Command) -> Command {
    let first_step = format!(
        "Start with `{}`. For options and examples, run `chinwag COMMAND --help`.",
        study::FIRST_COMMAND
    );
    let template = format!(
        "{{about}}\n{{usage-heading}} {{usage}}\n{first_step}{}{{after-help}}",
        commands_by_heading(&root)
    );
    let exit_codes =
        Exit::DOCUMENTED.map(|(exit, meaning)| format!("  {}  {meaning}", exit.code())).join("\n");
    root.about(ABOUT)
        .long_about(None)
        .help_template(template)
        .after_long_help(format!(
            "Examples:\n{}{EXAMPLES}\n\n{ENVIRONMENT}\n\nExit codes:\n{exit_codes}",
            study::EXAMPLES
        ))
        .max_term_width(WIDTH)
        .mut_subcommands(lay_out_subcommand)
}

/// Lists the top-level commands. clap itself supports only one heading for subcommands.
fn commands_by_heading(root: &Command) -> String {
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or_default();
    let mut text = String::new();
    for (heading, names) in HEADINGS {
        text += &format!("\n\n{header}{heading}:{header:#}");
        for name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about).unwrap_or_default();
            text += &format!("\n  {literal}{name:width$}{literal:#} {about}");
        }
    }
    text
}

fn lay_out_subcommand(command: Command) -> Command {
    let command = command.mut_subcommands(lay_out_subcommand).mut_args(|arg| {
        let has_variable = arg.get_env().is_some();
        arg.hide_env_values(has_variable)
    });
    if command.has_subcommands() && command.get_after_long_help().is_none() {
        let examples: Vec<_> = command.get_subcommands().filter_map(first_example).collect();
        command.after_long_help(format!("Examples:\n{}", examples.join("\n\n")))
    } else if command.get_arguments().any(clap::Arg::is_hide_short_help_set) {
        command.after_help("Use --help for more options and for examples.")
    } else {
        command
    }
}

fn first_example(command: &Command) -> Option<String> {
    let text = command.get_after_long_help()?.to_string();
    text.strip_prefix("Examples:\n")?.split("\n\n").next().map(str::to_owned)
}
