//! The handshake of every client connection, and the only place that verifies a server's cluster
//! identity.
//!
//! The preface, the optional login and a MEMBERS request are sent together, to save round trips.
//! Nothing else is sent until the reply is [admitted](Home::admit).

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_protocol::binary::{
    CONNECTION_ID, PREFACE, PrefaceError, RequestHead, ResponseFrame, decode_preface,
    decode_response, encode_request,
};
use kvorum_protocol::{ClusterMark, ErrorCode, Kinship, Password, Request, Response};
use kvorum_tls::Session;

use super::access::{Access, Login};
use super::error::Error;
use super::failure::Failure;
use super::input::Input;
use super::options::Options;

/// Maximum length of the text line with which a server at capacity rejects a connection.
const REFUSAL_BYTES_MAX: usize = 512;

/// The request ids of the handshake.
pub const MEMBERS_ID: u32 = 0;
const LOGIN_ID: u32 = 1;

/// The client's cluster identity, taken from the first server that answered, and its TLS settings
/// and credentials. Clones share the state.
#[derive(Clone, Debug)]
pub struct Home {
    /// `None` disables the cluster identity check.
    begun: Option<Arc<Mutex<Option<Begun>>>>,
    access: Arc<Access>,
}

#[derive(Debug)]
struct Begun {
    at: String,
    mark: ClusterMark,
}

/// The server's MEMBERS line, if the handshake requested it.
pub(crate) type Introduction = Option<String>;

/// No TLS and no credentials.
impl Default for Home {
    fn default() -> Home {
        Home::with(Arc::default())
    }
}

impl Home {
    /// Creates the state for a new client.
    ///
    /// # Errors
    /// The TLS files are unusable, which is wrong usage.
    pub fn new(options: &Options) -> Result<Home, Error> {
        Ok(Home::with(Arc::new(Access::new(options)?)))
    }

    fn with(access: Arc<Access>) -> Home {
        Home { begun: Some(Arc::default()), access }
    }

    /// Returns a copy with the same TLS settings and credentials, not yet bound to a cluster.
    pub(crate) fn elsewhere(&self) -> Home {
        Home::with(Arc::clone(&self.access))
    }

    /// Returns a copy with other credentials.
    pub fn as_user(&self, login: Login) -> Home {
        Home { begun: self.begun.clone(), access: Arc::new(self.access.as_user(login)) }
    }

    /// Returns a copy that accepts any server, even one that has not joined a cluster.
    pub(crate) fn anywhere(&self) -> Home {
        Home { begun: None, access: Arc::clone(&self.access) }
    }

    /// Creates the TLS session for a connection to `HOST:PORT`; `None` if TLS is off.
    ///
    /// # Errors
    /// The server recently rejected the login.
    pub fn session(&self, address: &str) -> Result<Option<Session>, Failure> {
        self.access.check(address)?;
        self.access.session(address)
    }

    /// Returns the credentials.
    pub fn login(&self) -> Option<&Login> {
        self.access.login.as_ref()
    }

    /// Records that the server `HOST:PORT` will be contacted by IP address. Its certificate must
    /// still match the host name.
    pub fn found(&self, name: &str, address: SocketAddr) {
        self.access.found(name, address);
    }

