//! Responses with a JSON body.

use axum_core::response::{IntoResponse, Response};
use hyper::http::header::CONTENT_TYPE;
use serde::Serialize;

/// Returns a response whose body is one line of JSON.
pub(crate) fn json(body: &impl Serialize) -> Response {
    let mut text = serde_json::to_vec(body).expect("every map in a response has string keys");
    text.push(b'\n');
    ([(CONTENT_TYPE, "application/json")], text).into_response()
}
