//! Cross-origin resource sharing (CORS), as specified in the Fetch standard.

use std::str::FromStr;
use std::time::Duration;

use hyper::http::{HeaderName, HeaderValue, Method};
use tower_http::cors::{AllowHeaders, CorsLayer};

use super::routes::ROUTES;
use crate::shared::settings::Origin;

/// How long a browser may reuse the response to a preflight request.
const PREFLIGHT_LIFETIME: Duration = Duration::from_mins(10);

/// Returns the layer that lets pages from `origins` use the API, or `None` if no origin is allowed.
pub(crate) fn layer(origins: &[Origin]) -> Option<CorsLayer> {
    if origins.is_empty() {
        return None;
    }
    let documented = ROUTES.iter().flat_map(|route| route.responses).flat_map(|response| response.3);
    let mut exposed =
        Vec::from_iter(documented.map(|header| header.name).chain(["Chinwag-Time", "Retry-After"]));
    exposed.sort_unstable();
    exposed.dedup();
    let layer = CorsLayer::new()
        .allow_origin(Vec::from_iter(origins.iter().filter_map(|it| HeaderValue::from_str(it.as_str()).ok())))
        .allow_methods([Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::PATCH, Method::DELETE])
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(Vec::from_iter(
            exposed.into_iter().filter_map(|name| HeaderName::from_str(name).ok()),
        ))
        .max_age(PREFLIGHT_LIFETIME);
    Some(layer)
}
