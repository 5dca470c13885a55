//! Runs the commands, names, variables and mounts of the Dockerfile, the Compose file and the
//! StatefulSet, as read from those files, in the [`Engine`].

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use super::engine::{Container, Engine, Mount};
use crate::support::process::Run as _;
use crate::support::{skipped, until};

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name)
}

fn yaml(name: &str) -> Vec<Value> {
    documents(&path(name))
}

/// Returns the documents of a YAML file, converted by Debian's `python3-yaml`.
pub(super) fn documents(file: &Path) -> Vec<Value> {
    let script = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(sys.stdin))))";
    let mut python = Command::new("/usr/bin/python3");
    python.args(["-c", script]).stdin(fs::File::open(file).unwrap());
    let output = python.run();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("not a string: {value}")).to_owned()
}

pub(super) fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn named<'a>(list: &'a Value, name: &Value) -> Option<&'a Value> {
    items(list).find(|item| item["name"] == *name)
}

/// The last stage of the Dockerfile.
#[derive(Default)]
struct Image {
    container: Container,
    volume: String,
    health_check: Vec<String>,
}

impl Image {
    fn read() -> Image {
        let file = fs::read_to_string(path("packaging/Dockerfile")).unwrap().replace("\\\n", "");
        let words = |list: &str| serde_json::from_str::<Vec<String>>(list).unwrap();
        let mut image = Image::default();
        let Image { container, volume, health_check } = &mut image;
        let last_stage = file.rsplit("\nFROM ").next().unwrap();
        for (instruction, rest) in last_stage.lines().filter_map(|line| line.split_once(' ')) {
            match instruction {
                "COPY" => container.binary = rest.rsplit(' ').next().unwrap().to_owned(),
                "ENV" => container.env.extend(rest.split(' ').map(|pair| {
                    let (name, value) = pair.split_once('=').unwrap();
                    (name.to_owned(), value.to_owned())
                })),
                "USER" => container.uid = rest.split(':').next().unwrap().parse().unwrap(),
                "VOLUME" => *volume = rest.to_owned(),
                "HEALTHCHECK" => *health_check = words(rest.split_once("CMD ").unwrap().1),
                "ENTRYPOINT" | "CMD" => container.command.extend(words(rest)),
                _ => assert!(["#", "RUN", "EXPOSE"].contains(&instruction), "{instruction}"),
            }
        }
        assert_ne!(container.uid, 0);
        image
    }

    fn wait_until_healthy(&self, engine: &Engine, at: usize) {
        until("the health check", || {
            engine.exec(at, &self.health_check).status.success().then_some(())
        });
    }
}

fn engine() -> Option<Engine> {
    Engine::new().map_err(|reason| skipped("containers", &reason)).ok()
}

/// Runs `kvorum` in a container until it succeeds, since a leader may be elected meanwhile.
fn run(engine: &Engine, at: usize, arguments: &str) -> String {
    let words: Vec<&str> = ["kvorum"].into_iter().chain(arguments.split(' ')).collect();
    let output =
        until(arguments, || Some(engine.exec(at, &words)).filter(|it| it.status.success()));
    String::from_utf8(output.stdout).unwrap()
}

fn wait_until_settled(engine: &Engine) {
    until("the machines have settled", || {
        let list: Value = serde_json::from_str(&run(engine, 0, "machine list --json")).unwrap();
        (list["settled"] == true).then_some(())
    });
}

fn assert_needs_password(engine: &Engine) {
    let anonymous = engine.exec(0, &["env", "KVORUM_PASSWORD_FILE=", "kvorum", "get", "greeting"]);
    assert!(
        String::from_utf8_lossy(&anonymous.stderr).contains("--password-file"),
        "{anonymous:?}"
    );
}

/// Writes a secret that all users can read, as Compose and Kubernetes provide it.
fn write_secret(path: &Path) {
    fs::write(path, format!("a secret named {}\n", path.file_name().unwrap().display())).unwrap();
}

/// Returns the variables of a container in a pod, on a node without a zone.
pub(super) fn variables(container: &Value, pod: &str) -> Vec<(String, String)> {
    let value = |it: &Value| it["value"].as_str().unwrap_or_default().replace("$(POD_NAME)", pod);
    items(&container["env"]).map(|it| (text(&it["name"]), value(it))).collect()
}

/// The objects of the Kubernetes manifest.
struct Manifest(Vec<Value>);