    /// The first bytes of a connection.
    pub fn opening(&self) -> Vec<u8> {
        let mut bytes = PREFACE.to_vec();
        let mut ask = |id, request: &Request<'_>| {
            encode_request(&mut bytes, &RequestHead { id, ..RequestHead::default() }, request);
        };
        if let Some(login) = &self.access.login {
            let password = Password(login.password().as_bytes());
            ask(LOGIN_ID, &Request::Auth { user: login.user().as_bytes(), password });
        }
        if self.begun.is_some() {
            ask(MEMBERS_ID, &Request::Members);
        }
        bytes
    }

    /// Parses the server's reply to the [`opening`](Home::opening) and returns it with its length,
    /// or `None` if it is incomplete.
    ///
    /// # Errors
    /// The server uses another protocol, is at capacity or rejects the user.
    pub fn introduction(&self, received: &[u8]) -> Result<Option<(Introduction, usize)>, Failure> {
        let Some(mut length) = preface(received)? else { return Ok(None) };
        if let Some(login) = &self.access.login {
            let Some((response, bytes)) = answer_to(LOGIN_ID, &received[length..])? else {
                return Ok(None);
            };
            match response {
                Response::Ok => length += bytes,
                Response::Error { code: ErrorCode::Denied, message } => {
                    let message = format!("{message} (user {})", login.user());
                    return Err(Failure::Refused { code: Some(ErrorCode::Denied), message });
                }
                Response::Error { code: ErrorCode::UnknownCommand, .. } => {
                    let message = "this server's release does not support users; connect without \
                        a user and password";
                    let code = Some(ErrorCode::Denied);
                    return Err(Failure::Refused { code, message: message.into() });
                }
                response => return Err(refused(&response)),
            }
        }
        if self.begun.is_none() {
            return Ok(Some((None, length)));
        }
        let Some((response, bytes)) = answer_to(MEMBERS_ID, &received[length..])? else {
            return Ok(None);
        };
        match response {
            Response::Members(line) => Ok(Some((Some(line.to_owned()), length + bytes))),
            response => Err(refused(&response)),
        }
    }

    /// Consumes and verifies the server's [introduction](Home::introduction), once it is complete.
    ///
    /// # Errors
    /// As `introduction` and [`admit`](Home::admit).
    pub(super) fn greet(
        &self,
        address: &str,
        input: &mut Input,
    ) -> Result<Option<Introduction>, Failure> {
        let introduction = self.introduction(input.unread());
        if let Err(failure) = &introduction
            && failure.is_of_login()
        {
            self.access.refused(address, failure);
        }
        let Some((line, length)) = introduction? else { return Ok(None) };
        line.as_ref().map_or(Ok(()), |line| self.admit(address, line))?;
        input.consume(length);
        Ok(Some(line))
    }

    /// Verifies a server's MEMBERS line. The first line fixes the cluster identity, and later lines
    /// from the same cluster extend it.
    ///
    /// # Errors
    /// The server belongs to another cluster, or its cluster is unknown.
    pub fn admit(&self, address: &str, line: &str) -> Result<(), Failure> {
        let Some(begun) = &self.begun else { return Ok(()) };
        let theirs = ClusterMark::parse(line).map_err(|_| Failure::NotIntroduced)?;
        // Ignore poisoning: every update leaves the mark consistent.
        let mut begun = begun.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Begun { at, mark }) = &mut *begun else {
            *begun = Some(Begun { at: address.to_owned(), mark: theirs });
            return Ok(());
        };
        match mark.compare(&theirs) {
            Kinship::Same => {
                mark.learn(&theirs);
                Ok(())
            }
            Kinship::Other => Err(Failure::OtherCluster { began_at: at.clone() }),
            Kinship::Unknown => Err(Failure::NotIntroduced),
        }
    }
}

/// Decodes the next reply, which must be for `id`, and its length; `None` if it is incomplete.
fn answer_to(id: u32, received: &[u8]) -> Result<Option<(Response<'_>, usize)>, Failure> {
    let decoded = decode_response(received).map_err(Failure::Frame)?;
    let Some((ResponseFrame { id: answers, response, .. }, length)) = decoded else {
        return Ok(None);
    };
    if [id, CONNECTION_ID].contains(&answers) {
        Ok(Some((response, length)))
    } else {
        Err(Failure::Unasked)
    }
}

fn refused(response: &Response<'_>) -> Failure {
    match *response {
        Response::Error { code, message } => {
            Failure::Refused { code: Some(code), message: message.to_owned() }
        }
        _ => Failure::Unasked,
    }
}

/// Returns the length of the server's preface; `None` if it is incomplete.
fn preface(received: &[u8]) -> Result<Option<usize>, Failure> {
    decode_preface(received).or_else(|error| refusal(received, error).map_or(Ok(None), Err))
}

/// Parses the text error that a server at capacity sends before it detects the protocol; `None` if
/// the line is incomplete.
fn refusal(received: &[u8], error: PrefaceError) -> Option<Failure> {
    const MARK: &[u8] = b"ERROR ";
    if !received.starts_with(&MARK[..received.len().min(MARK.len())])
        || received.len() > REFUSAL_BYTES_MAX
    {
        return Some(Failure::Preface(error));
    }
    let line = &received[..received.iter().position(|byte| *byte == b'\n')?];
    let line = String::from_utf8_lossy(line.strip_prefix(MARK)?);
    let (word, message) = line.trim_end().split_once(' ').unwrap_or((line.trim_end(), ""));
    Some(match ErrorCode::ALL.into_iter().find(|code| code.word() == word) {
        Some(code) => Failure::Refused { code: Some(code), message: message.to_owned() },
        None => Failure::Refused { code: None, message: line.trim_end().to_owned() },
    })
}

