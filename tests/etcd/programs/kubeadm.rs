//! The recipe of docs/from-etcd.md: kubeadm with kvorum as its external etcd.
//!
//! kubeadm runs with a temporary directory as its root, where it finds no init system and no
//! container runtime. Without a kubelet, the test starts the command of the manifest itself.

use std::fs;
use std::process::Command;

use serde_json::json;
use tempfile::TempDir;

use super::{curl, request};
use crate::harness::{Kvorum, output};
use crate::support::ports::free_address;
use crate::support::process::Process;
use crate::support::{program, server, skipped, try_tool, until};

/// The directory of kvorum's certificates, as kubeadm sees it.
const CERTIFICATES: &str = "/etc/kubernetes/pki/kvorum";

/// The preflight checks of the host, which do not concern etcd.
const HOST_CHECKS: &str = "NumCPU,Mem,SystemVerification,KubeletVersion,\
    FileExisting-losetup,FileExisting-mount,FileExisting-cp,Port-10250,Port-10257,Port-10259,\
    FileContent--proc-sys-net-ipv4-ip_forward";

/// The root directory of a control plane node.
struct Host {
    root: TempDir,
    api_port: String,
}

impl Host {
    fn path(&self, path: &str) -> String {
        format!("{}{path}", self.root.path().display())
    }

    /// Returns the files of kvorum's CA, and of the certificate and the key of `name`.
    fn tls(&self, name: &str) -> [String; 3] {
        ["ca.crt", &format!("{name}.crt"), &format!("{name}.key")]
            .map(|file| self.path(&format!("{CERTIFICATES}/{file}")))
    }

    /// Returns the three `flags` with the files of `name`.
    fn tls_flags(&self, flags: [&str; 3], name: &str) -> Vec<String> {
        flags.into_iter().zip(self.tls(name)).flat_map(|(flag, it)| [flag.into(), it]).collect()
    }

    /// kubeadm refuses to advertise a loopback address, so it gets one for documentation, which
    /// the API server's own flags replace.
    fn configure(&self, endpoints: &[String]) {
        let init = json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "InitConfiguration",
            "localAPIEndpoint": {
                "advertiseAddress": "192.0.2.1",
                "bindPort": self.api_port.parse::<u16>().unwrap(),
            },
            "nodeRegistration": { "name": "127.0.0.1", "criSocket": "unix:///missing.sock" },
        });
        let cluster = json!({
            "apiVersion": "kubeadm.k8s.io/v1beta4",
            "kind": "ClusterConfiguration",
            "kubernetesVersion": "v1.34.0",
            "controlPlaneEndpoint": format!("127.0.0.1:{}", self.api_port),
            "etcd": { "external": {
                "endpoints": endpoints,
                "caFile": format!("{CERTIFICATES}/ca.crt"),
                "certFile": format!("{CERTIFICATES}/apiserver.crt"),
                "keyFile": format!("{CERTIFICATES}/apiserver.key"),
            } },
            "apiServer": { "extraArgs": [
                { "name": "bind-address", "value": "127.0.0.1" },
                { "name": "advertise-address", "value": "127.0.0.1" },
                { "name": "endpoint-reconciler-type", "value": "none" },
            ] },
        });
        fs::write(self.path("/kubeadm.yaml"), format!("{init:#}\n---\n{cluster:#}\n")).unwrap();
    }

    /// Runs a phase of `kubeadm init`. The user namespace lets any user change the root directory.
    fn phase(&self, kubeadm: &str, arguments: &[&str]) -> String {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "env", "-i", kubeadm, "--rootfs", &self.path("")]);
        output(command.args(["init", "phase"]).args(arguments).arg("--config=/kubeadm.yaml"))
    }

    /// Returns the flags in the API server's manifest, with their paths inside the root directory.
    fn api_server_flags(&self) -> Vec<String> {
        let manifest = self.path("/etc/kubernetes/manifests/kube-apiserver.yaml");
        let manifest = fs::read_to_string(manifest).unwrap();
        let flags = manifest.lines().filter_map(|line| line.trim().strip_prefix("- --"));
        flags.map(|it| format!("--{}", it.replace("=/", &format!("={}", self.path("/"))))).collect()
    }

    /// Calls the API server with the one client certificate that kubeadm writes as a file.
    fn api(&self, path: &str) -> Command {
        let [ca, certificate, key] =
            ["ca.crt", "apiserver-kubelet-client.crt", "apiserver-kubelet-client.key"]
                .map(|file| self.path(&format!("/etc/kubernetes/pki/{file}")));
        let mut command = curl();
        command.args(["--cacert", &ca, "--cert", &certificate, "--key", &key]);
        command.args(["-H", "Content-Type: application/json"]);
        command.arg(format!("https://127.0.0.1:{}{path}", self.api_port));
        command
    }
}

