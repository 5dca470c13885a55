//! Lists and deletes objects.

use roxmltree::Node;
use ureq::http::Method;

use crate::address::Address;
use crate::client::{Bucket, Call};
use crate::error::{Error, ErrorKind};
use crate::xml;

/// The most keys in one page of a listing, and in one deletion.
pub const PAGE_KEYS: usize = 1000;

const SINGLE_DELETIONS_MAX: usize = 20;

const LIST: (&str, &str) = ("list", "s3:ListBucket");
pub(crate) const DELETE: (&str, &str) = ("delete", "s3:DeleteObject");

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The key after the listed directory.
    pub name: String,
    /// The size.
    pub bytes: u64,
}

impl Bucket {
    /// Returns up to `limit` objects of a directory in the order of their names. The names begin
    /// with `start`, and sort after `after`.
    ///
    /// # Errors
    /// A request has failed.
    pub fn list(
        &self,
        directory: &Address,
        start: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Object>, Error> {
        let after = after.map(|name| directory.join(name).key);
        let option = after.as_deref().map(|key| ("start-after", key));
        let (prefix, own) = (directory.join(start).key, directory.prefix());
        let object = |node: Node<'_, '_>| {
            let name = xml::text(node, "Key").strip_prefix(&own)?.to_owned();
            Some(Object { name, bytes: xml::text(node, "Size").parse().ok()? })
        };
        self.pages(directory, &prefix, option, limit, "Contents", object)
    }

    /// Returns the names of the subdirectories that begin with `start`.
    ///
    /// # Errors
    /// A request has failed.
    pub fn directories(&self, parent: &Address, start: &str) -> Result<Vec<String>, Error> {
        let (prefix, own) = (parent.join(start).key, parent.prefix());
        let name = |node: Node<'_, '_>| {
            Some(xml::text(node, "Prefix").strip_prefix(&own)?.strip_suffix('/')?.to_owned())
        };
        self.pages(parent, &prefix, Some(("delimiter", "/")), usize::MAX, "CommonPrefixes", name)
    }

    /// Returns the size of an object, if it exists. It uses a listing, so that a writer needs no
    /// permission to read.
    ///
    /// # Errors
    /// A request has failed.
    pub fn size(&self, address: &Address) -> Result<Option<u64>, Error> {
        let size = |node: Node<'_, '_>| {
            Some(
                xml::text(node, "Size")
                    .parse()
                    .ok()
                    .filter(|_| xml::text(node, "Key") == address.key),
            )
        };
        let first = self.pages(address, &address.key, None, 1, "Contents", size)?;
        Ok(first.into_iter().next().flatten())
    }

    /// Lists until there are `limit` results. A page may be empty although more follow.
    fn pages<T>(
        &self,
        address: &Address,
        prefix: &str,
        option: Option<(&str, &str)>,
        limit: usize,
        element: &'static str,
        read: impl Fn(Node<'_, '_>) -> Option<T>,
    ) -> Result<Vec<T>, Error> {
        let (mut found, mut token) = (Vec::new(), None::<String>);
        loop {
            let count = (limit - found.len()).min(PAGE_KEYS).to_string();
            let mut query = vec![("list-type", "2"), ("prefix", prefix), ("max-keys", &*count)];
            query.extend(
                option.into_iter().chain(token.as_deref().map(|it| ("continuation-token", it))),
            );
            let call =
                Call { is_for_object: false, query, ..Call::new(Method::GET, address, LIST) };
            let next = self.call_for_xml(&call, |_, body| {
                let document = xml::parse(body, "ListBucketResult")?;
                let (root, wanted) = (document.root(), limit - found.len());
                let next = xml::text(root, "NextContinuationToken");
                let is_truncated = xml::text(root, "IsTruncated") == "true";
                if is_truncated && (next.is_empty() || token.as_deref() == Some(next)) {
                    let message = "the listing does not continue; use a server with ListObjectsV2";
                    return Err(Error::other(message));
                }
                found.extend(xml::all(root, element).filter_map(&read).take(wanted));
                Ok(is_truncated.then(|| next.to_owned()))
            })?;
            token = next;
            if token.is_none() || found.len() == limit {
                return Ok(found);
            }
        }
    }

    /// Deletes up to [`PAGE_KEYS`] objects of a directory. Returns how many of the first are gone,
    /// which is only a few on a server that needs a request for each.
    ///
    /// # Errors
    /// An object could not be deleted.
    pub fn delete(&self, directory: &Address, objects: &[Object]) -> Result<usize, Error> {
        assert!((1..=PAGE_KEYS).contains(&objects.len()), "one request deletes a page");
        let addresses = objects.iter().map(|object| directory.join(&object.name));
        let key = |it: Address| format!("<Object><Key>{}</Key></Object>", xml::escape(&it.key));
        let keys: String = addresses.clone().map(key).collect();
        let body = format!("<Delete><Quiet>true</Quiet>{keys}</Delete>");
        let call = Call::new(Method::POST, directory, ("delete objects in", DELETE.1));
        let call = Call { is_for_object: false, query: vec![("delete", "")], ..call };
        let deleted = self.call_for_xml(&call.with_body(body.as_bytes()), |_, body| {
            let document = xml::parse(body, "DeleteResult")?;
            let mut errors = xml::all(document.root(), "Error");
            match errors.find(|error| xml::text(*error, "Code") != "NoSuchKey") {
                Some(error) => {
                    let [code, message] = ["Code", "Message"].map(|name| xml::text(error, name));
                    Err(Error::of_server(200, code, message, DELETE.1))
                }
                None => Ok(()),
            }
        });
        match deleted {
            Err(error) if error.kind == ErrorKind::Unsupported => {
                addresses.take(SINGLE_DELETIONS_MAX).try_for_each(|it| self.delete_one(&it))?;
                Ok(objects.len().min(SINGLE_DELETIONS_MAX))
            }
            deleted => deleted.map(|()| objects.len()),
        }
    }

    fn delete_one(&self, address: &Address) -> Result<(), Error> {
        match self.call_for_xml(&Call::new(Method::DELETE, address, DELETE), |_, _| Ok(())) {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
            deleted => deleted,
        }
    }
}
