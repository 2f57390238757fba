//! Checks that the documentation names files that exist, has no broken links, and shows commands that
//! chinwag accepts.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns all files below `folder`, except build output and the Git directory.
pub(crate) fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let is_source = |path: &PathBuf| {
        ![".git", "target", "chinwag-out", "node_modules"].iter().any(|it| path.ends_with(it))
    };
    let below = |path: PathBuf| if path.is_dir() { files(&path) } else { vec![path] };
    entries.filter(is_source).flat_map(below).collect()
}

/// Returns each Markdown file with its text.
fn documents(files: &[PathBuf]) -> impl Iterator<Item = (&Path, String)> {
    let documents = files.iter().filter(|path| path.extension().is_some_and(|it| it == "md"));
    documents.map(|path| (path.as_path(), std::fs::read_to_string(path).unwrap()))
}

fn manual() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs")
}

/// Returns the anchor that mdBook and GitHub give to a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|&c| c.is_alphanumeric() || "-_".contains(c)).collect()
}

/// A link must lead to an existing file and heading. The manual is published alone, so its links stay inside it.
fn is_valid_link(document: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { document.to_owned() } else { document.parent().unwrap().join(path) };
    let Ok(target) = target.canonicalize() else { return false };
    if document.starts_with(manual()) && !target.starts_with(manual().canonicalize().unwrap()) {
        return false;
    }
    let is_heading = |line: &str| line.starts_with('#') && anchor_of(line) == anchor;
    anchor.is_empty() || std::fs::read_to_string(target).is_ok_and(|text| text.lines().any(is_heading))
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let contents = std::fs::read_to_string(manual().join("SUMMARY.md")).unwrap();
    for (page, _) in documents(&files(&manual())).filter(|(page, _)| !page.ends_with("SUMMARY.md")) {
        let link = format!("({})", page.strip_prefix(manual()).unwrap().display());
        assert!(contents.contains(&link), "docs/SUMMARY.md lacks {link}");
    }
}

#[test]
fn tests_that_the_guarantees_name_exist() {
    let text = std::fs::read_to_string(manual().join("concepts/guarantees.md")).unwrap();
    let pieces: Vec<&str> = text.split('`').collect();
    let mut checked = 0;
    for [test, between, file] in pieces.array_windows() {
        if between.trim() == "in" && file.ends_with(".rs") {
            let source = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file));
            assert!(
                source.is_ok_and(|source| source.contains(&format!("fn {test}("))),
                "{file} lacks {test}"
            );
            checked += 1;
        }
    }
    assert!(checked > 20, "only {checked} tests were found");
}

#[test]
fn shopping_cart_tutorial_shows_the_code_of_the_example() {
    let tutorial = include_str!("../../docs/tutorials/shopping-cart.md");
    let blocks: Vec<&str> =
        tutorial.split("```").filter_map(|block| block.strip_prefix("python\n")).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(
            include_str!("../../examples/shopping_cart.py").contains(block),
            "the example lacks:\n{block}"
        );
    }
}

#[test]
fn adapter_guide_shows_the_code_of_the_example() {
    let guide = include_str!("../../docs/how-to/write-adapter.md");
    assert!(guide.contains(include_str!("../../crates/adapters/python/memcached_adapter.py")));
}

#[test]
fn rust_guide_shows_the_code_of_the_example() {
    let guide = include_str!("../../docs/how-to/test-rust.md");
    assert!(guide.contains(include_str!("../../crates/sim/tests/it/merge_siblings.rs")));
}

#[test]
fn documented_files_and_links_exist() {
    let files = files(Path::new(env!("CARGO_MANIFEST_DIR")));
    let mut wrong = Vec::new();
    for (document, text) in documents(&files) {
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(link, _)| link);
        for link in links.filter(|link| !link.contains("://")) {
            if !is_valid_link(document, link) {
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
        let (line, _after_background_job) = line.split_once(" &").unwrap_or((line, ""));
        // Neither a table column with the heading "chinwag" nor a data directory's marker is a command.
        (!rest.starts_with(' ') && !rest.starts_with("store,")).then(|| line.to_owned())
    };
    lines
        .iter()
        .flat_map(|line| line.split(" | ").flat_map(|it| it.split(" && ")))
        .filter_map(command)
        .collect()
}

#[cfg(feature = "long")]
#[test]
fn documented_commands_parse() {
    let directory = tempfile::tempdir().unwrap();
    let mut checked = 0;
    let mut wrong = Vec::new();
    for (document, text) in documents(&files(Path::new(env!("CARGO_MANIFEST_DIR")))) {
        // The examples of this generated page are tested with the help texts that they come from.
        if document.ends_with("reference/commands.md") {
            continue;
        }
        for line in command_lines(&text) {
            // The flags before `--help` are parsed first, so an unknown flag is still rejected.
            let (own, _of_another_program) = line.split_once(" -- ").unwrap_or((&line, ""));
            let script = format!("exec \"$0\" {own} --help");
            let mut command = Command::new("sh");
            command.args(["-c", &script, env!("CARGO_BIN_EXE_chinwag")]).current_dir(&directory);
            // These shell variables of the documents must have valid values.
            command.envs([("context", "YQ"), ("machine", "m1")]);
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
