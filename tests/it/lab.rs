//! Tests of the `lab` command's input, output and exit codes. The language is tested in `crates/lab`.

use std::fs::{File, read_to_string, write};
use std::path::Path;
use std::process::Command;

const SCRIPT: &str = "cluster a n=1\nclient x at a\nx put k v\nx get k\n";

/// Runs the lab with `test.lab` as standard input. Returns the exit code, standard output and standard error.
fn lab(directory: &Path, arguments: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chinwag"));
    command.arg("lab").args(arguments).current_dir(directory);
    let output = command.stdin(File::open(directory.join("test.lab")).unwrap()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

fn directory_with(last_lines: &str) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    write(directory.path().join("test.lab"), format!("{SCRIPT}{last_lines}")).unwrap();
    directory
}

#[test]
fn failed_expectation_is_shown_and_the_script_continues() {
    let directory = directory_with("expect value w\ndiagram svg=out.svg\n");
    let (code, stdout, stderr) = lab(directory.path(), &["test.lab"]);
    assert_eq!((code, stdout.as_str()), (1, "ok\nk = v\n"));
    assert!(
        ["test.lab, line 5", "expect value w", "k = v"].iter().all(|part| stderr.contains(part)),
        "{stderr}"
    );
    assert!(read_to_string(directory.path().join("out.svg")).unwrap().starts_with("<svg"));
}

#[test]
fn syntax_error_on_standard_input_is_reported_before_anything_runs() {
    let (code, stdout, stderr) = lab(directory_with("kill b\n").path(), &[]);
    assert_eq!((code, stdout.as_str()), (2, ""));
    assert!(stderr.contains("standard input, line 5: `b` is not a node"), "{stderr}");
}

#[test]
fn check_compares_reports_and_updates() {
    let directory = directory_with("> k = w\n");
    let path = directory.path();
    let (code, stdout, _) = lab(path, &["--check", ".", "--junit", "report.xml"]);
    assert!(code == 1 && stdout.ends_with("0 passed, 1 failed\n"), "{stdout}");
    assert!(read_to_string(path.join("report.xml")).unwrap().contains("<failure"));
    assert_eq!(lab(path, &["--check", ".", "--update"]).0, 0);
    assert!(read_to_string(path.join("test.lab")).unwrap().ends_with("> ok\nx get k\n> k = v\n"));
    let (code, stdout, _) = lab(path, &["--check", "absent.lab", "test.lab"]);
    assert!(code == 2 && stdout.ends_with("1 passed, 1 failed\n"), "{stdout}");
}

#[test]
fn lesson_is_printed_without_pauses_outside_a_terminal() {
    let (code, stdout, _) = lab(directory_with("").path(), &["--lesson", "stale-read"]);
    assert!(
        code == 0 && stdout.contains("Predict:") && stdout.contains("lab> y get price\nprice = 10\n"),
        "{stdout}"
    );
}

#[test]
fn report_does_not_overwrite_a_script() {
    let directory = directory_with("");
    for arguments in [&["test.lab", "--html", "test.lab"][..], &["--check", ".", "--junit", "test.lab"]] {
        let (code, _, stderr) = lab(directory.path(), arguments);
        assert!(code == 2 && stderr.contains("the file exists"), "{stderr}");
    }
}

#[test]
fn solutions_of_a_challenge_are_graded_and_write_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    write(
        path.join("task.txt"),
        "cluster a b consistency=one\nclient x at a\ngoal stale\nallow put get move",
    )
    .unwrap();
    write(path.join("test.lab"), "x put k v\nx move b\nx get k\ndiagram svg=out.svg").unwrap();
    write(path.join("unsolved.LAB"), "x put k v\nx get k").unwrap();
    write(path.join("cheat.lab"), "cluster a\nclient x at a").unwrap();
    let grade = |arguments: &[&str]| lab(path, &[&["--challenge", "task.txt"], arguments].concat());

    let (code, stdout, _) = grade(&[]);
    assert!(code == 0 && stdout.contains("\nsolved\n") && !path.join("out.svg").exists(), "{stdout}");
    let (code, stdout, _) = grade(&["unsolved.LAB"]);
    assert!(code == 1 && stdout.contains("\nnot solved\n"), "{stdout}");
    let (code, _, stderr) = grade(&["cheat.lab"]);
    assert!(code == 2 && stderr.contains("line 1: the solution changes the set-up"), "{stderr}");
    let (code, stdout, _) = grade(&["--check", "."]);
    assert!(
        code == 2 && stdout.contains("ok      ./test.lab") && stdout.ends_with("1 passed, 2 failed\n"),
        "{stdout}"
    );
    assert!(stdout.contains("skipped ./task.txt"), "{stdout}");
    for (name, message) in [("99", "neither a built-in challenge"), ("cheat.lab", "is not a challenge")] {
        let (code, _, stderr) = lab(path, &["--challenge", name]);
        assert!(code == 2 && stderr.contains(message), "{stderr}");
    }
}
