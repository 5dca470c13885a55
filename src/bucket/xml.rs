//! The XML of S3 and STS. Servers differ in their namespaces, so only local names count.

use roxmltree::{Document, Node};

use crate::error::{Error, ErrorKind};

/// Parses a response whose root element must have this name.
pub(crate) fn parse<'a>(body: &'a [u8], root: &str) -> Result<Document<'a>, Error> {
    // S3 sends spaces while it works.
    let document = str::from_utf8(body).ok().and_then(|it| Document::parse(it.trim_start()).ok());
    document.filter(|it| it.root_element().tag_name().name() == root).ok_or_else(|| {
        let message = format!("the response is not a whole {root}; check AWS_ENDPOINT_URL");
        Error::new(ErrorKind::Temporary, message)
    })
}

/// Returns the elements with this name below `parent`.
pub(crate) fn all<'a, 'i>(
    parent: Node<'a, 'i>,
    name: &'static str,
) -> impl Iterator<Item = Node<'a, 'i>> {
    parent.descendants().filter(move |it| it.tag_name().name() == name)
}

/// Returns the text of the first such element, or an empty one.
pub(crate) fn text<'a>(parent: Node<'a, '_>, name: &'static str) -> &'a str {
    all(parent, name).next().and_then(|it| it.text()).unwrap_or_default()
}

pub(crate) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
