//! Reads an object, and continues after a broken connection.

use std::io::{self, Read};
use std::thread;

use ureq::BodyReader;
use ureq::http::Method;

use crate::address::Address;
use crate::client::{Bucket, Call, Reply};
use crate::error::{Error, ErrorKind};
use crate::http::{failure, header};

const DOWNLOAD: (&str, &str) = ("download", "s3:GetObject");

/// The contents of an object. An error of `read` contains an [`Error`].
pub struct Download {
    bucket: Bucket,
    address: Address,
    bytes: u64,
    etag: Option<String>,
    offset: u64,
    body: BodyReader<'static>,
}

impl Bucket {
    /// Starts to read an object.
    ///
    /// # Errors
    /// The request has failed.
    pub fn download(&self, address: &Address) -> Result<Download, Error> {
        self.call(&Call::new(Method::GET, address, DOWNLOAD), |Reply { response, .. }| {
            let no_length = || Error::other("the response has no length; check AWS_ENDPOINT_URL");
            Ok(Download {
                bucket: self.clone(),
                address: address.clone(),
                bytes: response.body().content_length().ok_or_else(no_length)?,
                etag: header(&response, "etag").map(str::to_owned),
                offset: 0,
                body: response.into_body().into_reader(),
            })
        })
    }

    /// Reads small objects in parallel. Each has its bucket, and its size in a listing.
    pub fn get_all<'a>(
        objects: impl Iterator<Item = (&'a Bucket, Address, u64)>,
    ) -> Vec<Result<Vec<u8>, Error>> {
        thread::scope(|scope| {
            let start = |(bucket, address, bytes): (&'a Bucket, _, _)| {
                scope.spawn(move || bucket.get(&address, bytes))
            };
            let threads = Vec::from_iter(objects.map(start));
            threads.into_iter().map(|it| it.join().expect("a panic aborts")).collect()
        })
    }

    fn get(&self, address: &Address, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let (mut download, mut bytes) = (self.download(address)?, Vec::new());
        if download.bytes > bytes_max {
            return Err(
                Error::other("it is larger than its listing says").during(DOWNLOAD.0, address)
            );
        }
        let read = download.read_to_end(&mut bytes);
        read.map(|_| bytes).map_err(|error| error.downcast().unwrap_or_else(Error::other))
    }
}

impl Download {
    /// Returns the size of the object.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.bytes
    }

    /// Requests the rest of the same object, and reads at least one byte of it.
    fn resume(&mut self, buffer: &mut [u8]) -> Result<usize, Error> {
        let headers = vec![("range", format!("bytes={}-", self.offset))];
        let call = Call { headers, ..Call::new(Method::GET, &self.address, DOWNLOAD) };
        let range = format!("bytes {}-{}/{}", self.offset, self.bytes - 1, self.bytes);
        let (count, body) = self.bucket.call(&call, |Reply { url, response, .. }| {
            let is_rest = self.offset == 0 || header(&response, "content-range") == Some(&range);
            if !is_rest || header(&response, "etag") != self.etag.as_deref() {
                return Err(Error::other(
                    "the object has changed meanwhile; run the command again",
                ));
            }
            let mut body = response.into_body().into_reader();
            match body.read(buffer) {
                Ok(0) => Err(Error::new(ErrorKind::Temporary, "the response is empty")),
                Ok(count) => Ok((count, body)),
                Err(error) => Err(failure(&url, error.into())),
            }
        })?;
        self.body = body;
        Ok(count)
    }
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = match self.body.read(buffer) {
            Ok(count @ 1..) => count,
            _ if self.offset >= self.bytes || buffer.is_empty() => 0,
            _ => self.resume(buffer).map_err(io::Error::other)?,
        };
        self.offset += count as u64;
        Ok(count)
    }
}
