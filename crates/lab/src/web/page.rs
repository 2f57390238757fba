//! Assembles the front end into one HTML document. The live page and the replay differ only in their embedded
//! data, and in whether they may connect to a server.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use chinwag_protocol::THEME_CSS;
use ring::digest::{SHA256, digest};
use serde::Serialize;

const TEMPLATE: &str = include_str!("page/index.html");
const STYLE: &str = include_str!("page/style.css");
/// The files form one JavaScript module, because a replay cannot import other files. Each file uses only the
/// files above it.
const SCRIPT: &str = concat!(
    include_str!("page/dom.js"),
    include_str!("page/network.js"),
    include_str!("page/messages.js"),
    include_str!("page/stores.js"),
    include_str!("page/transcript.js"),
    include_str!("page/player.js"),
    include_str!("page/menus.js"),
    include_str!("page/prompt.js"),
    include_str!("page/live.js"),
    include_str!("page/main.js"),
);

/// Returns the page that drives a server's lab.
pub(super) fn live() -> String {
    assemble("null", "'self'")
}

/// Returns the page that replays `recording`.
pub(super) fn replay(recording: &impl Serialize) -> String {
    // JSON without a literal `<` cannot end the element that contains it.
    assemble(&to_json(recording).replace('<', "\\u003c"), "'none'")
}

pub(super) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all maps in a recording have string keys")
}

fn assemble(recording_json: &str, connect_source: &str) -> String {
    let style = [THEME_CSS, STYLE].concat();
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; img-src data:; connect-src {connect_source}; \
         base-uri 'none'; form-action 'none'",
        hash_source(SCRIPT),
        hash_source(&style),
    );
    // The recording comes last, so that a placeholder in a user's value is not replaced.
    TEMPLATE
        .replace("{{policy}}", &policy)
        .replace("{{style}}", &style)
        .replace("{{script}}", SCRIPT)
        .replace("{{recording}}", recording_json)
}

/// Returns the Content Security Policy source that allows exactly this inline text. Browsers normalize line
/// endings before they compute the hash.
fn hash_source(text: &str) -> String {
    format!("'sha256-{}'", BASE64_STANDARD.encode(digest(&SHA256, text.replace("\r\n", "\n").as_bytes())))
}
