//! Creates objects: small ones with one request, and large ones in parts.
//!
//! Some servers ignore `If-None-Match`, and some keys cannot list. An upload therefore uses both
//! checks, and without a listing it first tests that the server enforces the header. Garage does
//! not, and gets [markers](crate::marker).

use std::fmt::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use ureq::http::Method;

use crate::address::Address;
use crate::client::{Bucket, Call, Condition};
use crate::error::{Error, ErrorKind};
use crate::http::header;
use crate::marker::is_id_of_garage;
use crate::xml;

const UPLOAD: (&str, &str) = ("upload", "s3:PutObject");
const ABORT: (&str, &str) = ("abort an upload to", "s3:AbortMultipartUpload");

/// S3 requires 5 MiB of each part but the last.
const PART_BYTES_MIN: usize = 8 << 20;

/// S3 allows 10,000 parts. The expected size takes half of them, because it may be an estimate.
const PARTS_EXPECTED: u64 = 5000;

/// The object that tests `If-None-Match`, next to the upload. A key that cannot list can rarely
/// delete, so it stays, and all uploads share it.
const PROBE_NAME: &str = ".kvorum-probe";
const PROBE_TEXT: &[u8] = b"kvorum tests If-None-Match with this object. It can be deleted.\n";

/// How long a part is retried. Giving up wastes all parts before it.
const PART_PATIENCE: Duration = Duration::from_secs(120);
const PART_PAUSE: Duration = Duration::from_secs(1);

/// A server may be silent for this long while it joins the parts.
const COMPLETION_SILENCE_MAX: Duration = Duration::from_secs(120);

impl Bucket {
    /// Creates a small object whose name determines its contents. A server without
    /// `If-None-Match` replaces an existing one.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`], possibly because of an attempt whose response was lost, or a request
    /// has failed.
    pub fn put(&self, address: &Address, bytes: &[u8]) -> Result<(), Error> {
        self.put_with(Condition::Optional, address, bytes).map(drop)
    }

    /// Returns the object's version ID, which may be empty.
    fn put_with(
        &self,
        condition: Condition,
        address: &Address,
        bytes: &[u8],
    ) -> Result<String, Error> {
        let call = Call::new(Method::PUT, address, UPLOAD);
        let call = Call { condition, headers: self.encryption(), ..call };
        self.call_for_xml(&call.with_body(bytes), |response, _| {
            etag(response)?;
            Ok(header(response, "x-amz-version-id").unwrap_or_default().to_owned())
        })
    }

    /// Starts to create an object. It holds one part in memory.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`], or a request has failed.
    pub fn upload(&self, address: &Address) -> Result<Upload, Error> {
        let denial = match self.refuse_existing(address) {
            Err(error) if error.kind != ErrorKind::Denied => return Err(error),
            listed => listed.err(),
        };
        Ok(Upload::new(self, address.clone(), denial))
    }

    fn refuse_existing(&self, address: &Address) -> Result<(), Error> {
        self.size(address)?.map_or(Ok(()), |_| Err(exists(address)))
    }

    /// Aborts the unfinished uploads in a directory, whose parts would take space forever.
    ///
    /// # Errors
    /// A request has failed.
    pub fn abort_uploads(&self, directory: &Address) -> Result<(), Error> {
        let (prefix, action) = (directory.prefix(), ("list", "s3:ListBucketMultipartUploads"));
        let query = vec![("uploads", ""), ("prefix", &*prefix)];
        let call =
            Call { is_for_object: false, query, ..Call::new(Method::GET, directory, action) };
        let uploads = self.call_for_xml(&call, |_, body| {
            let document = xml::parse(body, "ListMultipartUploadsResult")?;
            let uploads = xml::all(document.root(), "Upload").filter_map(|upload| {
                let name = xml::text(upload, "Key").strip_prefix(&prefix)?;
                Some((directory.join(name), xml::text(upload, "UploadId").to_owned()))
            });
            Ok(Vec::from_iter(uploads))
        })?;
        uploads.iter().try_for_each(|(address, id)| self.abort(address, id))
    }

    fn abort(&self, address: &Address, id: &str) -> Result<(), Error> {
        let call =
            Call { query: vec![("uploadId", id)], ..Call::new(Method::DELETE, address, ABORT) };
        self.call_for_xml(&call, |_, _| Ok(()))
    }
}

/// An object that is being created. It appears only after [`finish`](Upload::finish).
pub struct Upload {
    bucket: Bucket,
    address: Address,
    /// The refusal of the listing, if the key cannot list.
    denial: Option<Error>,
    /// Whether the name gets a marker if the server is Garage.
    wants_marker: bool,
    /// Whether the marker takes the place of the listing and of `If-None-Match`.
    relies_on_marker: bool,
    /// Whether a response has had an ID in Garage's form.
    is_on_garage: bool,
    part_bytes: usize,
    /// The ID of the multipart upload, while there is one to abort.
    id: Option<String>,
    etags: Vec<String>,
    sent_bytes: u64,
    part: Vec<u8>,
}

