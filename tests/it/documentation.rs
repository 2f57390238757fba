//! Checks that the documentation names files that exist, has no broken links, and shows commands that chinwag
//! accepts.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns all files below `folder`, except build output and the Git directory.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let is_source = |path: &PathBuf| ![".git", "target", "chinwag-out"].iter().any(|it| path.ends_with(it));
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.filter(is_source).flat_map(below).collect()
}

/// Returns each Markdown file with its text.
fn documents(files: &[PathBuf]) -> impl Iterator<Item = (&Path, String)> {
    let documents = files.iter().filter(|path| path.extension().is_some_and(|it| it == "md"));
    documents.map(|path| (path.as_path(), std::fs::read_to_string(path).unwrap()))
}

#[test]
fn documented_files_and_links_exist() {
    let files = files(Path::new(env!("CARGO_MANIFEST_DIR")));
    let mut wrong = Vec::new();
    for (document, text) in documents(&files) {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
        for link in links.filter(|link| !link.contains("://")) {
            let path = link.split('#').next().unwrap_or_default();
            if !document.parent().unwrap().join(path).exists() {
                wrong.push(format!("{} links to {link}", document.display()));
            }
        }
        // After a split at backticks, every second piece is code.
        for code in text.split('`').skip(1).step_by(2).filter(|code| code.ends_with(".rs")) {
            let is_name = code.chars().all(|c| c.is_ascii_alphanumeric() || "_-/.".contains(c));
            if is_name && !files.iter().any(|path| path.ends_with(code)) {
                wrong.push(format!("{} names {code}", document.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Returns the arguments of each `chinwag` command line in a document, from both code blocks and inline code.
fn command_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for (index, piece) in text.split("```").enumerate() {
        if index % 2 == 1 {
            lines.extend(piece.replace("\\\n", " ").lines().map(str::to_owned));
        } else {
            lines.extend(piece.split('`').skip(1).step_by(2).map(|code| code.replace('\n', " ")));
        }
    }
    let command = |part: &str| {
        let part = part.trim().trim_start_matches("$ ");
        let prefixes = ["chinwag ", "cargo run -- ", "cargo run --release -- "];
        let rest = prefixes.iter().find_map(|prefix| part.strip_prefix(prefix))?;
        let (line, _comment) = rest.split_once(" #").unwrap_or((rest, ""));
        // A table column with the heading "chinwag" is not a command.
        (!rest.starts_with(' ')).then(|| line.trim_end().trim_end_matches('&').to_owned())
    };
    lines
        .iter()
        .flat_map(|line| line.split(" | ").flat_map(|it| it.split(" && ")))
        .filter_map(command)
        .collect()
}

#[test]
fn documented_commands_parse() {
    let directory = tempfile::tempdir().unwrap();
    let mut checked = 0;
    let mut wrong = Vec::new();
    for (document, text) in documents(&files(Path::new(env!("CARGO_MANIFEST_DIR")))) {
        let is_built_in = |line: &String| cfg!(feature = "parquet") || !line.starts_with("export");
        for line in command_lines(&text).into_iter().filter(is_built_in) {
            // The flags before `--help` are parsed first, so an unknown flag is still rejected.
            let (own, _of_another_program) = line.split_once(" -- ").unwrap_or((&line, ""));
            let script = format!("exec \"$0\" {own} --help");
            let mut command = Command::new("sh");
            command.args(["-c", &script, env!("CARGO_BIN_EXE_chinwag")]).current_dir(&directory);
            let output = command.output().expect("there is a shell");
            checked += 1;
            if !output.status.success() {
                let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
                wrong.push(format!("{}: chinwag {line}\n{stderr}", document.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} were found");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
