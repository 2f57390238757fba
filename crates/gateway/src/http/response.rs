//! Responses with a JSON body.

use std::fmt::Display;
use std::io::Write as _;
use std::str::FromStr;

use axum_core::response::{IntoResponse, Response};
use chinwag_client::RegisterVersion;
use hyper::http::header::CONTENT_TYPE;
use hyper::http::header::ETAG;
use hyper::http::{HeaderName, HeaderValue};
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

/// A register's version in quotes. A proxy that compresses a response marks its ETag as weak with `W/`, which
/// is ignored.
pub(crate) struct EntityTag(pub(crate) RegisterVersion);

impl FromStr for EntityTag {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix("W/").unwrap_or(text);
        let version = text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')?.parse().ok());
        version.map(Self).ok_or(())
    }
}

pub(crate) fn set_header(response: &mut Response, name: HeaderName, value: impl Display) {
    let mut buffer = [0; 128];
    let mut remaining = &mut buffer[..];
    let value = match write!(remaining, "{value}").map(|()| remaining.len()) {
        Ok(unused) => HeaderValue::from_bytes(&buffer[..buffer.len() - unused]),
        Err(_longer) => value.to_string().try_into(),
    };
    let mut value = value.expect("the header value is printable ASCII");
    // Few responses share this value, so keep it out of the HPACK table.
    value.set_sensitive(true);
    response.headers_mut().insert(name, value);
}

pub(crate) fn with_etag(mut response: Response, version: Option<RegisterVersion>) -> Response {
    if let Some(version) = version {
        set_header(&mut response, ETAG, format_args!("\"{version}\""));
    }
    response
}
