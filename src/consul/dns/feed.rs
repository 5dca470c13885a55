//! Copies the changes of the catalog, so that another thread can apply them to its zone.
//!
//! The changes come from the registry's journal. At the start, and whenever the journal has dropped
//! some, a scan also copies the whole catalog, one slice with each update.

use std::collections::BTreeMap;
use std::ops::Bound;

use kvorum_protocol::LogIndex;
use kvorum_state::consul::{Change, Kind, Node, Registry, Service, Status, has_catalog};
use kvorum_state::store::Store;

/// The number of nodes and instances in a slice.
const SLICE: usize = 256;

/// The name of a node, with an id for one of its instances.
type Source<'r> = (&'r str, Option<&'r str>);

/// The data for the DNS records of a source.
pub(super) struct Contents {
    pub(super) node: String,
    /// The address of the node.
    pub(super) address: String,
    /// The instance, with the weight for its status.
    pub(super) instance: Option<(Service, u32)>,
}

/// A step of a [`Feed`].
pub struct Update {
    /// Whether the zone may answer queries.
    pub(super) is_loaded: bool,
    /// The range of names in which `sources` is complete.
    pub(super) slice: Option<(Bound<String>, Bound<String>)>,
    /// By their names in the registry. A removed or critical one has no contents.
    pub(super) sources: BTreeMap<String, Option<Contents>>,
    /// The [members](crate::servers), if they have changed.
    pub(super) servers: Option<Vec<Contents>>,
}

/// The progress of the updates for one zone.
#[derive(Default)]
pub struct Feed {
    /// The entry at the last update.
    followed: Option<LogIndex>,
    /// The last name that the current scan has copied.
    cursor: Option<String>,
    /// Whether another scan must follow. Restarting the current one might never reach the end.
    needs_scan: bool,
    has_scanned: bool,
    is_loaded: bool,
    servers: Vec<(Node, Service)>,
    has_new_servers: bool,
}

impl Feed {
    /// Sets the [members](crate::servers) that `consul.service.consul` resolves to.
    pub fn set_servers(&mut self, servers: Vec<(Node, Service)>) {
        self.has_new_servers |= servers != self.servers;
        self.servers = servers;
    }

    fn server_contents(&self) -> Vec<Contents> {
        let contents = self.servers.iter().flat_map(|(Node { name, address, .. }, service)| {
            [None, Some((service.clone(), 1))].map(|instance| Contents {
                node: name.clone(),
                address: address.clone(),
                instance,
            })
        });
        contents.collect()
    }

    /// Whether it has further updates without further entries.
    #[must_use]
    pub fn is_scanning(&self) -> bool {
        self.needs_scan || self.cursor.is_some()
    }

    /// Returns the next update, unless the zone is current.
    pub fn poll(&mut self, store: &Store) -> Option<Update> {
        let (registry, mut sources) = (&store.registry, BTreeMap::new());
        let mut copy = |source| {
            sources.entry(name_of(source)).or_insert_with(|| contents_of(registry, source));
        };
        let followed = self.followed.replace(store.applied());
        let changes = followed.and_then(|index| registry.changes_after(index));
        self.needs_scan |= changes.is_none();
        for (_, change) in changes.into_iter().flatten() {
            match change {
                Change::Node(node) => copy((node.as_str(), None)),
                Change::Instance(node, id) => copy((node.as_str(), Some(id.as_str()))),
                _ => {}
            }
        }
        let slice = self.is_scanning().then(|| self.scan(registry, copy));
        let is_loaded = self.has_scanned && has_catalog(store);
        let was_loaded = std::mem::replace(&mut self.is_loaded, is_loaded);
        let is_new = is_loaded != was_loaded || slice.is_some() || !sources.is_empty();
        let servers = std::mem::take(&mut self.has_new_servers).then(|| self.server_contents());
        (is_new || servers.is_some()).then_some(Update { is_loaded, slice, sources, servers })
    }

    /// Copies the next slice, and returns its range.
    fn scan<'r>(
        &mut self,
        registry: &'r Registry,
        mut copy: impl FnMut(Source<'r>),
    ) -> (Bound<String>, Bound<String>) {
        self.needs_scan &= self.cursor.is_some();
        let start = self.cursor.take().unwrap_or_default();
        let nodes = registry.after::<Node>(&start).map(|it| (&*it.record.name, None));
        let instances = registry.after::<Service>(&start).map(|it| it.record);
        let sources = nodes.chain(instances.map(|it| (&*it.node, Some(&*it.id))));
        self.cursor = sources.inspect(|it| copy(*it)).nth(SLICE - 1).map(name_of);
        self.has_scanned |= self.cursor.is_none();
        (Bound::Excluded(start), self.cursor.clone().map_or(Bound::Unbounded, Bound::Included))
    }
}

fn name_of((node, id): Source<'_>) -> String {
    id.map_or_else(|| Node::name_of(node, ""), |id| Service::name_of(node, id))
}

fn contents_of(registry: &Registry, (node, id): Source<'_>) -> Option<Contents> {
    let address = registry.node(node)?.address.clone();
    let of_node = Contents { node: node.to_owned(), address, instance: None };
    let Some(id) = id else { return Some(of_node) };
    // A query takes all labels but the last for a tag.
    let service = registry.get::<Service>(node, id).filter(|it| !it.name.contains('.'))?.record;
    let weight = match registry.status_of(service) {
        Status::Passing => service.passing_weight,
        Status::Warning => service.warning_weight,
        Status::Critical => return None,
    };
    Some(Contents { instance: Some((service.clone(), weight)), ..of_node })
}
