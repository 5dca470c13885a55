//! Reloads the cluster secret, the machines' secret and the password of `default`, when their files
//! change or on SIGHUP. Kubernetes replaces a mounted secret without a signal.
//!
//! Open connections between nodes stay, so the nodes may see a new secret in any order.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum_config::Config;
use kvorum_storage::{OnDemand, ThreadOptions};
use kvorum_tls::{FileStamp, stamps};

use crate::peer::{self, SecretError};
use crate::service_manager::Reload;
use crate::signals::{Control, ControlSender, FileCheck};
use crate::{shards, threads};

const THREAD: &str = "kvorum-secret";

type Read = fn(&Path) -> Result<Control, SecretError>;

/// A file with a secret.
pub struct SecretWatch {
    file: PathBuf,
    read: Read,
    /// The state of the file when it was last loaded, and when an error was last logged.
    loaded: Vec<FileStamp>,
    reported: Vec<FileStamp>,
}

impl SecretWatch {
    /// Notes the state of each configured file. Must be called before the node first reads them, so
    /// that no change is missed.
    pub fn all(config: &Config) -> Vec<SecretWatch> {
        let Config { cluster_secret_file, password_file, .. } = config;
        let machine = config.supervised.as_ref().map(|it| &it.secret_file);
        let files: [(_, Read); 3] = [
            (cluster_secret_file.as_ref(), |file| peer::read_secret(file).map(Control::UseSecret)),
            (password_file.as_ref(), |file| peer::read_password(file).map(Control::UsePassword)),
            (machine, |file| shards::machine_password(file).map(Control::UseMachinePassword)),
        ];
        let watch = |(file, read): (Option<&PathBuf>, Read)| {
            let file = file?.clone();
            Some(SecretWatch { loaded: stamp(&file), reported: Vec::new(), file, read })
        };
        files.into_iter().filter_map(watch).collect()
    }

    /// Returns the check, which sends each new secret to the node.
    pub fn start(mut self, node: ControlSender) -> FileCheck {
        let options = ThreadOptions { idle_max: Duration::ZERO, ..ThreadOptions::named(THREAD) };
        OnDemand::new(options, move |request: Option<Reload>| match request {
            Some(request) => self.force(node.clone(), request),
            None => self.reload_if_changed(&node),
        })
    }

    fn reload_if_changed(&mut self, node: &ControlSender) {
        let current = stamp(&self.file);
        // A pipe can be read only once, and a file may be deleted on purpose after the start.
        if current == self.loaded || !self.file.is_file() {
            return;
        }
        match (self.read)(&self.file) {
            Ok(control) => {
                self.loaded = current;
                node.send(control);
            }
            // The cause may be temporary, so the next check tries again.
            Err(error) if current != self.reported => {
                self.reported = current;
                report(&error);
            }
            Err(_) => {}
        }
    }

    /// Reads the file on another thread, because a pipe may block forever.
    fn force(&self, node: ControlSender, request: Reload) {
        let (file, read) = (self.file.clone(), self.read);
        let run = move || {
            read(&file).map_or_else(|error| report(&error), |control| node.send(control));
            drop(request);
        };
        if let Err(error) = threads::spawn(THREAD, run) {
            log::error!("cannot start a thread to reload a secret: {error}");
        }
    }
}

fn stamp(file: &Path) -> Vec<FileStamp> {
    stamps([file].into_iter())
}

fn report(error: &SecretError) {
    log::error!("{error}; keeping the current value");
}
