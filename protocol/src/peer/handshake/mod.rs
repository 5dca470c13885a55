//! The peer handshake, which precedes the first message. Each side is a pure state machine that
//! consumes and produces frames.
//!
//! ```text
//! dialer                                     acceptor
//!   HELLO  own id, peer id, nonce         ->
//!                                        <-  WELCOME  own id, peer id, nonce
//!                                        <-  PROOF    over both
//!   (authorizes the acceptor)
//!   PROOF  over both                      ->
//!                                            (authorizes the dialer)
//!                                        <-  READY
//! ```
//!
//! Either side may instead send REFUSED as its last frame. With a cluster secret, a proof is an
//! HMAC over the prover's role and both introductions, which carry fresh nonces. Without a secret
//! it is empty. To authorize a peer, the caller checks its records of that node, persists any new
//! information, and then accepts or refuses. No state outside the handshake changes until the peer
//! has proved that it has the secret.

use super::VERSION;
use super::frame::{self, kind};
use super::introduction::Introduction;
use super::rejection::{Reason, Rejection, SENTENCE_BYTES_MAX};
use super::secret::{PROOF_BYTES, Secret};
use crate::error::DecodeError;
use crate::membership::MemberList;
use crate::types::NodeId;

/// Domain separation: one side's proof is invalid for the other side.
const DIALER: &[u8] = b"kvorum peer 1 dialer\n";
const ACCEPTOR: &[u8] = b"kvorum peer 1 acceptor\n";
const REFUSAL: &[u8] = b"kvorum peer 1 refusal\n";

/// The state of the handshake after a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// More frames are needed.
    Wait,
    /// The peer is authenticated. The caller must now call `accept` or `refuse`.
    Judge(Introduction),
    /// Messages may follow.
    Ready,
}

/// Why a handshake failed. The caller must send any pending output before closing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The other side does not speak this protocol.
    Malformed(DecodeError),
    /// This side refused the peer, and appended the reason to the output.
    Refuses(Rejection),
    /// The other side refuses this one.
    Refused {
        /// The peer's reason.
        refusal: Rejection,
        /// Whether the refusal can be trusted: both introductions were exchanged, and the peer
        /// proved that it has the secret, if there is one.
        is_authentic: bool,
    },
}

impl From<DecodeError> for Failure {
    fn from(error: DecodeError) -> Failure {
        Failure::Malformed(error)
    }
}

/// The handshake frames that the proofs cover.
#[derive(Debug)]
struct Transcript {
    secret: Option<Secret>,
    hello: Vec<u8>,
    /// Empty until the WELCOME is exchanged.
    welcome: Vec<u8>,
}

impl Transcript {
    fn put_proof(&self, role: &[u8], out: &mut Vec<u8>) {
        let start = frame::begin(out, kind::PROOF, 0);
        if let Some(secret) = &self.secret {
            out.extend_from_slice(&secret.proof(&[role, &self.hello, &self.welcome]));
        }
        frame::finish(out, start, 0);
    }

    fn is_proof(&self, role: &[u8], proof: &[u8]) -> bool {
        match &self.secret {
            Some(secret) => secret.verify(&[role, &self.hello, &self.welcome], proof),
            None => proof.is_empty(),
        }
    }

    /// Appends a refusal. It carries a proof only after both introductions, because until then no
    /// nonce prevents a replay.
    fn put_refusal(&self, refusal: &Rejection, out: &mut Vec<u8>) {
        let code = refusal.reason.code();
        let start = frame::begin(out, kind::REFUSED, code);
        let sentence = refusal.sentence.as_bytes();
        let sentence = &sentence[..sentence.len().min(SENTENCE_BYTES_MAX)];
        let proof = match &self.secret {
            Some(secret) if !self.welcome.is_empty() => {
                secret.proof(&[REFUSAL, &self.hello, &self.welcome, &[code], sentence])
            }
            _ => [0; PROOF_BYTES],
        };
        out.extend_from_slice(&proof);
        out.extend_from_slice(sentence);
        frame::finish(out, start, 0);
    }

    fn refused(&self, code: u8, body: &[u8]) -> Failure {
        let Some((proof, sentence)) = body.split_first_chunk::<PROOF_BYTES>() else {
            return Failure::Malformed(DecodeError::Truncated);
        };
        if sentence.len() > SENTENCE_BYTES_MAX {
            let limit = SENTENCE_BYTES_MAX;
            return Failure::Malformed(DecodeError::TooLarge { what: "sentence", limit });
        }
        let is_authentic = match &self.secret {
            _ if self.welcome.is_empty() => false,
            Some(secret) => {
                secret.verify(&[REFUSAL, &self.hello, &self.welcome, &[code], sentence], proof)
            }
            None => true,
        };
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        let sentence = String::from_utf8_lossy(sentence).chars().map(printable).collect();
        Failure::Refused {
            refusal: Rejection { reason: Reason::from_code(code), sentence },
            is_authentic,
        }
    }
}

