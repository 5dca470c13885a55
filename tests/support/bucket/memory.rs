//! The part of S3 that kvorum uses, in memory and without signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::web::{Request, response};

/// Pages are short, so that small tests need several.
const PAGE_KEYS: usize = 7;

/// S3's least size of each part but the last.
const PART_BYTES_MIN: usize = 5 << 20;

#[derive(Default)]
pub(super) struct Objects {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Whether it ignores `If-None-Match`, has Garage's IDs, and reports them in deletions.
    pub is_garage: bool,
    /// The key and the parts of each upload, by its ID.
    pub uploads: BTreeMap<String, (String, BTreeMap<u32, Vec<u8>>)>,
}

pub(super) fn error(status: u16, code: &str) -> Vec<u8> {
    response(status, "", format!("<Error><Code>{code}</Code><Message>As told</Message></Error>"))
}

impl Objects {
    pub fn answer(&mut self, request: &Request) -> Vec<u8> {
        let Some(key) = request.path.strip_prefix("/backups/") else {
            return error(404, "NoSuchBucket");
        };
        let (has, id) = (|name| request.query.contains_key(name), request.query.get("uploadId"));
        let new_id =
            format!("{:01$x}", rand::random::<u64>(), if self.is_garage { 64 } else { 16 });
        let headers = format!("ETag: \"e\"\r\nx-amz-version-id: {new_id}\r\n");
        let xml = |body: String| response(200, &headers, body);
        match (&*request.method, id) {
            (_, Some(id)) if !self.uploads.contains_key(id) => error(404, "NoSuchUpload"),
            ("PUT", Some(id)) => {
                let number = request.query["partNumber"].parse().unwrap();
                self.uploads.get_mut(id).unwrap().1.insert(number, request.body.clone());
                xml(String::new())
            }
            ("DELETE", Some(id)) => {
                self.uploads.remove(id);
                response(204, "", "")
            }
            ("PUT", None) | ("POST", Some(_))
                if self.objects.contains_key(key) && !self.is_garage =>
            {
                assert_eq!(request.headers["if-none-match"], "*", "{key} is overwritten");
                error(412, "PreconditionFailed")
            }
            ("POST", Some(id)) => {
                let parts = Vec::from_iter(self.uploads.remove(id).unwrap().1.into_values());
                assert!(parts.iter().rev().skip(1).all(|part| part.len() >= PART_BYTES_MIN));
                // R2 also requires equal parts, of which the last may be shorter.
                let (last, others) = parts.split_last().unwrap();
                assert!(
                    others.iter().all(|it| it.len() == parts[0].len() && it.len() >= last.len())
                );
                self.objects.insert(key.to_owned(), parts.concat());
                xml("<CompleteMultipartUploadResult/>".into())
            }
            ("PUT", None) => {
                self.objects.insert(key.to_owned(), request.body.clone());
                xml(String::new())
            }
            ("POST", None) if has("uploads") => {
                let root = "InitiateMultipartUploadResult";
                self.uploads.insert(new_id.clone(), (key.to_owned(), BTreeMap::new()));
                xml(format!("<{root}><UploadId>{new_id}</UploadId></{root}>"))
            }
            ("POST", None) if has("delete") => {
                let mut deleted = String::new();
                for rest in String::from_utf8_lossy(&request.body).split("<Key>").skip(1) {
                    let former = self.objects.remove(rest.split('<').next().unwrap());
                    _ = match former {
                        _ if !self.is_garage => Ok(()),
                        Some(_) => {
                            write!(deleted, "<Deleted><VersionId>{new_id}</VersionId></Deleted>")
                        }
                        None => write!(deleted, "<Error><Code>NoSuchKey</Code></Error>"),
                    };
                }
                xml(format!("<DeleteResult>{deleted}</DeleteResult>"))
            }
            ("GET", None) if has("uploads") => {
                let uploads = self.uploads.iter().map(|(id, (key, _))| {
                    format!("<Upload><Key>{key}</Key><UploadId>{id}</UploadId></Upload>")
                });
                let root = "ListMultipartUploadsResult";
                xml(format!("<{root}>{}</{root}>", String::from_iter(uploads)))
            }
            ("GET", None) if key.is_empty() => xml(self.list(request)),
            ("GET", None) => self.download(key, request),
            _ => error(501, "NotImplemented"),
        }
    }

    fn list(&self, request: &Request) -> String {
        let get = |name| request.query.get(name).map_or("", String::as_str);
        let (prefix, after) = (get("prefix"), get("continuation-token").max(get("start-after")));
        let names = self.objects.keys().filter_map(|key| {
            let slash = key.strip_prefix(prefix)?.find('/').filter(|_| get("delimiter") == "/");
            Some(slash.map_or(&**key, |at| &key[..=prefix.len() + at]))
        });
        let names = Vec::from_iter(BTreeSet::from_iter(names.filter(|name| *name > after)));
        let page = &names[..names.len().min(PAGE_KEYS).min(get("max-keys").parse().unwrap())];
        let mut body = format!("<IsTruncated>{}</IsTruncated>", page.len() < names.len());
        for name in page {
            _ = match self.objects.get(*name).map(Vec::len) {
                Some(size) => {
                    write!(body, "<Contents><Key>{name}</Key><Size>{size}</Size></Contents>")
                }
                None => write!(body, "<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
            };
        }
        let token = page.last().unwrap_or(&"");
        _ = write!(body, "<NextContinuationToken>{token}</NextContinuationToken>");
        format!("<ListBucketResult>{body}</ListBucketResult>")
    }

    fn download(&self, key: &str, request: &Request) -> Vec<u8> {
        let Some(bytes) = self.objects.get(key) else { return error(404, "NoSuchKey") };
        let Some(range) = request.headers.get("range") else { return response(200, "", bytes) };
        let start: usize = range["bytes=".len()..range.len() - 1].parse().unwrap();
        let range = format!("Content-Range: bytes {start}-{}/{}\r\n", bytes.len() - 1, bytes.len());
        response(206, &range, &bytes[start..])
    }
}
