//! The handshake of every client connection, and the only place that verifies a server's cluster
//! identity.
//!
//! The preface, the optional login and a MEMBERS request are sent together, to save round trips.
//! A connection to one group of a sharded store adds `SHARD AWARE`. Nothing else is sent until the
//! reply is [admitted](Home::admit).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kvorum_protocol::binary::{
    CONNECTION_ID, PREFACE, PrefaceError, RequestHead, ResponseFrame, decode_preface,
    decode_response, encode_request,
};
use kvorum_protocol::command::Call;
use kvorum_protocol::shards::GROUP_USER;
use kvorum_protocol::{ClusterMark, ErrorCode, Kinship, Password, Quorum, Read, Request, Response};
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
const AWARE_ID: u32 = 2;

/// The client's cluster identity, taken from the first server that answered, and its TLS settings
/// and credentials. Clones share the state.
#[derive(Clone, Debug)]
pub struct Home {
    /// `None` disables the cluster identity check.
    begun: Option<Arc<Mutex<Option<Begun>>>>,
    access: Arc<Access>,
    /// Whether a server has reported that its cluster is a group of a store.
    is_sharded: Arc<AtomicBool>,
    /// Whether the handshake has `SHARD AWARE`.
    is_aware: bool,
    /// The required value of `group=` in the MEMBERS line: the store id and the group number.
    group: Option<Arc<str>>,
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
        Ok(Home::with(Arc::new(Access::new(options.tls.as_ref(), options.login.clone())?)))
    }

    fn with(access: Arc<Access>) -> Home {
        let (begun, is_sharded) = (Some(Arc::default()), Arc::default());
        Home { begun, access, is_sharded, is_aware: false, group: None }
    }

    /// Returns a copy whose connections send `SHARD AWARE`.
    pub(crate) fn aware(&self) -> Home {
        Home { is_aware: true, ..self.clone() }
    }

    /// Returns an aware copy that accepts only the members of one group of a store.
    pub fn of_group(&self, store: u64, number: u32) -> Home {
        Home { group: Some(format!("{store:016x}:{number}").into()), ..self.elsewhere().aware() }
    }

    /// Whether the cluster is known to be a group of a store.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.is_sharded.load(Ordering::Relaxed)
    }

    pub(crate) fn set_sharded(&self) {
        self.is_sharded.store(true, Ordering::Relaxed);
    }

    /// Returns a copy with the same TLS settings and credentials, not yet bound to a cluster.
    pub(crate) fn elsewhere(&self) -> Home {
        Home::with(Arc::clone(&self.access))
    }

    /// Returns a copy with other credentials.
    pub fn as_user(&self, login: Login) -> Home {
        Home { access: Arc::new(self.access.as_user(login)), ..self.clone() }
    }

    /// Returns a copy that accepts any server, even one that has not joined a cluster.
    pub(crate) fn anywhere(&self) -> Home {
        Home { begun: None, ..self.elsewhere() }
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

    /// Calls `connect`, and records a rejected login.
    ///
    /// # Errors
    /// The server recently rejected the login, or `connect` failed.
    pub(super) fn log_in<T>(
        &self,
        address: &str,
        connect: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.access.check(address)?;
        connect().inspect_err(|failure| self.access.refused(address, failure))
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
        if self.is_aware {
            let mut call = Vec::new();
            Call::encode(0, [&b"SHARD"[..], b"AWARE"].into_iter(), &mut call);
            let level = Some(Quorum::Count(1));
            let head = RequestHead { id: AWARE_ID, level, ..RequestHead::default() };
            encode_request(&mut bytes, &head, &Request::Read(Read::Call(Call::written(&call))));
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
                    let message = match login.user() {
                        GROUP_USER => format!("{message} (authenticating with the store's secret)"),
                        "default" => format!("{message} (user default)"),
                        // Applications log this error, and the name may be a misplaced password.
                        _ => message.to_owned(),
                    };
                    return Err(Failure::Refused { code: Some(ErrorCode::Denied), message });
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
        let Response::Members(line) = response else { return Err(refused(&response)) };
        length += bytes;
        if self.is_aware {
            let Some((_, bytes)) = answer_to(AWARE_ID, &received[length..])? else {
                return Ok(None);
            };
            length += bytes;
        }
        Ok(Some((Some(line.to_owned()), length)))
    }

    /// Like [`verify`](Home::verify), and records a rejected login.
    pub(super) fn greet(
        &self,
        address: &str,
        input: &mut Input,
    ) -> Result<Option<Introduction>, Failure> {
        self.verify(address, input).inspect_err(|failure| self.access.refused(address, failure))
    }

    /// Consumes and verifies the server's [introduction](Home::introduction), once it is complete.
    ///
    /// # Errors
    /// As `introduction` and [`admit`](Home::admit).
    pub(super) fn verify(
        &self,
        address: &str,
        input: &mut Input,
    ) -> Result<Option<Introduction>, Failure> {
        let Some((line, length)) = self.introduction(input.unread())? else { return Ok(None) };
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
        let group = line.split(' ').find_map(|pair| pair.strip_prefix("group="));
        match (self.group.as_deref(), group) {
            (Some(_), None) => return Err(Failure::NotIntroduced),
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(Failure::OtherCluster { began_at: format!("group {ours}") });
            }
            _ => {}
        }
        // Ignore poisoning: every update leaves the mark consistent.
        let mut begun = begun.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *begun {
            None => *begun = Some(Begun { at: address.to_owned(), mark: theirs }),
            Some(Begun { at, mark }) => match mark.compare(&theirs) {
                Kinship::Same => mark.learn(&theirs),
                Kinship::Other => return Err(Failure::OtherCluster { began_at: at.clone() }),
                Kinship::Unknown => return Err(Failure::NotIntroduced),
            },
        }
        if group.is_some() {
            self.set_sharded();
        }
        Ok(())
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
    fn a_handshake_is_accepted_once_it_is_complete() {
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
        assert!(home.introduction(&received).is_ok_and(|line| line.is_some()));
        assert_eq!(home.introduction(&answer("cluster=1")), Err(Failure::Unasked));
        let code = ErrorCode::Denied;
        let denied = encode(&Response::Error { code, message: "no such user" });
        let failure = home.introduction(&denied).unwrap_err();
        assert_eq!(failure.to_string(), "DENIED no such user");
        assert!(failure.is_lasting());
    }

    #[test]
    fn a_connection_limit_error_is_decoded() {
        let received = b"ERROR BUSY too many\r\n";
        let busy = Failure::Refused { code: Some(ErrorCode::Busy), message: "too many".into() };
        let home = Home::default();
        assert_eq!(home.introduction(&received[..9]), Ok(None));
        assert_eq!(home.introduction(received), Err(busy));
        std::assert_matches!(home.introduction(b"HTTP/1.1 400"), Err(Failure::Preface(_)));
    }

    #[test]
    fn a_group_of_another_store_is_not_admitted() {
        let admit = |home: &Home, pair| home.admit("a:1", &format!("id=1 cluster=1 {pair}"));
        let (seed, ours) = (Home::default(), "group=0000000000000007:2");
        assert!(admit(&seed, "").is_ok() && !seed.is_sharded());
        assert!(admit(&seed, ours).is_ok() && seed.is_sharded());
        let home = seed.of_group(7, 2);
        assert_eq!(admit(&home, ""), Err(Failure::NotIntroduced));
        for other in ["group=0000000000000008:2", "group=0000000000000007:3"] {
            assert!(admit(&home, other).is_err_and(|failure| failure.is_of_another_cluster()));
        }
        assert_eq!(admit(&home, ours), Ok(()));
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
