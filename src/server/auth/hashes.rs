//! Password hashing. It is slow by design, so it runs on its own thread, one job at a time, and
//! logins do not delay other clients.

use std::fmt;
use std::sync::Arc;
use std::sync::mpsc::Receiver;

use argon2::password_hash::phc::PasswordHash;
use argon2::{Algorithm, Argon2, Params, PasswordHasher, PasswordVerifier, Version};
use kvorum_protocol::limits::PASSWORD_BYTES_MAX;
use kvorum_storage::{OnDemand, ThreadOptions};
use mio::Waker;
use sha2::{Digest as _, Sha256};

use super::logins::Ticket;
use crate::threads;

/// argon2id with 19 MiB, two passes and one lane, as OWASP recommends: 20 to 40 ms of one core.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;

/// Cost limits for hashes that clients supply.
const MEMORY_KIB_MAX: u32 = 128 * 1024;
const PASSES_MAX: u32 = 16;

/// Work for the thread.
pub enum Job {
    /// Compares a password with hashes.
    Check { ticket: Ticket, password: Box<[u8]>, hashes: Vec<Box<str>> },
    /// Replaces the passwords in `ACL SETUSER` modifiers with hashes. `hashes` are the user's
    /// current ones.
    Prepare { ticket: Ticket, modifiers: Vec<Vec<u8>>, hashes: Vec<Box<str>>, is_default: bool },
}

/// Omits the password.
impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Job::Check { ticket, .. } | Job::Prepare { ticket, .. }) = self;
        write!(f, "Job({ticket:?})")
    }
}

/// The result of a job.
#[derive(Debug)]
pub enum Done {
    /// Whether the password is correct.
    Checked(Ticket, bool),
    /// The modifiers with hashes.
    Prepared(Ticket, Vec<Vec<u8>>),
}

/// The reactor's handle on the thread, which starts with the first job.
pub struct HashThread {
    jobs: OnDemand<Job>,
    results: Receiver<Done>,
}

impl HashThread {
    /// Creates the handle. `waker` interrupts the reactor's poll when there are results.
    pub fn new(waker: Arc<Waker>) -> HashThread {
        let (report, results) = threads::results(waker);
        let options = ThreadOptions::named("kvorum-password");
        HashThread { jobs: OnDemand::new(options, move |job| report(work(job))), results }
    }

    /// Queues a job. Jobs run in order. Callers bound the queue: one job per authenticating
    /// address, and one per administrator.
    pub fn submit(&mut self, job: Job) {
        self.jobs.submit(job);
    }

    /// Returns the results since the last call.
    pub fn take_results(&self) -> impl Iterator<Item = Done> + '_ {
        self.results.try_iter()
    }
}

fn work(job: Job) -> Done {
    match job {
        Job::Check { ticket, password, hashes } => {
            if hashes.is_empty() {
                // Hash anyway, so that timing does not reveal whether the user exists.
                hash(&password);
            }
            let is_correct = hashes.iter().any(|hash| is_hash_of(&password, hash));
            Done::Checked(ticket, is_correct)
        }
        Job::Prepare { ticket, modifiers, hashes, is_default } => {
            let hash = if is_default { hash_of_default } else { hash };
            Done::Prepared(ticket, prepare(modifiers, hashes, hash))
        }
    }
}

/// `>password` becomes `#hash`, and `<password` becomes `!hash` for each of its hashes. A password
/// that the user has keeps its hash, so the same command twice changes nothing.
fn prepare(
    modifiers: Vec<Vec<u8>>,
    mut hashes: Vec<Box<str>>,
    hash: fn(&[u8]) -> Box<str>,
) -> Vec<Vec<u8>> {
    let mut prepared = Vec::new();
    for modifier in modifiers {
        match &modifier[..] {
            [b'>', password @ ..] => {
                let known = hashes.iter().position(|hash| is_hash_of(password, hash));
                let made = known.map_or_else(|| hash(password), |at| hashes.remove(at));
                prepared.push(format!("#{made}").into());
                hashes.push(made);
            }
            [b'<', password @ ..] => {
                let known =
                    Vec::from_iter(hashes.extract_if(.., |hash| is_hash_of(password, hash)));
                // Applying a bare `!` returns the error for an unknown password.
                prepared.extend(known.is_empty().then(|| b"!".into()));
                prepared.extend(known.iter().map(|hash| format!("!{hash}").into()));
            }
            _ => prepared.push(modifier),
        }
    }
    prepared
}