impl Manifest {
    fn object(&self, kind: &str, name: &str) -> &Value {
        let is_it = |object: &&Value| object["kind"] == kind && object["metadata"]["name"] == name;
        self.0.iter().find(is_it).unwrap_or_else(|| panic!("there is no {kind} {name}"))
    }

    fn set(&self) -> &Value {
        &self.object("StatefulSet", "kvorum")["spec"]
    }

    fn container(&self) -> &Value {
        &self.set()["template"]["spec"]["containers"][0]
    }

    /// Returns the settings of a pod, and creates its volumes.
    fn pod(&self, ordinal: u64, engine: &Engine) -> Container {
        let (pod, service) = (&self.set()["template"]["spec"], text(&self.set()["serviceName"]));
        let namespace = text(&self.object("Service", &service)["metadata"]["namespace"]);
        let name = format!("kvorum-{ordinal}");
        let mut container = Image::read().container;
        container.names = vec![name.clone(), format!("{name}.{service}.{namespace}.svc")];
        assert_eq!(pod["securityContext"]["runAsUser"], container.uid);
        container.command = items(&self.container()["command"]).map(text).collect();
        container.env.extend(variables(self.container(), &name));
        let set = container.env.get_mut("KVORUM_STATEFUL_SET").unwrap();
        *set = format!("{}/{set}", Engine::FILES_URL);
        for mount in items(&self.container()["volumeMounts"]) {
            let source = match named(&pod["volumes"], &mount["name"]) {
                Some(volume) => self.fill(volume, engine.directory(&text(&mount["name"]))),
                None => {
                    let claim = &self.set()["volumeClaimTemplates"][0]["metadata"]["name"];
                    assert_eq!(*claim, mount["name"]);
                    engine.directory(&format!("{}-{name}", text(claim)))
                }
            };
            let (target, is_writable) = (text(&mount["mountPath"]), mount["readOnly"] != true);
            container.mounts.push(Mount { source, target, is_writable });
        }
        container
    }

    /// Writes the files of a Secret or a ConfigMap.
    fn fill(&self, volume: &Value, directory: PathBuf) -> PathBuf {
        if volume["secret"].is_object() {
            write_secret(&directory.join("cluster-secret"));
            write_secret(&directory.join("default-password"));
        }
        if let Some(name) = volume["configMap"]["name"].as_str() {
            for (file, contents) in self.object("ConfigMap", name)["data"].as_object().unwrap() {
                fs::write(directory.join(file), text(contents)).unwrap();
            }
        }
        directory
    }

    fn passes(&self, probe: &str, engine: &Engine, at: usize) -> bool {
        let request = &self.container()[probe]["httpGet"];
        let port = named(&self.container()["ports"], &request["port"]).unwrap();
        engine.probe(at, port["containerPort"].as_u64().unwrap(), &text(&request["path"]))
    }

    fn wait_for(&self, probe: &str, engine: &Engine, at: usize) {
        until(probe, || self.passes(probe, engine, at).then_some(()));
    }
}

#[test]
fn every_selector_matches_the_pods() {
    let manifest = Manifest(yaml("packaging/kubernetes.yaml"));
    let labels = &manifest.set()["template"]["metadata"]["labels"];
    for object in manifest.0.iter().filter(|object| object["spec"].is_object()) {
        let selector = &object["spec"]["selector"];
        assert_eq!(selector.get("matchLabels").unwrap_or(selector), labels, "{object}");
    }
    assert_eq!(manifest.object("PodDisruptionBudget", "kvorum")["spec"]["maxUnavailable"], 1);
}

mod slow {
    use super::*;

    #[test]
    fn the_image_keeps_its_data_in_its_volume() {
        let Some(mut engine) = engine() else { return };
        let image = Image::read();
        let (source, target) = (engine.directory("volume"), image.volume.clone());
        let mounts = vec![Mount { source, target, is_writable: true }];
        let mut container =
            Container { names: vec!["0a1b2c3d".into()], mounts, ..image.container.clone() };
        container.env.extend([("KVORUM_PROTECTED_MODE".into(), "false".into())]);
        engine.create(container);
        assert!(!engine.exec(0, &image.health_check).status.success());
        let ordinal = engine.exec(0, &["kvorum", "serve", "--id", "ordinal"]);
        assert_eq!(ordinal.status.code(), Some(2));
        assert!(
            String::from_utf8_lossy(&ordinal.stderr).contains("host '0a1b2c3d'"),
            "{ordinal:?}"
        );

        engine.start(0);
        image.wait_until_healthy(&engine, 0);
        run(&engine, 0, &format!("set greeting hello --servers {}", Engine::address(0)));
        assert!(engine.stop(0, Signal::TERM));
        engine.start(0);
        assert_eq!(run(&engine, 0, "get greeting"), "hello\n");
    }