/// Decodes a HELLO or WELCOME, checking the version first.
fn introduction(own: NodeId, body: &[u8]) -> Result<Result<Introduction, Rejection>, DecodeError> {
    let version = body.first_chunk::<2>().ok_or(DecodeError::Truncated)?;
    let version = u16::from_le_bytes(*version);
    if version != VERSION {
        return Ok(Err(Rejection::version(own, version)));
    }
    Introduction::decode(body).map(Ok)
}

/// Returns the introduction in a complete frame, if it has one.
fn introduction_in(frame: &[u8]) -> Option<Introduction> {
    let (_, _, body) = frame::open(frame).ok()?;
    Introduction::decode(body).ok()
}

fn put_introduction(kind: u8, introduction: &Introduction, out: &mut Vec<u8>) {
    let start = frame::begin(out, kind, 0);
    introduction.encode(out);
    frame::finish(out, start, 0);
}

/// A frame that came out of turn.
fn unexpected(kind: u8) -> Failure {
    Failure::Malformed(DecodeError::UnknownOpcode(kind))
}

/// The side that opened the connection.
#[derive(Debug)]
pub struct Dialer {
    own: Introduction,
    transcript: Transcript,
    state: DialerState,
}

#[derive(Debug)]
enum DialerState {
    AwaitWelcome,
    AwaitProof(Introduction),
    Judging,
    AwaitReady,
    Over,
}

impl Dialer {
    /// Begins with a HELLO, which is appended to `out`.
    #[must_use]
    pub fn new(mut own: Introduction, secret: Option<Secret>, out: &mut Vec<u8>) -> Dialer {
        own.has_secret = secret.is_some();
        let mut hello = Vec::new();
        put_introduction(kind::HELLO, &own, &mut hello);
        out.extend_from_slice(&hello);
        let transcript = Transcript { secret, hello, welcome: Vec::new() };
        Dialer { own, transcript, state: DialerState::AwaitWelcome }
    }

    /// Processes a complete frame and appends any reply to `out`.
    ///
    /// # Errors
    /// The caller must send `out` and close the connection.
    pub fn receive(&mut self, frame: &[u8], out: &mut Vec<u8>) -> Result<Step, Failure> {
        let (kind, code, body) = frame::open(frame)?;
        if kind == kind::REFUSED {
            self.state = DialerState::Over;
            return Err(self.transcript.refused(code, body));
        }
        if code != 0 {
            return Err(Failure::Malformed(DecodeError::Invalid("frame flags")));
        }
        match (std::mem::replace(&mut self.state, DialerState::Over), kind) {
            (DialerState::AwaitWelcome, kind::WELCOME) => {
                let theirs = match introduction(self.own.from, body)? {
                    Ok(theirs) => theirs,
                    Err(refusal) => return Err(self.fail(refusal, out)),
                };
                if theirs.lane != self.own.lane {
                    return Err(Failure::Malformed(DecodeError::Invalid("lane")));
                }
                self.transcript.welcome = frame.to_vec();
                if let Some(refusal) = Rejection::of(&self.own, &theirs, true) {
                    return Err(self.fail(refusal, out));
                }
                self.state = DialerState::AwaitProof(theirs);
                Ok(Step::Wait)
            }
            (DialerState::AwaitProof(theirs), kind::PROOF) => {
                if !self.transcript.is_proof(ACCEPTOR, body) {
                    return Err(self.fail(Rejection::wrong_secret(&self.own, &theirs), out));
                }
                self.state = DialerState::Judging;
                Ok(Step::Judge(theirs))
            }
            (DialerState::AwaitReady, kind::READY) if body.is_empty() => Ok(Step::Ready),
            (_, kind) => Err(unexpected(kind)),
        }
    }

    /// Returns the peer's introduction, once received.
    #[must_use]
    pub fn theirs(&self) -> Option<Introduction> {
        introduction_in(&self.transcript.welcome)
    }

    /// Accepts the peer and appends this side's proof.
    ///
    /// # Panics
    /// If no peer is awaiting authorization.
    pub fn accept(&mut self, out: &mut Vec<u8>) {
        assert!(matches!(self.state, DialerState::Judging), "no peer awaits admission");
        self.transcript.put_proof(DIALER, out);
        self.state = DialerState::AwaitReady;
    }

    /// Refuses the peer. The caller must send `out` and close the connection.
    pub fn refuse(&mut self, refusal: &Rejection, out: &mut Vec<u8>) {
        self.transcript.put_refusal(refusal, out);
        self.state = DialerState::Over;
    }

    fn fail(&mut self, refusal: Rejection, out: &mut Vec<u8>) -> Failure {
        self.refuse(&refusal, out);
        Failure::Refuses(refusal)
    }
}