/// Handshake replies for mock servers in tests.
#[cfg(test)]
pub(crate) fn greet(stream: &mut std::net::TcpStream) {
    use std::io::{Read as _, Write as _};
    let opening = Home::default().opening();
    let mut asked = opening.clone();
    stream.read_exact(&mut asked).unwrap();
    assert_eq!(asked, opening);
    stream.write_all(&answer("cluster=1")).unwrap();
}

#[cfg(test)]
fn answer(mark: &str) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    let line = format!("id=1 member=1=a:1/ {mark}");
    let response = Response::Members(&line);
    kvorum_protocol::binary::encode_response(&mut bytes, MEMBERS_ID, &response);
    bytes
}

#[cfg(test)]
mod tests {
    use kvorum_protocol::binary::encode_response;

    use super::*;

    #[test]
    fn an_introduction_is_taken_when_it_is_whole() {
        let (home, received) = (Home::default(), answer("cluster=1"));
        for length in 0..received.len() {
            assert_eq!(home.introduction(&received[..length]), Ok(None));
        }
        let line = Some("id=1 member=1=a:1/ cluster=1".to_owned());
        let more = [&received[..], b"more"].concat();
        assert_eq!(home.introduction(&more), Ok(Some((line, received.len()))));
        assert_eq!(home.anywhere().introduction(&more), Ok(Some((None, PREFACE.len()))));
    }

    #[test]
    fn a_login_is_answered_before_the_members() {
        let login = Some(Login::new("ada", "sesame"));
        let home = Home::new(&Options { login, ..Options::default() }).unwrap();
        let line = answer("cluster=1").split_off(PREFACE.len());
        let encode = |response: &Response<'_>| {
            let mut bytes = PREFACE.to_vec();
            encode_response(&mut bytes, LOGIN_ID, response);
            bytes
        };
        let received = [encode(&Response::Ok), line.clone()].concat();
        for length in 0..received.len() {
            assert_eq!(home.introduction(&received[..length]), Ok(None));
        }
        assert!(home.introduction(&received).is_ok_and(|told| told.is_some()));
        assert_eq!(home.introduction(&answer("cluster=1")), Err(Failure::Unasked));
        let code = ErrorCode::Denied;
        let denied = encode(&Response::Error { code, message: "no such user" });
        let failure = home.introduction(&denied).unwrap_err();
        assert_eq!(failure.to_string(), "DENIED no such user (user ada)");
        assert!(failure.is_lasting());
    }

    #[test]
    fn a_server_without_room_is_understood() {
        let received = b"ERROR BUSY too many\r\n";
        let busy = Failure::Refused { code: Some(ErrorCode::Busy), message: "too many".into() };
        let home = Home::default();
        assert_eq!(home.introduction(&received[..9]), Ok(None));
        assert_eq!(home.introduction(received), Err(busy));
        assert!(matches!(home.introduction(b"HTTP/1.1 400"), Err(Failure::Preface(_))));
    }

    #[test]
    fn only_the_cluster_that_a_client_began_with_is_admitted() {
        let home = Home::default();
        let admit = |at, mark: &str| home.admit(at, &format!("id=1 member=1=a:1/ {mark}"));
        assert_eq!(admit("a:1", ""), Err(Failure::NotIntroduced));
        assert_eq!(admit("a:1", "cluster=1 incarnations=1:a"), Ok(()));
        assert_eq!(admit("c:1", "cluster=1 incarnations=3:c"), Err(Failure::NotIntroduced));
        assert_eq!(admit("b:1", "cluster=1 incarnations=1:a,3:c"), Ok(()));
        assert_eq!(admit("c:1", "cluster=1 incarnations=3:c"), Ok(()));
        let other = Err(Failure::OtherCluster { began_at: "a:1".into() });
        assert_eq!(admit("a:1", "cluster=1 incarnations=1:d,3:e"), other);
        assert_eq!(admit("a:1", "cluster=2"), other);
    }
}
