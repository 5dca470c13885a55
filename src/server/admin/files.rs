//! The files of the status page, which the console also uses for its cluster overview.

use kvorum_http::Response;

/// Embeds files of the calling module's `page/` directory, each with its name.
macro_rules! page_files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}
pub(crate) use page_files;

const SHARED: &[(&str, &str)] = page_files![
    "dom.js",
    "format.js",
    "groups.js",
    "icon.svg",
    "machines.js",
    "overview.css",
    "overview.js",
    "plots.js",
    "status.js",
    "theme.css",
];

/// Returns an HTML page, with the cluster overview in place of its placeholder.
pub fn page(html: &str) -> Response {
    let overview = include_str!("page/overview.html");
    Response::file("index.html", html.replace("<!-- overview.html -->", overview))
}

/// Returns the file at a path: one of `own`, or of the status page.
pub fn find(own: &[(&str, &str)], path: &str) -> Option<Response> {
    let wanted = path.strip_prefix('/')?;
    let (name, text) = own.iter().chain(SHARED).find(|(name, _)| *name == wanted)?;
    Some(Response::file(name, *text))
}