/// The side that accepted the connection.
#[derive(Debug)]
pub struct Acceptor {
    own: Introduction,
    transcript: Transcript,
    state: AcceptorState,
    is_secret_optional: bool,
}

#[derive(Debug)]
enum AcceptorState {
    AwaitHello,
    AwaitProof(Introduction),
    Judging,
    Over,
}

impl Acceptor {
    /// Waits for a HELLO, which determines the recipient and the lane of `own`.
    #[must_use]
    pub fn new(mut own: Introduction, secret: Option<Secret>) -> Acceptor {
        own.has_secret = secret.is_some();
        let transcript = Transcript { secret, hello: Vec::new(), welcome: Vec::new() };
        Acceptor { own, transcript, state: AcceptorState::AwaitHello, is_secret_optional: false }
    }

    /// Also accepts a dialer that has no secret.
    pub fn make_secret_optional(&mut self) {
        self.is_secret_optional = true;
    }

    /// Processes a complete frame and appends any reply to `out`. The dialer must be a current or
    /// former member in `members`, or have a newer list. A removed member proceeds to
    /// authorization, so that its refusal carries a proof.
    ///
    /// # Errors
    /// The caller must send `out` and close the connection.
    pub fn receive(
        &mut self,
        frame: &[u8],
        members: &MemberList,
        out: &mut Vec<u8>,
    ) -> Result<Step, Failure> {
        let (kind, code, body) = frame::open(frame)?;
        if kind == kind::REFUSED {
            self.state = AcceptorState::Over;
            return Err(self.transcript.refused(code, body));
        }
        if code != 0 {
            return Err(Failure::Malformed(DecodeError::Invalid("frame flags")));
        }
        match (std::mem::replace(&mut self.state, AcceptorState::Over), kind) {
            (AcceptorState::AwaitHello, kind::HELLO) => {
                let theirs = match introduction(self.own.from, body)? {
                    Ok(theirs) => theirs,
                    Err(refusal) => return Err(self.fail(refusal, out)),
                };
                self.transcript.hello = frame.to_vec();
                self.own.to = theirs.from;
                self.own.lane = theirs.lane;
                if self.is_secret_optional && !theirs.has_secret {
                    self.own.has_secret = false;
                    self.transcript.secret = None;
                }
                let is_member =
                    theirs.from != self.own.from && self.may_be_member(&theirs, members);
                if let Some(refusal) = Rejection::of(&self.own, &theirs, is_member) {
                    return Err(self.fail(refusal, out));
                }
                put_introduction(kind::WELCOME, &self.own, &mut self.transcript.welcome);
                out.extend_from_slice(&self.transcript.welcome);
                self.transcript.put_proof(ACCEPTOR, out);
                self.state = AcceptorState::AwaitProof(theirs);
                Ok(Step::Wait)
            }
            (AcceptorState::AwaitProof(theirs), kind::PROOF) => {
                if !self.transcript.is_proof(DIALER, body) {
                    return Err(self.fail(Rejection::wrong_secret(&self.own, &theirs), out));
                }
                self.state = AcceptorState::Judging;
                Ok(Step::Judge(theirs))
            }
            (_, kind) => Err(unexpected(kind)),
        }
    }

    fn may_be_member(&self, theirs: &Introduction, members: &MemberList) -> bool {
        members.get(theirs.from).is_some()
            || members.is_retired(theirs.from)
            || theirs.predates_rebuild(self.own.term)
            || theirs.members_index > self.own.members_index
    }

    /// Returns the peer's introduction, once received.
    #[must_use]
    pub fn theirs(&self) -> Option<Introduction> {
        introduction_in(&self.transcript.hello)
    }

    /// Returns whether the HELLO is still outstanding.
    #[must_use]
    pub fn awaits_hello(&self) -> bool {
        matches!(self.state, AcceptorState::AwaitHello)
    }

    /// Accepts the peer, which may then send messages. This side sends none on the connection.
    ///
    /// # Panics
    /// If no peer is awaiting authorization.
    pub fn accept(&mut self, out: &mut Vec<u8>) {
        assert!(matches!(self.state, AcceptorState::Judging), "no peer awaits admission");
        let start = frame::begin(out, kind::READY, 0);
        frame::finish(out, start, 0);
        self.state = AcceptorState::Over;
    }

    /// Refuses the peer. The caller must send `out` and close the connection.
    pub fn refuse(&mut self, refusal: &Rejection, out: &mut Vec<u8>) {
        self.transcript.put_refusal(refusal, out);
        self.state = AcceptorState::Over;
    }

    fn fail(&mut self, refusal: Rejection, out: &mut Vec<u8>) -> Failure {
        self.refuse(&refusal, out);
        Failure::Refuses(refusal)
    }
}

#[cfg(test)]
mod tests;