/// Hashes a new password with a random salt.
fn hash(password: &[u8]) -> Box<str> {
    hash_with_salt(password, &rand::random::<[u8; 16]>())
}

/// Hashes a password of `default`. With one salt, the nodes can compare their `--password-file`,
/// and a password has the same hash whether it comes from that file or from a command.
pub(super) fn hash_of_default(password: &[u8]) -> Box<str> {
    hash_with_salt(password, b"kvorum password file")
}

fn hash_with_salt(password: &[u8], salt: &[u8]) -> Box<str> {
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).expect("the parameters are valid");
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::default(), params);
    let hash: PasswordHash =
        argon2.hash_password_with_salt(password, salt).expect("passwords and salts are short");
    hash.to_string().into()
}

/// Whether a password matches a hash. The comparison takes constant time.
fn is_hash_of(password: &[u8], hash: &str) -> bool {
    if !hash.starts_with('$') {
        return is_same_secret(sha256(password).as_bytes(), hash.as_bytes());
    }
    let hash = parse_argon2(hash);
    hash.is_some_and(|hash| Argon2::default().verify_password(password, &hash).is_ok())
}

/// Compares two secrets, in a time that depends only on their lengths.
pub fn is_same_secret(one: &[u8], other: &[u8]) -> bool {
    let differences = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    one.len() == other.len() && differences == 0
}

/// Parses an argon2 hash, unless it is incomplete or too expensive to verify.
fn parse_argon2(hash: &str) -> Option<PasswordHash> {
    let hash = PasswordHash::new(hash).ok()?;
    let is_bounded = Params::try_from(&hash)
        .is_ok_and(|params| params.m_cost() <= MEMORY_KIB_MAX && params.t_cost() <= PASSES_MAX);
    let has_version = hash.version.is_none_or(|version| Version::try_from(version).is_ok());
    let is_complete = hash.salt.is_some() && hash.hash.is_some();
    (is_bounded && has_version && is_complete).then_some(hash)
}

/// Checks that a modifier of `ACL SETUSER` sets no password that could never log in.
///
/// # Errors
/// The message for the client.
pub fn check_modifier(modifier: &[u8]) -> Result<(), &'static str> {
    match modifier {
        [b'>', password @ ..] if password.len() > PASSWORD_BYTES_MAX => {
            Err("the password is longer than 4096 bytes; use a shorter one")
        }
        [b'#', hash @ ..]
            if hash.starts_with(b"$argon2id$")
                && str::from_utf8(hash).ok().and_then(parse_argon2).is_none() =>
        {
            Err("the argon2id hash is malformed, or needs more than 128 MiB or 16 passes; set the \
                 password itself with >password")
        }
        _ => Ok(()),
    }
}

/// Returns the SHA-256 in hexadecimal, the form in which Redis stores passwords.
pub fn sha256(password: &[u8]) -> String {
    hex::encode(Sha256::digest(password))
}

#[cfg(test)]
mod tests {
    use super::*;

    mod slow {
        use super::*;

        #[test]
        fn a_password_matches_each_of_its_hashes() {
            let argon2 = hash(b"secret");
            let sha256 = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
            for hash in [&*argon2, sha256] {
                assert!(is_hash_of(b"secret", hash) && !is_hash_of(b"Secret", hash), "{hash}");
            }
            assert_ne!(hash(b"secret"), argon2, "each hash has its own salt");
            let slow = argon2.replace("t=2", "t=4000000000");
            assert!(!is_hash_of(b"secret", &slow), "it would take a day");
            assert!(!is_hash_of(b"secret", "$argon2id$") && !is_hash_of(b"", ""));
        }

        #[test]
        fn passwords_become_hashes_and_existing_hashes_are_kept() {
            let known = hash(b"old");
            let words =
                |words: &[&str]| words.iter().map(|word| word.as_bytes().to_vec()).collect();
            let prepared = prepare(
                words(&["on", ">old", ">new", "<new", "<none", "~>x"]),
                vec![known.clone()],
                hash,
            );
            let prepared: Vec<_> =
                prepared.into_iter().map(|word| String::from_utf8(word).unwrap()).collect();
            assert_eq!((&*prepared[0], &prepared[1][1..]), ("on", &*known));
            assert!(is_hash_of(b"new", &prepared[2][1..]));
            assert_eq!(prepared[3], prepared[2].replace('#', "!"));
            assert_eq!(prepared[4..], ["!", "~>x"]);
        }
    }
}