#[test]
fn kubeadm_accepts_kvorum_as_its_external_etcd() {
    let Some(kubeadm) = program("k8s", "kubeadm") else { return };
    let Some(api_server) = program("k8s", "kube-apiserver") else { return };
    if let Err(reason) = try_tool("unshare", &["--map-root-user", "true"]) {
        return skipped("kubeadm", &reason);
    }
    let api_port = free_address().split_once(':').unwrap().1.to_owned();
    let host = Host { root: TempDir::new().unwrap(), api_port };
    let mut create = server::kvorum();
    create.args(["certificates", "new", "--dir", &host.path(CERTIFICATES), "--host=127.0.0.1"]);
    output(create.args(["--user=admin", "--user=apiserver", "--user=backup"]));

    let own = ["--tls-ca-cert-file", "--tls-cert-file", "--tls-key-file"];
    let files = host.tls_flags(own, "127.0.0.1");
    let node_flags: Vec<_> = files.iter().map(String::as_str).chain(["--tls=required"]).collect();
    let mut kvorum = Kvorum::prepare(3, &node_flags);
    (1..=3).for_each(|id| kvorum.cluster.start_node(id));
    let urls: Vec<String> = kvorum.endpoints.iter().map(|it| format!("https://{it}")).collect();
    let probe = |url: &str, path: &str| {
        let mut command = curl();
        command.args(["--cacert", &host.tls("admin")[0], &format!("{url}{path}")]);
        command
    };
    let await_probes = |urls: &[String]| {
        for (url, path) in urls.iter().flat_map(|it| ["/livez", "/readyz"].map(|path| (it, path))) {
            until(path, || (request(&mut probe(url, path)).0 == 200).then_some(()));
        }
    };
    await_probes(&urls);
    let user = |arguments: &[&str]| {
        let mut command = server::kvorum();
        command.args(["user", arguments[0], "--servers", &kvorum.cluster.servers()]);
        output(command.args(host.tls_flags(own, "admin")).args(&arguments[1..]));
    };
    fs::write(host.path("/admin.password"), "correct horse").unwrap();
    user(&["add", "admin", "--admin", "--new-password-file", &host.path("/admin.password")]);
    user(&["set", "apiserver", "on", "etcd~*"]);
    user(&["set", "backup", "on", "+backup", "etcd%R~*"]);
    user(&["set", "default", "off"]);
    for url in &urls {
        let read = || request(probe(url, "/v3/kv/range").args(["--data", r#"{"key":"YQ=="}"#])).1;
        let is_refused = || read()["message"] == "etcdserver: user name is empty";
        until("a client without a certificate is refused", || is_refused().then_some(()));
    }
    await_probes(&urls);

    host.configure(&urls);
    let ignored = format!("--ignore-preflight-errors={HOST_CHECKS},Port-{}", host.api_port);
    // A dry run makes all checks, but pulls no image.
    let log = host.phase(&kubeadm, &["preflight", "--dry-run", "-v=1", &ignored]);
    assert!(log.contains("validating the external etcd version"), "{log}");
    assert!(!log.contains("ExternalEtcd"), "{log}");
    host.phase(&kubeadm, &["certs", "all"]);
    host.phase(&kubeadm, &["control-plane", "apiserver"]);
    let flags = host.api_server_flags();
    for flag in [&format!("--etcd-servers={}", urls.join(",")), "--bind-address=127.0.0.1"] {
        assert!(flags.iter().any(|it| it == flag), "{flag}: {flags:?}");
    }

    // The certificate is in the group kubeadm:cluster-admins, whose role a later phase would bind.
    let _process = Process::start(
        Command::new(api_server).args(flags).arg("--authorization-mode=AlwaysAllow"),
    );
    for path in ["/readyz", "/livez", "/readyz/etcd", "/api/v1/namespaces/default"] {
        until(path, || (request(&mut host.api(path)).0 == 200).then_some(()));
    }
    let create = |name: &str| {
        let secret = json!({ "metadata": { "name": name } }).to_string();
        let path = "/api/v1/namespaces/default/secrets";
        let status = || request(host.api(path).args(["--data", &secret])).0;
        until("the Secret is created", || [201, 409].contains(&status()).then_some(()));
    };
    create("before");
    kvorum.cluster.kill(1);
    create("after");
    await_probes(&urls[1..]);

    let etcdctl = |user: &str, url: &str, arguments: &[&str]| {
        let mut command = Command::new("etcdctl");
        command.args(host.tls_flags(["--cacert", "--cert", "--key"], user));
        output(command.env("ETCDCTL_API", "3").args(["--endpoints", url]).args(arguments))
    };
    let backup = host.path("/backup.kv");
    etcdctl("backup", &urls[1], &["snapshot", "save", &backup]);
    output(server::kvorum().args(["snapshot", "verify", &backup]));
    let mut restored = Kvorum::prepare(1, &node_flags);
    restored.cluster.restore(server::kvorum(), backup.as_ref(), &[]);
    let urls = [format!("https://{}", restored.endpoint(1))];
    await_probes(&urls);
    let prefix = "/registry/secrets/default/";
    let keys = etcdctl("apiserver", &urls[0], &["get", "--prefix", "--keys-only", prefix]);
    let names: Vec<_> = keys.lines().filter_map(|key| key.strip_prefix(prefix)).collect();
    assert_eq!(names, ["after", "before"]);
}
