//! Applies changes of the users to the connections, and starts password checks.

use super::{Clients, LOGINS};
use crate::core::{Node, Now};
use crate::server::reactor::group::RaftGroup;
use crate::server::request::blocking::End;

impl Clients {
    #[cold]
    pub(super) fn reload_users(&mut self, node: &Node) {
        self.server.users.reload(node);
        self.server.etcd.iter_mut().for_each(|etcd| etcd.wake_all());
        self.connections.enqueue_if(|connection| {
            let watches = self.pubsub.has_watcher(connection.id());
            let must_close = !connection.renew_access(&self.server.users, watches);
            if must_close {
                let peer = connection.client().peer;
                log::info!("{peer}: closed: its user was changed, disabled or deleted");
                connection.close();
                self.server.waiters.end(connection.id(), &End::Closed);
            } else {
                self.server.waiters.authorize(connection.id(), &connection.client().access);
            }
            must_close
        });
    }

    /// Passes this turn's passwords to the hash thread. Before a wrong password is refused, starts
    /// a linearizable read, after which this node has every user that was created earlier.
    pub fn check_passwords(&mut self, now: &Now, group: &mut RaftGroup) {
        let logins = &mut self.server.users.logins;
        for job in logins.take_jobs() {
            if let Err(job) = self.hash_thread.submit(job) {
                // Fail closed: a password that cannot be checked is rejected.
                logins.on_result(job.fail());
            }
        }
        if logins.begin_catch_up() && group.read_barrier(now, LOGINS, None).is_some() {
            logins.end_catch_up();
        }
    }
}
