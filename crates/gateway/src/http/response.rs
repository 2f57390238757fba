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

/// A JSON array that is encoded item by item, so that its size is known as it grows.
#[derive(Debug, Default)]
pub(crate) struct JsonArray(Vec<u8>);

impl JsonArray {
    pub(crate) fn push(&mut self, item: &impl Serialize) {
        self.0.push(if self.0.is_empty() { b'[' } else { b',' });
        serde_json::to_writer(&mut self.0, item).expect("every map in a response has string keys");
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl IntoResponse for JsonArray {
    fn into_response(mut self) -> Response {
        self.0.extend_from_slice(if self.0.is_empty() { b"[]\n" } else { b"]\n" });
        ([(CONTENT_TYPE, "application/json")], self.0).into_response()
    }
}
