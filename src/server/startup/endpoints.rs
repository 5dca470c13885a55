//! Assigns a protocol or a service to each bound port.

use std::cell::RefCell;
use std::rc::Rc;

use kvorum_commands::Mode;
use kvorum_config::Config;

use super::consul;
use super::error::ServeError;
use super::ports::Ports;
use crate::console::Console;
use crate::frontends::Port;
use crate::frontends::etcd::Etcd;
use crate::frontends::memcached::MemcachedPort;
use crate::reactor::Endpoints;
use crate::request::ServerContext;
use crate::service::{Service, ServiceHandle};

/// Creates the services, and records the ports in `server`.
///
/// # Errors
/// A system call fails.
pub fn assign(
    ports: Ports,
    mut console: Option<Console>,
    config: &Config,
    server: &mut ServerContext,
) -> Result<Endpoints, ServeError> {
    let is_shared = server.config.cluster_port.is_some() && ports.cluster.is_none();
    let main = if is_shared { Port::MainInClusterMode } else { Port::Main };
    let mut listeners = vec![(main, ports.clients)];
    if let Some(listener) = ports.resp {
        let local = listener.local_addr().map_err(ServeError::system("read the RESP port"))?;
        server.resp_port = Some(local.port());
        listeners.push((Port::Resp(Mode::Standalone), listener));
    }
    listeners.extend(ports.cluster.map(|listener| (Port::Resp(Mode::Cluster), listener)));
    listeners.extend(ports.sentinel.map(|listener| (Port::Resp(Mode::Sentinel), listener)));
    if let Some((listener, memcached)) = ports.memcached.zip(config.memcached.as_ref()) {
        let local = listener.local_addr().map_err(ServeError::system("read the Memcached port"))?;
        log::info!("Memcached protocols at {local}, with database {}", memcached.database);
        let port = MemcachedPort { database: memcached.database, statistics: Rc::default() };
        server.memcached = Some(Rc::clone(&port.statistics));
        server.control.settings.memcached_database = Some(port.database);
        server.discovery.own.memcached_database = Some(port.database);
        listeners.push((Port::Memcached(port), listener));
    }
    let mut services = Vec::new();
    if let Some(listener) = ports.etcd {
        let handle = register(&mut services, Etcd::new(config.etcd_limits));
        let local = console.as_mut().and_then(|console| console.etcd.take());
        listeners.push((Port::Service(handle.clone()), listener));
        listeners.extend(local.map(|listener| (Port::LocalService(handle), listener)));
    }
    consul::publish(&config.consul, server);
    if let Some(listener) = ports.consul {
        let service = consul::service(&config.consul, &listener, server)?;
        listeners.push((Port::Service(register(&mut services, service)), listener));
    }
    if let Some(mut dns) = ports.dns {
        dns.address = consul::own_address(&server.address, dns.address);
        register(&mut services, dns);
    }
    let local = ports.unix.into_iter().chain(console.map(|console| console.clients));
    listeners.extend(local.map(|listener| (Port::Local, listener)));
    Ok(Endpoints { listeners, services })
}

fn register(services: &mut Vec<ServiceHandle>, service: impl Service + 'static) -> ServiceHandle {
    let number = services.len().try_into().expect("there are few services");
    let handle = ServiceHandle { number, service: Rc::new(RefCell::new(service)) };
    services.push(handle.clone());
    handle
}
