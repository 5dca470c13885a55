//! Ends a machine that its store has removed.
//!
//! A machine that has run during its removal has handed over its groups one by one, and deletes the
//! rest of its data too. One that was down keeps everything: it may have writes that the store has
//! lost. Its state always stays, so that it never founds a second store.
//!
//! A pod of a StatefulSet returns with its volume after the next scale-up. So it deletes its data
//! even if it was down, and then its state. Members from before a rebuild are set aside as always.

use kvorum_placement::{Placement, listed};

use super::Agent;
use crate::connection::Connection;
use crate::directory::State;
use crate::polling::pause;
use crate::{Error, directory, set_aside};

impl Agent {
    /// Returns the error with which the machine exits.
    pub(super) fn leave(&mut self, connection: &Connection, placement: &Placement) -> Error {
        let mut kept = Vec::from_iter(directory::members(self.data()).into_keys());
        kept.retain(|number| {
            self.release(connection, placement, *number)
                .inspect_err(|it| log::warn!("{it}"))
                .unwrap_or(true)
        });
        if self.layout.settings.stateful_set.is_some() && kept.is_empty() {
            let id = self.layout.state.id;
            let blank = State { id, token: rand::random(), ..State::default() };
            return self.files.save(&blank).err().unwrap_or(Error::Refused(format!(
                "machine {id} was removed from its store, and has deleted its data; it joins again \
                 at its next start"
            )));
        }
        kept.extend(set_aside::list(self.data()).iter().map(|(group, _)| group));
        kept.sort_unstable();
        kept.dedup();
        let (id, data) = (self.layout.state.id, self.data().display());
        let fate = match kept.is_empty() {
            true => "has deleted the data of all its groups".to_owned(),
            false => format!("has kept its data of {}", listed("group", &kept)),
        };
        let archive = self.layout.settings.base.archive_dir.as_ref();
        let archive = archive.map(|it| format!("; its archive stays in {}", it.display()));
        let advice = set_aside::advice(self.data()).map(|it| format!("; {it}"));
        Error::Refused(format!(
            "machine {id} was removed from its store, and {fate}{}{}; to use it again, empty \
             {data} and run `kvorum machine add`",
            archive.unwrap_or_default(),
            advice.unwrap_or_default()
        ))
    }

    /// Deletes the data of a group if that is safe. Returns whether any data is left.
    fn release(
        &mut self,
        connection: &Connection,
        placement: &Placement,
        number: u32,
    ) -> Result<bool, Error> {
        let Some(own) = directory::identity(self.data(), number)? else { return Ok(false) };
        // A short removal can fall between two rounds.
        let has_taken_part =
            self.is_leaving() || self.is_following || self.layout.settings.stateful_set.is_some();
        let group = placement.group(number).filter(|it| it.cluster == Some(own.cluster.0));
        let Some(group) = group.filter(|it| has_taken_part && !it.members.is_empty()) else {
            return Ok(true);
        };
        let (report, status) = connection.report_at(group, &placement.addresses(group))?;
        if !report.members.is_retired(own.node) {
            return Ok(true);
        }
        while !self.stop(number) {
            pause();
        }
        self.delete(number, &own, status.group.term).map(|()| false)
    }
}
