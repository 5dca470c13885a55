//! Protects names on Garage, which ignores `If-None-Match`, and lets a key that may only write
//! neither list nor read.
//!
//! Only a deletion shows such a key whether an object exists: the response then has its version ID.
//! So each name gets a *marker*, a small object that a check deletes and creates again.

use ureq::http::Method;

use crate::address::Address;
use crate::client::{Bucket, Call};
use crate::error::Error;
use crate::objects::DELETE;
use crate::xml;

/// The directory of the markers, next to their objects.
const DIRECTORY: &str = ".kvorum-names";
const TEXT: &[u8] = b"This object keeps kvorum from replacing the object with the same name.\n";

/// Whether the ID of a version or an upload has Garage's form, 32 bytes in hexadecimal.
pub(crate) fn is_id_of_garage(id: &str) -> bool {
    id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn marker_of(address: &Address) -> Address {
    address.parent().unwrap_or_else(|| address.clone()).join(DIRECTORY).join(address.name())
}

impl Bucket {
    /// Creates the marker of a name.
    pub(crate) fn mark(&self, address: &Address) -> Result<(), Error> {
        self.put(&marker_of(address), TEXT)
    }

    /// Whether a name has a marker. Garage reports a deleted one for another day, so a retry or an
    /// interruption between the two requests does not free the name.
    pub(crate) fn is_marked(&self, address: &Address) -> Result<bool, Error> {
        let is_marked = self.delete_and_report(&marker_of(address))?;
        if is_marked {
            self.mark(address)?;
        }
        Ok(is_marked)
    }

    /// Deletes an object, and returns whether the server reports that it has existed.
    pub(crate) fn delete_and_report(&self, address: &Address) -> Result<bool, Error> {
        let key = xml::escape(&address.key);
        let body = format!("<Delete><Object><Key>{key}</Key></Object></Delete>");
        let call = Call::new(Method::POST, address, DELETE);
        let call = Call { is_for_object: false, query: vec![("delete", "")], ..call };
        self.call_for_xml(&call.with_body(body.as_bytes()), |_, body| {
            let document = xml::parse(body, "DeleteResult")?;
            let text = |name| xml::text(document.root(), name);
            match text("Code") {
                // Only some releases of Garage report a missing object as an error.
                "" | "NoSuchKey" => Ok(is_id_of_garage(text("VersionId"))),
                code => Err(Error::of_server(200, code, text("Message"), DELETE.1)),
            }
        })
    }
}
