//! `/console`: the files of `interfaces/http/console/`, which the binary has inside it.
//!
//! They hold no data, so they need no token. The page sends its user's token with each request.

use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Redirect, Response};

/// The page loads and asks only its own host. With Trusted Types and no policy, browsers refuse to
/// make markup or a script of any text. That also covers stored values, which have the same origin.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; worker-src 'none'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../../console/", $name)))),*]
    };
}

/// The name and the text of each file.
const FILES: &[(&str, &str)] = files!(
    "index.html" "icon.svg" "style.css"
    "main.js"
    "lib/api.js" "lib/bytes.js" "lib/chart.js" "lib/dom.js" "lib/folders.js" "lib/format.js"
    "lib/cells.js" "lib/health.js" "lib/history.js" "lib/place.js"
    "views/editor.js" "views/key.js" "views/keys.js" "views/keyspaces.js" "views/nodes.js"
    "views/overview.js" "views/ring.js" "views/sign-in.js" "views/traffic.js" "views/value.js"
    "vendor/uPlot.iife.min.js" "vendor/uPlot.min.css" "vendor/uPlot.LICENSE"
);

/// Whether a path belongs to the console.
pub(super) fn has(path: &str) -> bool {
    path == "/console" || path.starts_with("/console/")
}

pub(super) async fn file(request: Request) -> Response {
    // All addresses in the page are relative to `/console`, so it works behind a proxy's prefix.
    let name = match request.uri().path().strip_prefix("/console/") {
        None => "index.html",
        Some("" | "index.html") => return Redirect::permanent("../console").into_response(),
        Some(name) => name,
    };
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return super::unknown(request).await.into_response();
    };
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // After an upgrade, old and new modules must not be mixed.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, *text).into_response()
}
