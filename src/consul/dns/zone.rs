//! The records of the nodes and the healthy instances, which are derived from the registry.
//!
//! The *path* of a name is its labels in lower case and in reverse order, each with its length
//! byte. It is therefore a prefix of the paths of all names below it. The zone's paths omit
//! `consul` and the datacenter.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use indexmap::IndexMap;
use kvorum_state::consul::Service;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::feed::{Contents, Update};
use super::message::{CNAME, Record, SRV, encode_name, labels, put_words};

/// Replaces `path` by the path of a valid name.
pub fn write_path(name: &[u8], path: &mut Vec<u8>) {
    path.clear();
    labels(name).for_each(|label| path.extend(label.iter().rev().map(u8::to_ascii_lowercase)));
    path.reverse();
}

/// Turns a path into the key of its records of one type.
fn push_kind(path: &mut Vec<u8>, kind: u16) {
    put_words(path, [0, kind]);
}

/// Returns the A, AAAA or CNAME record for an IP address or a host name.
fn address_record(address: &str) -> Option<Record> {
    match address.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Some(address.into()),
        Err(_) => Some(Record { kind: CNAME, data: encode_name(address)?, additional: None }),
    }
}

/// The records of one source, each with its key.
type Entries = Vec<(Vec<u8>, Rc<Record>)>;

/// Gives each valid name all of the records.
fn entries(names: impl IntoIterator<Item = String>, records: &[Rc<Record>]) -> Entries {
    let mut entries = Vec::new();
    for name in names.into_iter().filter_map(|name| encode_name(&name)) {
        for record in records {
            let mut key = Vec::new();
            write_path(&name, &mut key);
            push_kind(&mut key, record.kind);
            entries.push((key, Rc::clone(record)));
        }
    }
    entries
}

pub struct Zone {
    pub datacenter: String,
    /// Whether it may answer queries.
    pub is_loaded: bool,
    /// The records by path and type, each with the number of its entries. No set is empty.
    sets: BTreeMap<Vec<u8>, IndexMap<Rc<Record>, usize>>,
    /// The entries of each node and instance, by its name in the registry.
    sources: BTreeMap<String, Entries>,
    random: SmallRng,
}

impl Zone {
    pub fn new(datacenter: String, seed: u64) -> Zone {
        let (sets, sources) = Default::default();
        Zone { datacenter, is_loaded: false, sets, sources, random: SmallRng::seed_from_u64(seed) }
    }

    pub fn apply(&mut self, update: Update) {
        self.is_loaded = update.is_loaded;
        let replaced = update.slice.into_iter().flat_map(|slice| self.sources.range(slice));
        for source in Vec::from_iter(replaced.map(|(source, _)| source.clone())) {
            self.remove(&source);
        }
        for (source, contents) in update.sources {
            self.replace(source, contents.as_slice());
        }
        // No slice includes the empty name.
        update.servers.into_iter().for_each(|all| self.replace(String::new(), &all));
    }

    fn replace(&mut self, source: String, contents: &[Contents]) {
        self.remove(&source);
        let entries =
            Entries::from_iter(contents.iter().filter_map(|it| self.entries_of(it)).flatten());
        for (key, record) in entries.iter().cloned() {
            *self.sets.entry(key).or_default().entry(record).or_default() += 1;
        }
        self.sources.extend((!entries.is_empty()).then_some((source, entries)));
    }

    fn remove(&mut self, source: &str) {
        for (key, record) in self.sources.remove(source).unwrap_or_default() {
            let set = self.sets.get_mut(&key).expect("each entry is counted");
            set[&record] -= 1;
            if set[&record] == 0 {
                set.swap_remove(&record);
            }
            if set.is_empty() {
                self.sets.remove(&key);
            }
        }
    }

    fn entries_of(&self, Contents { node, address, instance }: &Contents) -> Option<Entries> {
        let Some((service, weight)) = instance else {
            return Some(entries([format!("{node}.node")], &[address_record(address)?.into()]));
        };
        let address = if service.address.is_empty() { address } else { &service.address };
        let srv = self.srv_record(service, *weight, address_record(address)?)?;
        let name = format!("{}.service", service.name);
        let tagged = service.tags.iter().map(|tag| format!("{tag}.{name}"));
        Some(entries(tagged.chain([name.clone()]), &[address_record(address)?.into(), srv.into()]))
    }

    fn srv_record(&self, service: &Service, weight: u32, address: Record) -> Option<Record> {
        let (mut data, datacenter) = (Vec::new(), &self.datacenter);
        put_words(&mut data, [1, weight, service.port].map(|it| it.try_into().unwrap_or(u16::MAX)));
        if address.kind == CNAME {
            data.extend(address.data);
            return Some(Record { kind: SRV, data, additional: None });
        }
        let node = encode_name(&format!("{}.node.{datacenter}.consul", service.node));
        data.extend(node.filter(|_| service.address.is_empty()).or_else(|| {
            let hex = hex::encode(&address.data);
            encode_name(&format!("{hex}.addr.{datacenter}.consul"))
        })?);
        Some(Record { kind: SRV, data, additional: Some(Box::new(address)) })
    }

    /// Whether a name, or a name below it, has records.
    pub fn contains(&self, path: &[u8]) -> bool {
        let mut later = self.sets.range::<[u8], _>((Bound::Included(path), Bound::Unbounded));
        later.next().is_some_and(|(key, _)| key.starts_with(path))
    }

    /// Yields the records of a name and a type in random order, each in constant time. Returns
    /// `None` if there are none. `path` is restored.
    pub fn shuffled(
        &mut self,
        path: &mut Vec<u8>,
        kind: u16,
    ) -> Option<impl Iterator<Item = Rc<Record>> + use<'_>> {
        let length = path.len();
        push_kind(path, kind);
        let set = self.sets.get_mut(path);
        path.truncate(length);
        let (set, random) = (set?, &mut self.random);
        Some((0..set.len()).map(move |at| {
            set.swap_indices(at, random.random_range(at..set.len()));
            Rc::clone(&set.keys()[at])
        }))
    }
}