    #[test]
    fn the_compose_file_forms_a_cluster_that_survives_the_loss_of_a_node() {
        let Some(mut engine) = engine() else { return };
        let (image, compose) = (Image::read(), yaml("packaging/compose.yaml").remove(0));
        engine.directory("project/secrets");
        for (name, service) in compose["services"].as_object().unwrap() {
            let mut container = image.container.clone();
            container.names = vec![text(&service["hostname"]), name.clone()];
            let variables = service["environment"].as_object().unwrap();
            container.env.extend(variables.iter().map(|(name, value)| (name.clone(), text(value))));
            for volume in items(&service["volumes"]).map(text) {
                let (name, target) = volume.split_once(':').unwrap();
                let (source, target) = (engine.directory(name), target.to_owned());
                container.mounts.push(Mount { source, target, is_writable: true });
            }
            for name in items(&service["secrets"]).map(text) {
                let source =
                    engine.directory("project").join(text(&compose["secrets"][&name]["file"]));
                write_secret(&source);
                let target = format!("/run/secrets/{name}");
                container.mounts.push(Mount { source, target, is_writable: false });
            }
            engine.create(container);
        }
        (0..3).for_each(|at| engine.start(at));
        (0..3).for_each(|at| image.wait_until_healthy(&engine, at));
        run(&engine, 0, "set greeting hello");
        assert_needs_password(&engine);
        wait_until_settled(&engine);

        engine.stop(0, Signal::KILL);
        assert_eq!(run(&engine, 1, "get greeting"), "hello\n");
        run(&engine, 1, "set greeting again");
        engine.start(0);
        image.wait_until_healthy(&engine, 0);
        assert_eq!(run(&engine, 0, "get greeting"), "again\n");
    }

    #[test]
    fn the_stateful_set_forms_a_cluster_replaces_a_lost_volume_and_grows() {
        let Some(mut engine) = engine() else { return };
        let manifest = Manifest(yaml("packaging/kubernetes.yaml"));
        for ordinal in 0..manifest.set()["replicas"].as_u64().unwrap() {
            engine.create(manifest.pod(ordinal, &engine));
        }
        let api = engine.directory("api");
        let scale = |replicas: u32| {
            fs::write(api.join("kvorum"), format!(r#"{{"spec":{{"replicas":{replicas}}}}}"#))
        };
        scale(3).unwrap();
        let _api_server = engine.serve_files(&api);
        engine.start(0);
        manifest.wait_for("livenessProbe", &engine, 0);
        assert!(!manifest.passes("readinessProbe", &engine, 0), "one pod is no quorum");
        // So the other pods must start, and be found, before any pod is ready.
        assert_eq!(manifest.set()["podManagementPolicy"], "Parallel");
        let peers = manifest.object("Service", &text(&manifest.set()["serviceName"]));
        assert_eq!(peers["spec"]["publishNotReadyAddresses"], true);
        (1..3).for_each(|at| engine.start(at));
        (0..3).for_each(|at| manifest.wait_for("readinessProbe", &engine, at));
        run(&engine, 0, "set greeting hello");
        assert_needs_password(&engine);

        wait_until_settled(&engine);
        engine.stop(1, Signal::KILL);
        fs::remove_dir_all(engine.directory("data-kvorum-1")).unwrap();
        engine.directory("data-kvorum-1");
        scale(4).unwrap();
        engine.create(manifest.pod(3, &engine));
        for at in [1, 3] {
            engine.start(at);
            manifest.wait_for("readinessProbe", &engine, at);
            assert_eq!(run(&engine, at, "get greeting"), "hello\n");
        }

        wait_until_settled(&engine);
        // The rebuilt voter is needed for a majority, and its node id is not in the configuration.
        engine.stop(0, Signal::KILL);
        engine.stop(2, Signal::KILL);
        engine.start(0);
        run(&engine, 0, "set greeting again");
    }
}
