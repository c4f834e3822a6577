//! The files of the front end, embedded in the program. They hold no data of the fleet, and need no token.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, Uri, header};

macro_rules! embed {
    ($($directory:literal: $($path:literal)*;)*) => {
        &[$($(($path, include_bytes!(concat!("../../../web/", $directory, $path)))),*),*]
    };
}

const PAGE: &str = include_str!("../../../web/src/index.html");

/// The embedded files, by the directory in `ops/web` that their URLs are relative to.
const FILES: &[(&str, &[u8])] = embed! {
    "src/": "components/basics.js" "components/chart.js" "components/findings.js" "components/header.js" "components/icon.js"
        "components/map-layout.js" "components/map.js" "components/matrix.js" "components/table.js" "fleet.js" "format.js"
        "hooks.js" "logo.svg" "main.js" "route.js" "scroll.js" "styles/base.css" "styles/components.css" "styles/map.css"
        "styles/matrix.css" "styles/views.css" "theme.js" "token.js" "views/client.js" "views/clients.js" "views/events.js"
        "views/locked.js" "views/node.js" "views/nodes.js" "views/overview.js" "views/path.js" "views/usage.js"
        "views/refusals.js" "components/derp-map.js" "components/map-links.js";
    "": "vendor/LICENSES.txt" "vendor/countries-110m.json" "vendor/d3-array.js" "vendor/d3-geo.js" "vendor/htm-preact.js"
        "vendor/htm.js" "vendor/inter.woff2" "vendor/preact-hooks.js" "vendor/preact.js" "vendor/topojson-client.js"
        "vendor/uplot.css" "vendor/uplot.js";
};

pub(super) async fn serve(uri: Uri) -> Response {
    let path = uri.path().trim_start_matches('/');
    if path.is_empty() {
        return axum::response::Html(PAGE).into_response();
    }
    match FILES.iter().find(|(name, _)| *name == path) {
        Some((_, content)) => ([(header::CONTENT_TYPE, content_type(path))], *content).into_response(),
        None => (StatusCode::NOT_FOUND, "not found\n").into_response(),
    }
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("woff2") => "font/woff2",
        _ => "text/plain; charset=utf-8",
    }
}

/// The page's only inline script, as browsers hash it: with Unix line endings, also in a checkout on Windows.
pub(super) fn import_map() -> Option<String> {
    let (_, rest) = PAGE.split_once(r#"<script type="importmap">"#)?;
    Some(rest.split_once("</script>")?.0.replace("\r\n", "\n"))
}
