//! Tests of recordings and of the page's requests. `tests/it/lab_web.rs` tests the server and the page.

use serde_json::json;

use super::api::{PageBackend, PageRequest, RecordingChange};
use super::recording::MESSAGES_PER_TOPIC_MAX;
use super::{LabGuide, LabRecording, RecordingError};
use crate::Script;

fn guide(source: &str) -> LabGuide {
    LabGuide::from_script(&Script::parse(source).unwrap(), "test.lab")
}

#[test]
fn comments_of_a_script_become_title_prose_and_questions() {
    let source = "# Title\n\n# One\n# paragraph.\n#\ncluster a\n  #? Why?\ntime\n> 0.000s\nexpect same\n";
    let expected = json!({
        "title": "Title",
        "lesson": null,
        "introduction": [{ "kind": "prose", "text": "One paragraph." }],
        "steps": [
            { "command": "cluster a", "notes": [{ "kind": "predict", "text": "Why?" }] },
            { "command": "time", "notes": [] },
            { "command": "expect same", "notes": [] },
        ],
    });
    assert_eq!(json!(guide(source)), expected);
    assert_eq!(json!(guide("# Prose\ncluster a"))["title"], "test.lab");
}

#[test]
fn guide_continues_as_if_the_user_had_run_no_commands() {
    let [direct, interrupted] = [&[][..], &["kill b", "run 1s"]].map(|commands| {
        let mut recording = LabRecording::start(guide("cluster a b n=2\nclient x at a\nx put k v")).unwrap();
        for command in commands {
            recording.execute(usize::MAX, command).unwrap();
        }
        recording.finish_guide().unwrap();
        json!(recording.update_after(0))
    });
    assert_eq!(direct["frames"][2]["output"]["text"], "ok\n");
    assert_eq!(direct, interrupted);
}

#[test]
fn rejected_commands_leave_the_recording_unchanged() {
    let mut recording = LabRecording::start(guide("cluster a n=1")).unwrap();
    recording.execute(1, "run 1s").unwrap();
    let before = json!(recording.update_after(0));
    assert_eq!(recording.execute(1, "kill\na"), Err(RecordingError::LineBreak));
    assert!(matches!(recording.execute(1, "cluster a a"), Err(RecordingError::Syntax(_))));
    assert!(matches!(recording.execute(1, "kill z"), Err(RecordingError::Syntax(_))));
    assert_eq!(json!(recording.update_after(0)), before);
    assert_eq!(recording.lab().script(), "cluster a n=1\nrun 1s\n");
}

#[test]
fn frame_names_the_topics_whose_messages_it_omits() {
    let mut recording = LabRecording::start(guide("cluster a b c")).unwrap();
    recording.execute(1, "run 15s").unwrap();
    let frame = &json!(recording.update_after(1))["frames"][0];
    let messages = frame["output"]["messages"].as_array().unwrap();
    assert_eq!(
        messages.iter().filter(|message| message["topic"] == "gossip").count(),
        MESSAGES_PER_TOPIC_MAX
    );
    let truncated = frame["truncated_topics"].as_array().unwrap();
    assert!(truncated.contains(&json!("gossip")) && !truncated.contains(&json!("data")), "{truncated:?}");
}

#[test]
fn outdated_tab_changes_nothing_and_receives_all_frames() {
    let mut backend = PageBackend::new(LabRecording::start(guide("cluster a n=1")).unwrap());
    let [first, second] =
        [RecordingChange::Execute { after: 1, command: "time".to_owned() }, RecordingChange::Undo]
            .map(|change| backend.handle(PageRequest::Change { revision: 0, change }));
    assert_eq!(first["update"]["kept_frames"], 1);
    assert!(second["error"]["message"].as_str().unwrap().contains("another tab"));
    assert_eq!(second["update"]["frames"][1]["command"], "time");
}
