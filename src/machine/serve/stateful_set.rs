//! Makes the machines follow the pods of a Kubernetes StatefulSet.
//!
//! | event | who acts |
//! |---|---|
//! | a pod starts with an empty volume | its agent adds the machine, or replaces it |
//! | the number of replicas falls | the controller removes the machines above it |
//! | such a pod gets SIGTERM | it runs until its removal, so that no majority is lost |
//! | the number of machines changes | the controller adjusts the number of voters |
//!
//! These are the [requests](Request) of `kvorum machine`, with the same refusals. A pod cannot tell
//! a restart from a scale-down, so only the API server's `spec.replicas` causes a removal. A store
//! of three pods never reads it.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use kvorum_commands::host_and_port;
use kvorum_config::MachineSettings;
use kvorum_placement::{Machine, Placement, Request, State, Survey};
use ureq::Agent;
use ureq::tls::{Certificate, TlsConfig};

use crate::directory;
use crate::polling::pause_until;

/// The directory in which Kubernetes mounts the pod's credentials.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time between two requests, and that after a failure, which delays the controller.
const INTERVAL: Duration = Duration::from_secs(1);
const FAILURE_INTERVAL: Duration = Duration::from_secs(10);

/// Fewer replicas mean that pods are stopped, as for a pause. The store keeps their machines,
/// because it would otherwise end up with a single copy of the data.
const REPLICAS_MIN: u32 = 3;

/// More voters would slow each write, and are rarely needed.
const VOTERS_OF_LARGE_SET: u32 = 5;

/// The StatefulSet of this pod.
#[derive(Clone)]
pub(super) struct StatefulSet {
    /// Its name, or its URL.
    name: String,
    id: u32,
    host: String,
    /// The earliest time of the controller's next request, and the error of the last one.
    next: Option<(Instant, Option<String>)>,
}

impl StatefulSet {
    pub fn of(settings: &MachineSettings) -> Option<StatefulSet> {
        let (name, address) =
            settings.stateful_set.clone().zip(settings.base.advertise.as_ref())?;
        let (id, host) = (settings.base.id.0.into(), host_and_port(address).0.to_owned());
        Some(StatefulSet { name, id, host, next: None })
    }

    /// Returns the placement that follows the number of replicas. That number is read after the
    /// placement, so it includes every pod that has added itself.
    pub fn resize(&mut self, before: &Placement, survey: &Survey) -> Result<Placement, String> {
        let staying = before.machines.iter().filter(|it| it.state() != State::Leaving);
        let mut surplus = Vec::from_iter(
            staying.clone().filter(|it| it.id > REPLICAS_MIN && self.has(it)).map(|it| it.id),
        );
        let replicas = if surplus.is_empty() { None } else { self.poll()? };
        surplus.retain(|id| replicas.is_some_and(|replicas| is_surplus(*id, replicas)));
        let count = staying.filter(|it| !it.is_learner && !surplus.contains(&it.id)).count();
        let is_large = count >= VOTERS_OF_LARGE_SET as usize;
        let default_voters = if is_large { VOTERS_OF_LARGE_SET } else { REPLICAS_MIN };
        let after = Placement { default_voters, ..before.clone() };
        if surplus.is_empty() {
            return Ok(after);
        }
        let checked = Request::Remove(surplus).check(&after, survey);
        checked.map(|it| it.0).map_err(|cause| format!("cannot follow the StatefulSet: {cause}"))
    }

    /// Returns once this machine is not about to be removed, or that cannot be known.
    pub fn await_removal(&self, data: &Path) {
        let is_placed = || {
            let placement = directory::read_state(data).ok().flatten().and_then(|it| it.placement);
            placement.is_some_and(|it| it.machine(self.id).is_some())
        };
        let is_leaving = || self.replicas().is_ok_and(|replicas| is_surplus(self.id, replicas));
        if self.id > REPLICAS_MIN && is_placed() && is_leaving() {
            log::info!("the StatefulSet has been scaled down; stopping after the removal");
            while is_leaving() {
                pause_until(Instant::now() + INTERVAL);
            }
        }
    }

    /// Whether a machine is a pod of the set. The operator manages any others.
    fn has(&self, machine: &Machine) -> bool {
        let [own, its] = [self.id, machine.id].map(|id| format!("-{}.", id - 1));
        self.host.replacen(&own, &its, 1) == host_and_port(&machine.client).0
    }

    /// Returns the number of replicas if a request is due.
    fn poll(&mut self) -> Result<Option<u32>, String> {
        if let Some((_, failure)) = self.next.as_ref().filter(|(at, _)| Instant::now() < *at) {
            return failure.clone().map_or(Ok(None), Err);
        }
        let replicas = self.replicas().map_err(|cause| {
            format!(
                "cannot read the StatefulSet {}, so a scale-down would remove no machine: {cause}; \
                 check the Role of the pod's service account",
                self.name
            )
        });
        let pause = if replicas.is_ok() { INTERVAL } else { FAILURE_INTERVAL };
        self.next = Some((Instant::now() + pause, replicas.clone().err()));
        replicas.map(Some)
    }

    fn replicas(&self) -> Result<u32, Box<dyn std::error::Error>> {
        let config = Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .timeout_global(Some(REQUEST_TIMEOUT));
        let request = if self.name.starts_with("http://") {
            config.build().new_agent().get(&self.name)
        } else {
            // The kubelet renews these files.
            let account = Path::new(SERVICE_ACCOUNT);
            let roots = kvorum_tls::root_certificates(Some(&account.join("ca.crt")))?;
            let tls = TlsConfig::builder()
                .unversioned_rustls_crypto_provider(kvorum_tls::provider())
                .root_certs(roots.iter().map(|it| Certificate::from_der(it).to_owned()).into());
            let [token, namespace] =
                ["token", "namespace"].map(|name| fs::read_to_string(account.join(name)));
            let path = format!("namespaces/{}/statefulsets/{}", namespace?.trim(), self.name);
            let agent = config.tls_config(tls.build()).build().new_agent();
            let request = agent.get(format!("https://{}/apis/apps/v1/{path}", api_server()?));
            request.header("Authorization", format!("Bearer {}", token?.trim()))
        };
        let object: serde_json::Value =
            serde_json::from_slice(&request.call()?.body_mut().read_to_vec()?)?;
        let replicas = object["spec"]["replicas"].as_u64().ok_or("the reply has no replicas")?;
        Ok(replicas.try_into()?)
    }
}

fn is_surplus(id: u32, replicas: u32) -> bool {
    (REPLICAS_MIN..id).contains(&replicas)
}

/// Returns the address that the kubelet gives each pod.
fn api_server() -> Result<String, String> {
    let variable = |name| env::var(name).map_err(|_| format!("{name} is not set"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}
