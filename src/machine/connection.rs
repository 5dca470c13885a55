//! Reads and changes the placement, and surveys the groups.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_client::{Options, Value};
use kvorum_core::shards::FORMING;
use kvorum_placement::{Group, Member, Placement, Report, Survey};
use kvorum_protocol::cluster_version::{RELEASE_0_1_6, Rules};
use kvorum_protocol::shards::{Message as _, ROOT, Status};
use kvorum_protocol::{MembersLine, Quorum};

use crate::polling::ask_staggered;
use crate::shard::store::{self, Remote};
use crate::{Error, Seeds};

/// The time after which a group counts as having no leader. The other groups wait this long for it.
pub const GROUP_TIMEOUT: Duration = Duration::from_secs(2);

const NO_MACHINES: &str =
    "the cluster has no machines yet; start all its nodes with --groups, or use `kvorum member`";

/// The connections to the groups of a store.
pub struct Connection {
    /// The servers of the root, with the options of all connections.
    pub(crate) seeds: Seeds,
    pub(crate) root: Remote,
    /// The other groups, as of the last survey, with the addresses from which each was created.
    groups: BTreeMap<u32, (Vec<String>, Remote)>,
}

/// The state of the root.
pub struct Stored {
    /// Its members.
    pub members: MembersLine,
    pub(crate) placement: Option<Placement>,
    encoded: Vec<u8>,
}

impl Connection {
    /// Creates a connection to the root of these servers, without contacting them.
    pub(crate) fn new(Seeds { servers, options }: Seeds) -> Result<Connection, Error> {
        // A stale placement could make a machine delete data, so weaker quorums must not apply.
        let majority = Some(Quorum::Majority);
        let options = Options { read_quorum: majority, write_quorum: majority, ..options };
        let root = Remote::new(options.clone(), &servers, format!("group {ROOT}"))?;
        Ok(Connection { seeds: Seeds { servers, options }, root, groups: BTreeMap::new() })
    }

    /// Connects to the store that the seeds belong to.
    pub fn open(seeds: Seeds) -> Result<Connection, Error> {
        let (_, status) = store::root(&seeds)?;
        Connection::new(Seeds { servers: store::addresses(&status.group), ..seeds })
    }

    /// Reads the root's members and its placement.
    pub fn read(&self) -> Result<Stored, Error> {
        let members = self.root.client.members().map_err(|error| self.root.error(error))?;
        let (encoded, placement) = self.root.placement(members.cluster.map_or(0, |it| it.0))?;
        Ok(Stored { members, placement, encoded })
    }

    /// Stores the next version of the placement. Returns false if another party has done so first.
    pub fn replace(&self, stored: &mut Stored, mut placement: Placement) -> Result<bool, Error> {
        if stored.placement.as_ref() == Some(&placement) {
            return Ok(true);
        }
        placement.version += 1;
        if stored.placement.as_ref().is_some_and(|it| it.encoded_len() != stored.encoded.len()) {
            return Err(Error::Failed(
                "the placement has fields of a newer release; upgrade kvorum".into(),
            ));
        }
        if !placement.is_valid() {
            return Err(Error::Failed(
                "the next placement is invalid; report this as a bug".into(),
            ));
        }
        let encoded = placement.encode_to_vec();
        let reply = self.root.command(&[b"SHARD", b"PLACE", &stored.encoded, &encoded])?;
        let is_replaced = reply == Value::Integer(1);
        if is_replaced {
            stored.placement = Some(placement);
            stored.encoded = encoded;
        }
        Ok(is_replaced)
    }

    /// Returns the connection to a group of the last survey.
    pub(crate) fn group(&self, number: u32) -> &Remote {
        if number == ROOT { &self.root } else { &self.groups[&number].1 }
    }

    /// Requests the reports of all groups. Also returns the status of the root.
    pub fn survey(&mut self, placement: &Placement) -> Result<(Survey, Status), Error> {
        let options = Options { timeout: GROUP_TIMEOUT, ..self.seeds.options.clone() };
        let (mut known, mut groups) = (std::mem::take(&mut self.groups), Vec::new());
        // The attempts at two silent machines would take all the time that a group has.
        let root = LazyCell::new(|| report(&self.root, placement.root()).ok());
        let is_silent = |member: &Member| {
            let found = root.as_ref().zip(placement.root().on(member.machine));
            found.is_none_or(|((report, _), it)| !report.responsive.contains(&it.id()))
        };
        for group in &placement.groups[1..] {
            let (number, addresses) = (group.number, placement.addresses(group));
            let (remote, is_new) = match known.remove(&number) {
                _ if addresses.is_empty() => continue,
                Some((former, remote)) if former == addresses => (remote, false),
                _ => {
                    let mut sorted = group.clone();
                    sorted.members.sort_by_key(is_silent);
                    let servers = placement.addresses(&sorted);
                    (Remote::new(options.clone(), &servers, format!("group {number}"))?, true)
                }
            };
            self.groups.insert(number, (addresses, remote));
            groups.push((group, is_new));
        }
        let mut survey = Survey::default();
        let ask = |(group, _): &(&Group, bool)| report(self.group(group.number), group);
        for ((group, _), reply) in ask_staggered(&options, groups, |(_, is_new)| *is_new, ask) {
            match reply {
                Ok((report, _)) => _ = survey.reports.insert(group.number, report),
                // The next connection reads the certificate again, and accepts another cluster.
                Err(error) => {
                    self.groups.remove(&group.number);
                    survey.failures.insert(group.number, error.to_string());
                }
            }
        }
        let (report, status) = report(&self.root, placement.root())?;
        survey.reports.insert(ROOT, report);
        if let Some(map) = &status.map {
            survey.joined = map.groups.iter().map(|group| group.number).collect();
            survey.removed = map.removed.iter().copied().collect();
        }
        let moves = status.schedule.moves.iter().filter(|order| order.is_open());
        survey.moving = moves.flat_map(|order| [order.source, order.target]).collect();
        Ok((survey, status))
    }

