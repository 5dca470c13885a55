//! The user steps of a turn: permission changes and password checks.

use kvorum_protocol::{LogIndex, Quorum, Read};

use super::Reactor;
use super::connections::{connection_mut, enqueue};
use crate::core::{Asker, Now, Options, ReadOutcome, ReplyTo};

/// The reply address of the read by which logins catch up with the leader. No connection has this
/// id.
pub(super) const LOGINS: ReplyTo = ReplyTo::new(u64::MAX - 2, 0);

impl Reactor {
    /// Warns at startup if the node is open to remote clients, or if no user can authenticate.
    pub fn warn_about_access(&mut self) {
        self.server.users.reload(&self.node);
        if self.server.is_open() {
            log::warn!(
                "whoever reaches this node may do everything, from other machines, too: make a \
                 user with `kvorum user add`, or start with --password-file"
            );
        }
        if !self.server.users.can_authenticate() {
            log::warn!(
                "--require-login: no user has a password, so nobody can log in: start with \
                 --password-file, and make users with `kvorum user add`"
            );
        }
    }

    /// Reloads the users if they have changed, and resumes connections whose password check is
    /// done. Runs before requests are served.
    pub(super) fn on_user_changes(&mut self, now: &Now) {
        if self.server.users.are_outdated(&self.node) {
            self.read_users();
        }
        let logins = &mut self.server.users.logins;
        self.hash_thread.take_results().for_each(|done| logins.on_result(done));
        for (id, answer) in logins.take_answers(now.monotonic) {
            let Some(connection) = connection_mut(&mut self.connections, id) else { continue };
            connection.wake(answer);
            enqueue(connection, id, &mut self.queue);
        }
    }

    #[cold]
    fn read_users(&mut self) {
        self.server.users.reload(&self.node);
        let all = self.connections.iter_mut().filter_map(|(_, slot)| slot.as_deref_mut());
        for connection in all {
            let id = connection.id();
            let watches = self.pubsub.has_watcher(id);
            if !connection.renew_access(&self.server.users, watches) {
                log::info!("{}: closed: its user has changed", connection.client().peer);
                connection.close();
                enqueue(connection, id, &mut self.queue);
            }
        }
    }

    /// Hands the passwords of this turn to the hash thread, and begins the read that precedes the
    /// refusal of wrong ones.
    pub(super) fn hash_passwords(&mut self, now: &Now) {
        for job in self.server.users.logins.take_jobs() {
            if let Err(job) = self.hash_thread.submit(job) {
                // Fail closed: a password that cannot be checked is rejected.
                self.server.users.logins.on_result(job.fail());
            }
        }
        if self.server.users.logins.begin_catch_up() {
            self.catch_up_for_logins(now);
        }
    }

    /// Begins a linearizable read. When it ends, this node has every user that was created before.
    #[cold]
    fn catch_up_for_logins(&mut self, now: &Now) {
        let options = Options { quorum: Some(Quorum::Majority), timeout: None };
        let asker = Asker { to: LOGINS, after: LogIndex(0), hash: None, options };
        let outcome = self.node.read(now, &asker, &Read::Length(b""), &mut self.scratch);
        if !matches!(outcome, Ok(ReadOutcome::Waiting { .. })) {
            self.server.users.logins.end_catch_up();
        }
    }
}
