//! A minimal container engine. Each container has its own network, host name, read-only root and
//! unprivileged user, and all are connected to one bridge. Everything is inside a user namespace,
//! so no mount is visible to the test itself.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;

use crate::support::process::{Process, Run as _};
use crate::support::server::kvorum;

/// The shell code that builds a root in `$root`, which has the programs of this machine.
const ROOT: &str = r#"
set -e
bind() {
    if [ -d "$1" ]; then mkdir -p "$root$2"; else mkdir -p "$root${2%/*}"; : >"$root$2"; fi
    mount --rbind "$1" "$root$2"
    [ "$3" = rw ] || mount -o remount,bind,ro "$root$2"
}
mount -t tmpfs root "$root"
for directory in /usr /dev /proc; do bind $directory $directory rw; done
for directory in bin lib lib64; do ln -s usr/$directory "$root/$directory"; done
mount -t tmpfs local "$root/usr/local"
"#;

/// The settings of a container, from its image and its Compose service or pod.
#[derive(Clone, Default)]
pub struct Container {
    /// The DNS names, of which the first is the host name.
    pub names: Vec<String>,
    /// The path of the binary under test.
    pub binary: String,
    pub uid: u32,
    pub env: BTreeMap<String, String>,
    pub command: Vec<String>,
    pub mounts: Vec<Mount>,
}

#[derive(Clone)]
pub struct Mount {
    pub source: PathBuf,
    pub target: String,
    pub is_writable: bool,
}

/// A process that keeps namespaces open.
struct Namespaces(Process);

impl Namespaces {
    /// Runs a shell script in the namespaces that `command` creates.
    fn hold(mut command: Command, script: &str) -> Result<Namespaces, String> {
        command.args(["sh", "-c", &format!("PATH=$PATH:/usr/sbin; {script} && echo && exec cat")]);
        let mut holder = Process::try_start(&mut command).map_err(|error| error.to_string())?;
        match holder.stdout.next() {
            Some(_) => Ok(Namespaces(holder)),
            None => Err(String::from_utf8_lossy(&holder.output().stderr).into_owned()),
        }
    }

    /// Returns a command line that continues in the namespaces of this process.
    fn enter(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--preserve-credentials", "--user", "--net", "--uts", "--target"]);
        command.arg(self.0.id().to_string()).stdin(Stdio::null());
        command
    }
}

struct Host {
    container: Container,
    namespaces: Namespaces,
    process: Option<Process>,
}

pub struct Engine {
    hosts: Vec<Host>,
    bridge: Namespaces,
    directory: tempfile::TempDir,
}

impl Engine {
    /// The address of [`serve_files`](Engine::serve_files), on the bridge.
    pub const FILES_URL: &str = "http://10.0.0.254:8001";

    /// Creates the network, unless this machine does not allow it.
    pub fn new() -> Result<Engine, String> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--uts"]);
        let script = "ip link add name hub up type bridge && ip address add 10.0.0.254/24 dev hub";
        let bridge = Namespaces::hold(unshare, script)?;
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("root")).unwrap();
        Ok(Engine { hosts: Vec::new(), bridge, directory })
    }

    /// Returns a directory for volumes and secrets.
    pub fn directory(&self, name: &str) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::create_dir_all(&path).unwrap();
        path
    }

    pub fn address(at: usize) -> String {
        format!("10.0.0.{}", at + 1)
    }

    /// Connects a container to the network, and publishes its names.
    pub fn create(&mut self, container: Container) {
        let (at, mut unshare) = (self.hosts.len(), self.bridge.enter());
        unshare.args(["unshare", "--net", "--uts"]);
        let (name, address, bridge) =
            (&container.names[0], Engine::address(at), self.bridge.0.id());
        let script = format!(
            "hostname {name} && ip link set lo up && \
             ip link add eth0 up type veth peer name port{at} netns {bridge} && \
             nsenter --net --target {bridge} ip link set port{at} master hub up && \
             ip address add {address}/24 dev eth0"
        );
        let namespaces = Namespaces::hold(unshare, &script).unwrap();
        self.hosts.push(Host { container, namespaces, process: None });
        let line = |(at, host): (usize, &Host)| {
            format!("{} {}\n", Engine::address(at), host.container.names.join(" "))
        };
        let hosts: String = self.hosts.iter().enumerate().map(line).collect();
        fs::write(self.directory.path().join("hosts"), hosts).unwrap();
    }

    pub fn start(&mut self, at: usize) {
        let log = File::options().create(true).append(true).open(self.log_path(at)).unwrap();
        let mut command = self.inside(at, &self.hosts[at].container.command);
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.hosts[at].process = Some(Process::spawn(&mut command));
    }

    /// Sends a signal to a container's process. Returns whether that then exits with code 0.
    pub fn stop(&mut self, at: usize, signal: Signal) -> bool {
        self.hosts[at].process.take().expect("the container runs").stop(signal).success()
    }

    /// Runs a command in a container, like `docker exec`.
    pub fn exec(&self, at: usize, words: &[impl AsRef<str>]) -> Output {
        self.inside(at, words).run()
    }

    /// Requests a path from outside the container, like the kubelet. Returns whether it succeeds.
    pub fn probe(&self, at: usize, port: u64, path: &str) -> bool {
        let mut curl = self.bridge.enter();
        curl.args(["curl", "--fail", "--noproxy", "*"]);
        curl.arg(format!("http://{}:{port}{path}", Engine::address(at)));
        curl.run().status.success()
    }

    /// Serves the files of a directory to the containers.
    pub fn serve_files(&self, directory: &Path) -> Process {
        let mut python = self.bridge.enter();
        python.args(["/usr/bin/python3", "-m", "http.server", "--bind=10.0.0.254", "8001"]);
        Process::spawn(python.current_dir(directory).stdout(Stdio::null()).stderr(Stdio::null()))
    }

    fn log_path(&self, at: usize) -> PathBuf {
        self.directory.path().join(format!("{at}.log"))
    }

    fn inside(&self, at: usize, words: &[impl AsRef<str>]) -> Command {
        let Host { container, namespaces, .. } = &self.hosts[at];
        let bind = |source: &Path, target: &str, mode: &str| {
            format!("bind '{}' '{target}' {mode}\n", source.display())
        };
        let mut script = format!("root='{}'{ROOT}", self.directory("root").display());
        script += &bind(kvorum().get_program().as_ref(), &container.binary, "ro");
        script += &bind(&self.directory.path().join("hosts"), "/etc/hosts", "ro");
        for Mount { source, target, is_writable } in &container.mounts {
            script += &bind(source, target, if *is_writable { "rw" } else { "ro" });
        }
        script += "mount -o remount,bind,ro \"$root\"\n";
        script += &format!("exec unshare --map-user={} --root=\"$root\" \"$@\"", container.uid);
        let mut command = namespaces.enter();
        command.env_clear().env("PATH", "/usr/local/bin:/usr/bin:/bin").envs(&container.env);
        command.args(["unshare", "--mount", "sh", "-c", &script, "sh"]);
        command.args(words.iter().map(AsRef::as_ref));
        command
    }
}

/// Shows the logs of the containers when a test fails.
impl Drop for Engine {
    fn drop(&mut self) {
        for at in (0..self.hosts.len()).filter(|_| std::thread::panicking()) {
            eprintln!("== {at}\n{}", fs::read_to_string(self.log_path(at)).unwrap_or_default());
        }
    }
}