    /// Fails unless all machines can move the voters off a demoted one.
    pub fn check_demotes(&self) -> Result<(), Error> {
        check_demotes(&self.root.report()?)
    }

    /// Reads the placement, and surveys its groups.
    pub fn observe(&mut self) -> Result<(Placement, Survey), Error> {
        let placement = self.read()?.required()?.clone();
        let (survey, _) = self.survey(&placement)?;
        Ok((placement, survey))
    }

    /// Returns the report of one group, over a new connection to these servers.
    pub(crate) fn report_at(
        &self,
        group: &Group,
        servers: &[String],
    ) -> Result<(Report, Status), Error> {
        let name = format!("group {}", group.number);
        report(&Remote::new(self.seeds.options.clone(), servers, name)?, group)
    }
}

fn check_demotes(report: &store::Report) -> Result<(), Error> {
    let version = report.extension.cluster_version;
    if Rules::of(version.try_into().unwrap_or(u16::MAX)).demotes_machines {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "this needs cluster version {RELEASE_0_1_6}, but the store has {version}; upgrade all \
         machines, without --hold-cluster-version"
    )))
}

/// Fails unless these machines exist and respond, and are enough for the voters or all that
/// respond. This needs no leader.
pub fn check_running(seeds: &Seeds, ids: &[u32]) -> Result<(), Error> {
    let options = Options { read_quorum: Some(Quorum::Count(1)), ..seeds.options.clone() };
    let remote =
        |servers: &[String]| Remote::new(options.clone(), servers, format!("group {ROOT}"));
    let any = remote(&seeds.servers)?;
    let placements = seeds.servers.iter().filter_map(|server| {
        let cluster = any.report_of(server).ok()?.status.group.cluster;
        Some(remote(std::slice::from_ref(server)).ok()?.placement(cluster).ok()?.1)
    });
    let mut placements = placements.peekable();
    let cause = match placements.peek() {
        Some(_) => NO_MACHINES,
        None => "no machine responds; name the first port of one in --servers",
    };
    let placement = placements.flatten().next().ok_or_else(|| Error::Refused(cause.to_owned()))?;
    for id in ids {
        let refused = |cause| Error::Refused(format!("machine {id} {cause}; nothing has changed"));
        let machine =
            placement.machine(*id).ok_or_else(|| refused("is not in the store".into()))?;
        let report = any.report_of(&machine.client);
        check_demotes(&report.map_err(|it| refused(format!("does not respond ({it})")))?)?;
    }
    let (named, mut others): (Vec<_>, Vec<_>) =
        placement.machines.iter().partition(|it| ids.contains(&it.id));
    others.retain(|it| named.len() < placement.voters() && any.report_of(&it.client).is_ok());
    if let Some(other) = others.first() {
        return Err(Error::Refused(format!(
            "--voters is {}, so also name machine {}, which is running; nothing has changed",
            placement.voters(),
            other.id
        )));
    }
    Ok(())
}

/// Returns the report of a group's leader, after checking that it is from that group.
fn report(remote: &Remote, group: &Group) -> Result<(Report, Status), Error> {
    // Leadership can pass on between the request for the leader and that for its report.
    for _ in 0..3 {
        let reply = remote.report()?;
        remote.check_current(&reply)?;
        let Some(report) = Report::new(&reply.status, &reply.replication) else { continue };
        let is_forming = reply.extension.suspension.as_deref() == Some(FORMING);
        if group.cluster.map_or(is_forming, |cluster| cluster == report.cluster) {
            return Ok((report, reply.status));
        }
    }
    Err(Error::Failed(format!("group {} has no leader; try again", group.number)))
}

impl Stored {
    /// Returns the placement, which a command needs.
    pub fn required(&self) -> Result<&Placement, Error> {
        self.placement.as_ref().ok_or_else(|| Error::Refused(NO_MACHINES.to_owned()))
    }
}