impl Upload {
    fn new(bucket: &Bucket, address: Address, denial: Option<Error>) -> Upload {
        Upload {
            bucket: bucket.clone(),
            address,
            denial,
            wants_marker: false,
            relies_on_marker: false,
            is_on_garage: false,
            part_bytes: PART_BYTES_MIN,
            id: None,
            etags: Vec::new(),
            sent_bytes: 0,
            part: Vec::new(),
        }
    }

    /// Lets a key that may only write create the object on Garage, and keeps such keys from
    /// replacing it. The name then stays taken even if the object is deleted.
    #[must_use]
    pub fn with_marker(mut self) -> Upload {
        self.wants_marker = true;
        self
    }

    /// Announces the size of the object, so that the parts are large enough for it. It has no
    /// effect once a part is sent, because Cloudflare's R2 requires parts of equal size.
    pub fn expect(&mut self, bytes: u64) {
        if self.etags.is_empty() {
            let needed = usize::try_from(bytes.div_ceil(PARTS_EXPECTED));
            self.part_bytes = self.part_bytes.max(needed.expect("a part fits in memory"));
        }
    }

    /// Appends bytes. Calls `between` before it retries a part.
    ///
    /// # Errors
    /// A request has failed. The upload must then be dropped.
    pub fn write(&mut self, mut bytes: &[u8], between: &mut dyn FnMut()) -> Result<(), Error> {
        while !bytes.is_empty() {
            let part_bytes = self.part_bytes;
            if self.part.len() == part_bytes {
                if self.id.is_none() {
                    self.persist(|it| it.probe(Upload::create_in_parts), between)?;
                }
                self.persist(Upload::send_part, between)?;
                continue;
            }
            let (now, later) = bytes.split_at(bytes.len().min(part_bytes - self.part.len()));
            self.part.reserve_exact(part_bytes - self.part.len());
            self.part.extend_from_slice(now);
            bytes = later;
        }
        Ok(())
    }

    /// Creates the object.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`], [`ErrorKind::Conflict`], or a request has failed.
    pub fn finish(mut self) -> Result<(), Error> {
        let is_in_parts = self.id.is_some();
        match is_in_parts {
            true => self.persist(Upload::send_part, &mut || {})?,
            false => self.probe(Upload::create_at_once)?,
        }
        // The object may have appeared during the transfer.
        if self.denial.is_none() {
            self.persist(|it| it.bucket.refuse_existing(&it.address), &mut || {})?;
        }
        if self.relies_on_marker {
            self.persist(Upload::refuse_marked, &mut || {})?;
            self.persist(|it| it.bucket.mark(&it.address), &mut || {})?;
        }
        let bytes = self.sent_bytes + self.part.len() as u64;
        let created = match is_in_parts {
            true => self.persist(Upload::complete, &mut || {}),
            false => self.create_at_once(),
        };
        match created {
            // An attempt has succeeded, and its response was lost.
            Err(Error {
                kind: ErrorKind::Exists | ErrorKind::NotFound,
                is_uncertain: true,
                ..
            }) if self.bucket.size(&self.address).is_ok_and(|found| found == Some(bytes)) => {}
            created => created?,
        }
        // This key needs no marker, but the next one may not be able to list.
        if self.wants_marker && self.is_on_garage && !self.relies_on_marker {
            self.persist(|it| it.bucket.mark(&it.address), &mut || {})?;
        }
        Ok(())
    }

    fn refuse_marked(&mut self) -> Result<(), Error> {
        if self.bucket.is_marked(&self.address)? { Err(exists(&self.address)) } else { Ok(()) }
    }

    /// Without a listing, fails unless the server refuses to `create` an object that exists. A
    /// server may enforce `If-None-Match` for only one kind of upload. On Garage, checks the marker
    /// instead, once the deletion of an object has shown that this works.
    fn probe(&mut self, create: fn(&mut Upload) -> Result<(), Error>) -> Result<(), Error> {
        let (Some(denial), Some(parent)) = (&self.denial, self.address.parent()) else {
            return Ok(());
        };
        let mut probe = Upload::new(&self.bucket, parent.join(PROBE_NAME), Some(denial.clone()));
        probe.part = PROBE_TEXT.to_vec();
        let replaced = match probe.create_at_once() {
            Ok(()) | Err(Error { kind: ErrorKind::Exists, .. }) => create(&mut probe),
            failed => failed,
        };
        match replaced {
            Err(Error { kind: ErrorKind::Exists, .. }) => Ok(()),
            Ok(())
                if self.wants_marker
                    && probe.is_on_garage
                    && self.bucket.delete_and_report(&probe.address)? =>
            {
                self.relies_on_marker = true;
                self.refuse_marked()
            }
            Ok(()) | Err(Error { kind: ErrorKind::Unsupported, .. }) => Err(Error::new(
                ErrorKind::Denied,
                format!(
                    "the server does not enforce If-None-Match, so only a listing can protect an \
                     existing object: {denial}"
                ),
            )),
            failed => failed,
        }
    }

