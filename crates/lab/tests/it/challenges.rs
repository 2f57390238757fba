//! Each built-in challenge accepts an honest solution, and rejects attempts to cheat.

use std::assert_matches;
use std::path::Path;

use chinwag_lab::{BuiltInChallenge, CHALLENGES, Challenge, ChallengeError, ScriptCheck, ScriptProblem};

use super::{CRATE, lab_after};

fn honest_solution(built_in: &BuiltInChallenge) -> String {
    std::fs::read_to_string(Path::new(CRATE).join(format!("tests/solutions/{}.lab", built_in.name))).unwrap()
}

fn problems(built_in: &BuiltInChallenge, solution: &str) -> Vec<ScriptProblem> {
    ScriptCheck::grade(&built_in.challenge(), solution).problems
}

fn client_names(built_in: &BuiltInChallenge) -> Vec<String> {
    lab_after(built_in.source).snapshot().unwrap().clients.into_iter().map(|client| client.name).collect()
}

#[cfg(feature = "long")]
#[test]
fn honest_solution_is_accepted_with_and_without_the_setup() {
    for built_in in CHALLENGES {
        let solution = honest_solution(built_in);
        assert_eq!(problems(built_in, &solution), [], "{}", built_in.name);
        let saved = lab_after(&format!("{}judge\nexpect value wrong\n{solution}", built_in.source))
            .script()
            .to_owned();
        assert_eq!(problems(built_in, &saved), [], "{saved}");
    }
}

#[cfg(feature = "long")]
#[test]
fn writing_the_expected_value_solves_nothing() {
    for built_in in CHALLENGES {
        let without_limit = Challenge::parse(&built_in.source.replace("commands=", "commands=99")).unwrap();
        let names = client_names(built_in);
        let [x, y] = [&names[0], names.last().unwrap()];
        let put = |value| format!("{x} put k {value}\nsettle\n{y} get k\nexpect value {value}\n");
        let with_one_value = honest_solution(built_in).replace("price 12", "price 10");
        let repeated = format!(
            "{x} put price 10\n{x} put motto new\n{x} put question lunch?\n\
             {x} put cart eggs\n{x} put cart toast\nsettle\n{with_one_value}"
        );
        for solution in [String::new(), ["2", "3", "1"].map(put).concat(), repeated] {
            let problems = ScriptCheck::grade(&without_limit, &solution).problems;
            assert_matches!(problems[..], [ScriptProblem::NotSolved(_)], "{}: {problems:?}", built_in.name);
        }
    }
}

#[test]
fn changing_the_setup_is_rejected() {
    for built_in in CHALLENGES {
        let (setup, solution) = (built_in.source, honest_solution(built_in));
        let client = &client_names(built_in)[0];
        for (cheat, reason) in [
            (setup.replace("n=3", "n=1") + &solution, "changes the set-up"),
            (setup.replace("\ngoal", "\n# goal") + &solution, "changes the set-up"),
            (setup.replace("\nallow", "\nallow kill") + &solution, "changes the set-up"),
            (format!("time\n{setup}{solution}"), "changes the set-up"),
            (
                format!("{setup}'cluster' a\nclient x at a\nx get k\ngoal not stale\nallow get"),
                "changes the set-up",
            ),
            (format!("client w at a\n{solution}"), "does not allow `client`"),
            (format!("allow kill\n{solution}"), "does not allow `allow`"),
            (format!("kill c disk=lost\n{solution}"), "does not allow `kill`"),
            (format!("{client} set r=1\n{solution}"), "does not allow `set`"),
            (format!("{client} get k r=1\n{solution}"), "does not allow the option `r=`"),
            (format!("{client} get k\n").repeat(3) + &solution, "allows only"),
        ] {
            let problems = problems(built_in, &cheat);
            let is_rejected =
                matches!(&problems[..], [ScriptProblem::Invalid(it)] if it.error.message.contains(reason));
            assert!(is_rejected, "{cheat}\n{problems:?}");
        }
    }
}

#[test]
fn script_that_continues_after_allow_is_no_challenge() {
    for source in ["", "cluster a\ngoal stale", "cluster a\ngoal stale\nallow get\ntime"] {
        assert_eq!(Challenge::parse(source).unwrap_err(), ChallengeError::NoAllow);
    }
}

#[test]
fn goal_is_not_met_by_another_client_or_by_the_output_of_judge() {
    for (goal, is_solved) in [
        ("value v client=x", true),
        ("value v client=y", false),
        ("not stale client=y", false),
        ("output 'k = v'", true),
        ("output unseen", false),
        ("stored a k v", true),
    ] {
        let source =
            format!("cluster a\nclient x at a\nclient y at a\ngoal {goal}\nallow put get commands=2");
        let check =
            ScriptCheck::grade(&Challenge::parse(&source).unwrap(), "x put k v\nsettle\nx get k\njudge");
        assert_eq!(check.problems.is_empty(), is_solved, "{goal}: {:?}", check.problems);
    }
}
