//! Creates objects: small ones with one request, and large ones in parts.

use std::fmt::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use rusty_s3::Method;

use crate::address::Address;
use crate::client::{Bucket, Call};
use crate::error::{Error, ErrorKind};
use crate::http::header;
use crate::xml;

const UPLOAD: (&str, &str) = ("upload", "s3:PutObject");
const ABORT: (&str, &str) = ("abort an upload to", "s3:AbortMultipartUpload");

/// S3 requires 5 MiB of each part but the last.
const PART_BYTES_MIN: usize = 8 << 20;

/// S3 allows 10,000 parts. An announcement takes at most this fraction of those that are left, so
/// that more can follow.
const PARTS_MAX: u64 = 10_000;
const PARTS_DIVISOR: u64 = 2;

/// How long a part is retried. Giving up wastes all parts before it.
const PART_PATIENCE: Duration = Duration::from_secs(120);
const PART_PAUSE: Duration = Duration::from_secs(1);

/// A server may be silent for this long while it joins the parts.
const COMPLETION_SILENCE_MAX: Duration = Duration::from_secs(120);

impl Bucket {
    /// Creates a small object.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`], possibly because of an attempt whose response was lost, or a request
    /// has failed.
    pub fn put(&self, address: &Address, bytes: &[u8]) -> Result<(), Error> {
        let call = Call { is_exclusive: true, ..Call::new(Method::Put, address, UPLOAD) };
        self.call_for_xml(&call.with_body(bytes), |response, _| etag(response).map(drop))
    }

    /// Starts to create an object. It holds one part in memory.
    ///
    /// # Errors
    /// [`ErrorKind::Exists`], or a request has failed.
    pub fn upload(&self, address: &Address) -> Result<Upload, Error> {
        // This spares the transfer, and protects the object on a server without `If-None-Match`.
        match self.size(address) {
            Ok(Some(_)) => {
                let message = format!("{address} already exists; choose another name");
                return Err(Error::new(ErrorKind::Exists, message));
            }
            Err(error) if error.kind != ErrorKind::Denied => return Err(error),
            _ => {}
        }
        let (bucket, address) = (self.clone(), address.clone());
        Ok(Upload {
            bucket,
            address,
            part_bytes: PART_BYTES_MIN,
            id: None,
            etags: Vec::new(),
            sent_bytes: 0,
            part: Vec::new(),
        })
    }

    /// Aborts the unfinished uploads in a directory, whose parts would take space forever.
    ///
    /// # Errors
    /// A request has failed.
    pub fn abort_uploads(&self, directory: &Address) -> Result<(), Error> {
        let (prefix, action) = (directory.prefix(), ("list", "s3:ListBucketMultipartUploads"));
        let query = vec![("uploads", ""), ("prefix", &*prefix)];
        let call =
            Call { is_for_object: false, query, ..Call::new(Method::Get, directory, action) };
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
            Call { query: vec![("uploadId", id)], ..Call::new(Method::Delete, address, ABORT) };
        self.call_for_xml(&call, |_, _| Ok(()))
    }
}

/// An object that is being created. It appears only after [`finish`](Upload::finish).
pub struct Upload {
    bucket: Bucket,
    address: Address,
    part_bytes: usize,
    /// The ID of the multipart upload, while there is one to abort.
    id: Option<String>,
    etags: Vec<String>,
    sent_bytes: u64,
    part: Vec<u8>,
}

impl Upload {
    /// Announces the next bytes, so that the parts are large enough for them.
    pub fn expect(&mut self, bytes: u64) {
        let parts = (PARTS_MAX.saturating_sub(self.etags.len() as u64) / PARTS_DIVISOR).max(1);
        let needed = usize::try_from(bytes.div_ceil(parts)).expect("a part fits in memory");
        self.part_bytes = self.part_bytes.max(needed);
    }

    /// Appends bytes. Calls `between` before it retries a part.
    ///
    /// # Errors
    /// A request has failed. The upload must then be dropped.
    pub fn write(&mut self, mut bytes: &[u8], between: &mut dyn FnMut()) -> Result<(), Error> {
        while !bytes.is_empty() {
            let part_bytes = self.part_bytes;
            if self.part.len() == part_bytes {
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
    /// [`ErrorKind::Exists`], or a request has failed.
    pub fn finish(mut self) -> Result<(), Error> {
        let bytes = self.sent_bytes + self.part.len() as u64;
        let created = match self.id {
            Some(_) => [Upload::send_part, Upload::complete]
                .into_iter()
                .try_for_each(|step| self.persist(step, &mut || {})),
            None => self.bucket.put(&self.address, &self.part),
        };
        match created {
            // An attempt has succeeded, and its response was lost.
            Err(Error { kind: ErrorKind::Exists | ErrorKind::NotFound, .. })
                if self.bucket.size(&self.address).is_ok_and(|found| found == Some(bytes)) =>
            {
                Ok(())
            }
            created => created,
        }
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
        let start = Instant::now();
        loop {
            match step(self) {
                Err(Error { kind: ErrorKind::Temporary, .. })
                    if start.elapsed() < PART_PATIENCE =>
                {
                    between();
                    thread::sleep(PART_PAUSE);
                }
                result => return result,
            }
        }
    }

    fn send_part(&mut self) -> Result<(), Error> {
        if self.id.is_none() {
            let call = self.call(Method::Post, vec![("uploads", "")]);
            self.id = Some(self.bucket.call_for_xml(&call, |_, body| {
                let document = xml::parse(body, "InitiateMultipartUploadResult")?;
                Ok(xml::text(document.root(), "UploadId").to_owned())
            })?);
        }
        let (id, number) =
            (self.id.as_deref().expect("set above"), (self.etags.len() + 1).to_string());
        let call = self.call(Method::Put, vec![("partNumber", &number), ("uploadId", id)]);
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
            self.call(Method::Post, vec![("uploadId", self.id.as_deref().unwrap_or_default())]);
        let call = Call {
            body: body.as_bytes(),
            is_exclusive: true,
            silence_max: COMPLETION_SILENCE_MAX,
            ..call
        };
        self.bucket.call_for_xml(&call, |_, it| {
            xml::parse(it, "CompleteMultipartUploadResult").map(drop)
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

/// Returns the proof that a server has stored a body. Any web server may reply 200.
fn etag(response: &ureq::http::Response<ureq::Body>) -> Result<String, Error> {
    let missing = || Error::other("the response has no ETag; check AWS_ENDPOINT_URL");
    header(response, "etag").map(str::to_owned).ok_or_else(missing)
}
