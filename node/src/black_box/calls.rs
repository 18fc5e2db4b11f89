//! The table of a search's calls, which is kept beside its result.

use rumormill::model::params::State;
use rumormill::protocol::Protocol;
use rumormill::run::manifest::BlackBox;
use rumormill::search::{Reported, Space};
use rumormill::subspace::black_box::Domain;

use super::result::{as_text, texts};
use super::start::names;

/// The file of a kept or exported model that has this table.
pub const CALLS_NAME: &str = "calls.csv";

/// The certified calls that a node knows.
pub struct Calls {
    calls: Vec<Reported>,
    /// The name of each origin, and whether it is excluded.
    members: Vec<(String, bool)>,
}

impl Calls {
    /// `None` unless the run has a search. `name` gives that of a member.
    pub(crate) fn of(
        protocol: &Protocol,
        name: impl Fn(&rumormill::base::id::NodeId) -> String,
    ) -> Option<Calls> {
        protocol.manifest().surrogate()?;
        let state = protocol.state();
        let mut members = vec![(String::new(), false); state.roster().len()];
        for (origin, id) in state.roster().ids() {
            members[origin.index()] = (name(id), state.failed_audits().contains_key(&origin));
        }
        Some(Calls { calls: protocol.calls(), members })
    }

    /// The table, for a run with these `settings` and a model like this one.
    ///
    /// # Errors
    /// None that memory could have.
    pub fn table(&self, state: &State, settings: &BlackBox) -> csv::Result<Vec<u8>> {
        let space = Space::new(settings);
        let domain = Domain::new(settings);
        let mut bytes = Vec::new();
        let mut table = csv::Writer::from_writer(&mut bytes);
        let first = ["call", "member", "kind", "value", "error"].map(String::from);
        table
            .write_record(first.into_iter().chain(names(state.layout()).map(|it| as_text(&it))))?;
        for call in &self.calls {
            let (member, is_excluded) =
                self.members.get(call.member.index()).cloned().unwrap_or_default();
            let kind = match call.is_repetition {
                _ if is_excluded => "excluded",
                true => "repetition",
                false => "new",
            };
            let [value, error] = call.estimate.map_or_else(Default::default, |it| {
                [settings.shown(it.value), it.error].map(|number| format!("{number:?}"))
            });
            let first = [call.serial().to_string(), as_text(&member), kind.into(), value, error];
            let point = texts(settings, &domain, &space.parameters(call.point()));
            table.write_record(first.into_iter().chain(point.iter().map(|it| as_text(it))))?;
        }
        table.flush()?;
        drop(table);
        Ok(bytes)
    }
}