    fn condition(&self) -> Condition {
        if self.denial.is_some() { Condition::Required } else { Condition::Optional }
    }

    fn create_at_once(&mut self) -> Result<(), Error> {
        let version = self.bucket.put_with(self.condition(), &self.address, &self.part)?;
        self.is_on_garage = is_id_of_garage(&version);
        Ok(())
    }

    fn create_in_parts(&mut self) -> Result<(), Error> {
        self.send_part().and_then(|()| self.complete())
    }

    fn call<'a>(&'a self, method: Method, query: Vec<(&'a str, &'a str)>) -> Call<'a> {
        Call { query, ..Call::new(method, &self.address, UPLOAD) }
    }

    /// Retries a step for longer than the client would.
    fn persist(
        &mut self,
        step: fn(&mut Upload) -> Result<(), Error>,
        between: &mut dyn FnMut(),
    ) -> Result<(), Error> {
        let (start, mut is_repeated) = (Instant::now(), false);
        loop {
            match step(self) {
                Err(Error { kind: ErrorKind::Temporary, .. })
                    if start.elapsed() < PART_PATIENCE =>
                {
                    is_repeated = true;
                    between();
                    thread::sleep(PART_PAUSE);
                }
                Err(mut error) => {
                    error.is_uncertain |= is_repeated;
                    return Err(error);
                }
                Ok(()) => return Ok(()),
            }
        }
    }

    fn send_part(&mut self) -> Result<(), Error> {
        if self.id.is_none() {
            let call = self.call(Method::POST, vec![("uploads", "")]);
            let call = Call { headers: self.bucket.encryption(), ..call };
            self.id = Some(self.bucket.call_for_xml(&call, |_, body| {
                let document = xml::parse(body, "InitiateMultipartUploadResult")?;
                Ok(xml::text(document.root(), "UploadId").to_owned())
            })?);
            self.is_on_garage = self.id.as_deref().is_some_and(is_id_of_garage);
        }
        let (id, number) =
            (self.id.as_deref().expect("set above"), (self.etags.len() + 1).to_string());
        let call = self.call(Method::PUT, vec![("partNumber", &number), ("uploadId", id)]);
        let etag = self.bucket.call_for_xml(&call.with_body(&self.part), |it, _| etag(it))?;
        self.etags.push(etag);
        self.sent_bytes += self.part.len() as u64;
        self.part.clear();
        Ok(())
    }

    fn complete(&mut self) -> Result<(), Error> {
        let mut body = String::from("<CompleteMultipartUpload>");
        for (number, etag) in (1..).zip(self.etags.iter().map(|etag| xml::escape(etag))) {
            write!(body, "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
                .expect("writing to a String cannot fail");
        }
        body += "</CompleteMultipartUpload>";
        let call =
            self.call(Method::POST, vec![("uploadId", self.id.as_deref().unwrap_or_default())]);
        let call = Call {
            body: body.as_bytes(),
            condition: self.condition(),
            silence_max: COMPLETION_SILENCE_MAX,
            ..call
        };
        self.bucket.call_for_xml(&call, |_, it| {
            // AWS's SDKs ignore the name of the root, and moto uses another one.
            let of_moto = xml::parse(it, "CompleteMultipartUploadResponse");
            of_moto.or_else(|_| xml::parse(it, "CompleteMultipartUploadResult")).map(drop)
        })?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(id) = &self.id {
            // `abort_uploads` or the bucket's lifecycle rule removes what this leaves behind.
            let _ = self.bucket.abort(&self.address, id);
        }
    }
}

fn exists(address: &Address) -> Error {
    Error::new(ErrorKind::Exists, format!("{address} already exists; choose another name"))
}

/// Returns the proof that a server has stored a body. Any web server may reply 200.
fn etag(response: &ureq::http::Response<ureq::Body>) -> Result<String, Error> {
    let missing = || Error::other("the response has no ETag; check AWS_ENDPOINT_URL");
    header(response, "etag").map(str::to_owned).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Retries;

    #[test]
    fn the_size_of_the_parts_is_fixed_by_the_first_one() {
        let address = Address::parse("s3://b/k".as_ref()).unwrap().unwrap();
        let retries = Retries { patience: Duration::ZERO, report: |_| {} };
        let mut upload = Upload::new(&Bucket::open(&address, retries).unwrap(), address, None);
        upload.expect(PARTS_EXPECTED * (10 << 20));
        upload.etags.push("first".into());
        upload.expect(1 << 40);
        assert_eq!(upload.part_bytes, 10 << 20);
    }
}
