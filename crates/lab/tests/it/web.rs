//! Tests of recordings and of the page's requests. `tests/it/lab_web.rs` tests the page itself.

use std::io::{Write as _, read_to_string};
use std::net::TcpStream;

use chinwag_lab::{LabGuide, LabRecording, LabServer, RecordingError, Script};
use serde_json::{Value, json};

/// Sends the requests of a browser tab to a server in this process.
#[derive(Clone)]
struct Tab {
    host: String,
    revision: u64,
}

impl Tab {
    /// Starts a server with the script `source` as its guide.
    fn open(source: &'static str) -> Self {
        let server = LabServer::bind(0).unwrap();
        let host = server.url().split('/').nth(2).unwrap().to_owned();
        std::thread::spawn(move || server.serve(LabRecording::start(guide(source)).unwrap()));
        Self { host, revision: 0 }
    }

    fn send(&self, request: &Value) -> Value {
        let host = &self.host;
        let body = request.to_string();
        let headers = format!("Host: {host}\r\nOrigin: http://{host}\r\nContent-Length: {}", body.len());
        let mut stream = TcpStream::connect(host).unwrap();
        write!(stream, "POST /api HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
        serde_json::from_str(read_to_string(stream).unwrap().split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    fn recording(&self) -> Value {
        self.send(&json!({ "type": "load" }))["update"].take()
    }

    fn change(&mut self, change: Value) -> Value {
        let response = self.send(&json!({ "type": "change", "revision": self.revision, "change": change }));
        self.revision = response["revision"].as_u64().unwrap();
        response
    }

    /// Executes `command` in place of all but the first `after` commands.
    fn execute(&mut self, after: usize, command: &str) -> Value {
        self.change(json!({ "execute": { "after": after, "command": command } }))
    }
}

fn guide(source: &str) -> LabGuide {
    LabGuide::from_script(&Script::parse(source).unwrap(), "test.lab")
}

#[test]
fn comments_of_a_script_become_title_prose_and_questions() {
    let source = "# Title\n\n# One\n# paragraph.\n#\ncluster a\n  #? Why?\ntime\n> 0.000s\nexpect same\n";
    let expected = json!({
        "title": "Title",
        "lesson": null,
        "setup_steps": 0,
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
        let mut tab = Tab::open("cluster a b n=2\nclient x at a\nx put k v");
        for command in commands {
            assert_eq!(tab.execute(usize::MAX, command)["error"], Value::Null);
        }
        tab.change(json!("advance"));
        tab.change(json!("advance"));
        tab.recording()
    });
    assert_eq!(direct["frames"][2]["output"]["text"], "ok\n");
    assert_eq!(direct, interrupted);
}

#[test]
fn rejected_commands_leave_the_recording_unchanged() {
    let [mut tab, mut undisturbed] = ["cluster a n=1"; 2].map(Tab::open);
    assert_eq!(tab.execute(1, "run 1s"), undisturbed.execute(1, "run 1s"));
    assert_eq!(tab.execute(1, "kill\na")["error"]["message"], RecordingError::LineBreak.to_string());
    assert_ne!(tab.execute(1, "cluster a a")["error"], Value::Null);
    assert_ne!(tab.execute(1, "kill z")["error"], Value::Null);
    assert_eq!(tab.recording(), undisturbed.recording());
    assert_eq!(tab.execute(2, "time")["update"], undisturbed.execute(2, "time")["update"]);
}

#[test]
fn frame_names_the_topics_whose_messages_it_omits() {
    let frame = &Tab::open("cluster a b c").execute(1, "run 15s")["update"]["frames"][0];
    let messages = frame["output"]["messages"].as_array().unwrap();
    assert_eq!(messages.iter().filter(|message| message["topic"] == "gossip").count(), 40);
    let truncated = frame["truncated_topics"].as_array().unwrap();
    assert!(truncated.contains(&json!("gossip")) && !truncated.contains(&json!("data")), "{truncated:?}");
}

#[test]
fn outdated_tab_changes_nothing_and_receives_all_frames() {
    let mut tab = Tab::open("cluster a n=1");
    let mut outdated = tab.clone();
    let first = tab.execute(1, "time");
    let second = outdated.change(json!("undo"));
    assert_eq!(first["update"]["kept_frames"], 1);
    assert!(second["error"]["message"].as_str().unwrap().contains("another tab"));
    assert_eq!(second["update"]["frames"][1]["command"], "time");
}

#[test]
fn setup_of_a_challenge_cannot_be_undone_or_replaced() {
    let mut tab = Tab::open("cluster a\nclient x at a\ngoal stale\nallow get");
    tab.change(json!("undo"));
    assert!(tab.execute(1, "kill a")["error"]["message"].as_str().unwrap().contains("does not allow"));
    assert_eq!(tab.execute(1, "x get k")["update"]["kept_frames"], 4);
}
