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
//! of three pods reads it only before its first start, which waits for the API server.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs};

use kvorum_commands::host_and_port;
use kvorum_config::MachineSettings;
use kvorum_placement::{Machine, Placement, Request, State, Survey};
use ureq::Agent;
use ureq::config::ConfigBuilder;
use ureq::tls::{Certificate, TlsConfig};
use ureq::typestate::AgentScope;

use crate::directory;
use crate::polling::{ask_all, pause_until};

/// The directory in which Kubernetes mounts the pod's credentials.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The least time between two requests, and that after a failure, which delays the controller.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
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

    /// Returns the placement that follows the number of replicas, and the reason if it cannot. That
    /// number is read after the placement, so it includes every pod that has added itself.
    pub fn resize(&mut self, before: &Placement, survey: &Survey) -> (Placement, Option<String>) {
        let later = before.machines.iter().filter(|it| it.id > REPLICAS_MIN && self.has(it));
        let later = Vec::from_iter(later.filter(|it| it.successor.is_none()));
        let polled = if later.is_empty() { Ok(None) } else { self.poll() };
        let (mut after, mut surplus) = (before.clone(), Vec::new());
        for (machine, replicas) in later.into_iter().zip(polled.iter().flatten().cycle()) {
            match machine.state() {
                State::Leaving if machine.id <= *replicas => {
                    after =
                        Request::Resume(machine.id).check(&after, survey).map_or(after, |it| it.0)
                }
                State::Leaving => {}
                _ => surplus.extend(is_surplus(machine.id, *replicas).then_some(machine.id)),
            }
        }
        let without = |ids: &[u32]| {
            let staying = after.machines.iter().filter(|it| it.state() != State::Leaving);
            let count = staying.filter(|it| !it.is_learner && !ids.contains(&it.id)).count();
            let is_large = count >= VOTERS_OF_LARGE_SET as usize;
            let default_voters = if is_large { VOTERS_OF_LARGE_SET } else { REPLICAS_MIN };
            Placement { default_voters, ..after.clone() }
        };
        if surplus.is_empty() {
            return (without(&[]), polled.err());
        }
        match Request::Remove(surplus.clone()).check(&without(&surplus), survey) {
            Ok((placement, _)) => (placement, None),
            Err(cause) => (without(&[]), Some(format!("cannot follow the StatefulSet: {cause}"))),
        }
    }

    /// Returns once this machine is not about to be removed. The kubelet limits the wait.
    pub fn await_removal(&self, data: &Path) {
        let is_placed = || {
            let placement = directory::read_state(data).ok().flatten().and_then(|it| it.placement);
            placement.is_some_and(|it| it.machine(self.id).is_some())
        };
        let is_leaving = || self.replicas().map(|replicas| is_surplus(self.id, replicas)).ok();
        if self.id > REPLICAS_MIN && is_placed() && retried(is_leaving) == Some(true) {
            log::info!("the StatefulSet has been scaled down; stopping after the removal");
            while is_leaving() != Some(false) {
                pause_until(Instant::now() + INTERVAL);
            }
        }
    }

    /// Returns whether the pods after the first ones have no data. The first ones would otherwise
    /// replace a store whose other volumes still exist.
    ///
    /// # Errors
    /// The reason why that is unknown.
    pub fn are_later_pods_empty(&self, http_listen: Option<&str>) -> Result<bool, String> {
        let replicas = self.replicas().map_err(|cause| {
            format!(
                "the StatefulSet {} may have further pods with the data of an earlier store, and \
                 cannot be read: {cause}; check the API server, and the Role of the pod's service \
                 account",
                self.name
            )
        })?;
        if replicas <= REPLICAS_MIN {
            return Ok(true);
        }
        let http_listen = http_listen.ok_or(format!(
            "the pods after the first {REPLICAS_MIN} may have the data of an earlier store; set \
             --http-listen, at which they report it, or start with {REPLICAS_MIN} replicas"
        ))?;
        let agent = config().build().new_agent();
        let has_data = |id: u32| {
            let url =
                format!("http://{}:{}/metrics", self.host_of(id), host_and_port(http_listen).1);
            let text = agent.get(url).call().ok()?.body_mut().read_to_string().ok()?;
            let has_placement = text.lines().any(|it| it.starts_with("kvorum_machine_state{"));
            let is_waiting = text.lines().any(|it| it == "kvorum_machine_waiting 1");
            (has_placement || is_waiting).then_some(has_placement)
        };
        let replies = ask_all((REPLICAS_MIN + 1..=replicas).collect(), |id| has_data(*id));
        if replies.iter().any(|it| it.1 == Some(true)) {
            return Ok(false);
        }
        let Some((id, _)) = replies.iter().find(|it| it.1.is_none()) else { return Ok(true) };
        Err(format!(
            "{} may have the data of an earlier store, and has not reported yet; make it run, or \
             start with {REPLICAS_MIN} replicas",
            self.host_of(*id)
        ))
    }

    /// Whether a machine is a pod of the set. The operator manages any others.
    fn has(&self, machine: &Machine) -> bool {
        self.host_of(machine.id) == host_and_port(&machine.client).0
    }

    fn host_of(&self, id: u32) -> String {
        let [own, its] = [self.id, id].map(|id| format!("-{}.", id - 1));
        self.host.replacen(&own, &its, 1)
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
        let request = if self.name.starts_with("http://") {
            config().build().new_agent().get(&self.name)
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
            let agent = config().tls_config(tls.build()).build().new_agent();
            let request = agent.get(format!("https://{}/apis/apps/v1/{path}", api_server()?));
            request.header("Authorization", format!("Bearer {}", token?.trim()))
        };
        let object: serde_json::Value =
            serde_json::from_slice(&request.call()?.body_mut().read_to_vec()?)?;
        let replicas = object["spec"]["replicas"].as_u64().ok_or("the reply has no replicas")?;
        Ok(replicas.try_into()?)
    }
}

fn config() -> ConfigBuilder<AgentScope> {
    Agent::config_builder().proxy(None).max_redirects(0).timeout_global(Some(REQUEST_TIMEOUT))
}

/// Repeats a request that has failed, because the API server may only be busy.
fn retried<T>(request: impl Fn() -> Option<T>) -> Option<T> {
    (0..3).find_map(|_| request())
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
