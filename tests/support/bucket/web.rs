//! A minimal HTTP server, for the mocks of S3 and of the services that issue credentials.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use percent_encoding::percent_decode_str;
use url::form_urlencoded;

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    /// Decoded, without the query.
    pub path: String,
    pub query: HashMap<String, String>,
    /// The names are in lower case.
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
    /// The request line and the headers, as they have arrived.
    pub head: String,
}

impl Request {
    fn read(input: &mut BufReader<TcpStream>) -> Option<Request> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            input.read_line(&mut head).ok().filter(|count| *count > 0)?;
        }
        let fields = head.lines().filter_map(|line| line.split_once(": "));
        let headers: HashMap<_, _> = fields.map(|it| (it.0.to_lowercase(), it.1.into())).collect();
        let length = headers.get("content-length").map_or(0, |it: &String| it.parse().unwrap());
        let mut body = vec![0; length];
        input.read_exact(&mut body).ok()?;
        let mut words = head.split(' ');
        let (method, target) = (words.next()?.to_owned(), words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = percent_decode_str(path).decode_utf8_lossy().into_owned();
        let query = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Some(Request { method, path, query, headers, body, head })
    }

    pub fn is_deletion(&self) -> bool {
        self.method == "DELETE" || self.query.contains_key("delete")
    }

    pub fn is_listing(&self) -> bool {
        self.query.contains_key("list-type")
    }

    pub fn is_completion(&self) -> bool {
        self.method == "POST" && self.query.contains_key("uploadId")
    }

    /// Whether it makes an object appear.
    pub fn is_creation(&self) -> bool {
        self.method == "PUT" && self.query.is_empty() || self.is_completion()
    }

    pub fn is_download(&self) -> bool {
        self.method == "GET" && self.path.matches('/').count() > 1 && !self.path.ends_with('/')
    }
}

/// Encodes a response. Each line of `headers` ends in CRLF.
pub fn response(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Vec<u8> {
    let (body, length) = (body.as_ref(), body.as_ref().len());
    let head = format!("HTTP/1.1 {status} X\r\n{headers}Content-Length: {length}\r\n");
    [head.as_bytes(), b"Connection: close\r\n\r\n", body].concat()
}

/// Starts a server that answers one request per connection, until the process exits. Returns its
/// URL.
pub fn serve(answer: impl Fn(Request) -> Vec<u8> + Send + Sync + 'static) -> String {
    let (listener, answer) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(answer));
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (mut stream, answer) = (BufReader::new(stream), answer.clone());
            thread::spawn(move || stream_one(&mut stream, &*answer));
        }
    });
    url
}

fn stream_one(stream: &mut BufReader<TcpStream>, answer: &dyn Fn(Request) -> Vec<u8>) {
    if let Some(request) = Request::read(stream) {
        _ = stream.get_mut().write_all(&answer(request));
    }
}

/// Sends a request to a real server, and returns its response.
pub(super) fn forward(request: &Request, address: &str) -> Vec<u8> {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), Vec::new());
    let head = format!("{}\r\nConnection: close\r\n\r\n", request.head.trim_end());
    // A server may refuse a request before it has read the body.
    _ = stream.write_all(&[head.as_bytes(), &request.body].concat());
    _ = stream.read_to_end(&mut response);
    response
}
