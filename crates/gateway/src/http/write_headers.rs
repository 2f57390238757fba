//! The rule that a header which would change the meaning of a write is honored or refused, and never ignored. A route
//! honors the headers that its entry in the route table declares.

use hyper::http::{HeaderMap, HeaderValue};

use super::parameters::{Parameter, ParameterLocation};
use super::problem::{Code, Problem};

/// Fails if `headers` has one that could change the meaning of a write, and that is not among `parameters`.
pub(crate) fn check(headers: &HeaderMap, parameters: &[Parameter]) -> Result<(), Problem> {
    let declared =
        || parameters.iter().filter(|it| it.location == ParameterLocation::Header).map(|it| it.name);
    for (name, value) in headers {
        if let Some(remedy) = remedy(name.as_str(), value)
            && !declared().any(|declared| name == declared)
        {
            let accepted = Vec::from_iter(declared()).join(", ");
            let hint = match remedy {
                Remedy::Other(hint) => hint.to_owned(),
                Remedy::Remove if accepted.is_empty() => "remove the header".to_owned(),
                Remedy::Remove => format!("remove the header; this endpoint accepts {accepted}"),
            };
            let detail = format!("this endpoint cannot honor the header `{name}`");
            return Err(Problem::new(Code::Invalid, detail).with_hint(hint));
        }
    }
    Ok(())
}

enum Remedy {
    Remove,
    Other(&'static str),
}

/// Returns what to do without a header, or `None` if a write means the same with and without it. RFC 9110 defines
/// `If-Modified-Since` and `If-Range` only for reads.
fn remedy(name: &str, value: &HeaderValue) -> Option<Remedy> {
    let is = |text: &str| value.as_bytes().eq_ignore_ascii_case(text.as_bytes());
    Some(Remedy::Other(match name {
        // The test devices of the Python client number their attempts.
        "chinwag-attempt" => return None,
        "content-encoding" if is("identity") || is("") => return None,
        "transfer-encoding" if is("chunked") => return None,
        "content-encoding" | "transfer-encoding" => {
            "send the body without compression, or remove the header to store the compressed bytes as the value"
        }
        "content-range" | "range" => "send the whole value",
        "if-unmodified-since" => "use If-Match with the ETag of a register",
        "x-http-method" | "x-http-method-override" | "x-method-override" => {
            "send the request with that method"
        }
        "x-riak-vclock" => "send the Chinwag-Context header of a read",
        "chinwag-ttl-ms" => "set a time to live with the query parameter `ttl`, as in `?ttl=30m`",
        "if-match" | "if-none-match" | "if" => return Some(Remedy::Remove),
        _ => return name.starts_with("chinwag").then_some(Remedy::Remove),
    }))
}
