//! Adds up usage rows.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::collections::hash_map::Entry;

use causeway_rpc::wire::networks::{Grouping, UsageRow};

/// Running totals, whose size depends on the number of groups and not on that of clients.
pub(crate) struct Totals {
    by: Grouping,
    groups: HashMap<(String, String, String), UsageRow>,
    /// The latest name of each machine. A machine has a row for each of its users, and all of them
    /// show this name.
    names: HashMap<(String, String), (u64, String)>,
}

/// Groups rows and adds them up. The result can be grouped again with the results of other nodes.
pub(crate) fn group(rows: impl IntoIterator<Item = UsageRow>, by: Grouping) -> Vec<UsageRow> {
    let mut totals = Totals::new(by);
    rows.into_iter().for_each(|row| totals.add(row));
    totals.into_rows()
}

impl Totals {
    pub(crate) fn new(by: Grouping) -> Self {
        Self { by, groups: HashMap::new(), names: HashMap::new() }
    }

    pub(crate) fn add(&mut self, row: UsageRow) {
        let UsageRow { node, network, protocol, user, machine, id, sent_bytes, received_bytes, named_us } = row;
        if self.by == Grouping::Machine && !machine.is_empty() {
            let latest = self.names.entry((network.clone(), id.clone())).or_default();
            *latest = std::mem::take(latest).max((named_us, machine));
        }
        let bytes = UsageRow { sent_bytes, received_bytes, ..UsageRow::default() };
        let (name, row) = match self.by {
            Grouping::Network => (String::new(), UsageRow { network, ..bytes }),
            Grouping::User => (user.clone(), UsageRow { network, user, ..bytes }),
            Grouping::Machine => (id.clone(), UsageRow { network, protocol, user, id, ..bytes }),
            Grouping::Node => (node.clone(), UsageRow { node, ..bytes }),
            Grouping::Protocol => (protocol.clone(), UsageRow { protocol, ..bytes }),
        };
        match self.groups.entry((row.network.clone(), name, row.user.clone())) {
            Entry::Vacant(group) => drop(group.insert(row)),
            Entry::Occupied(mut group) => {
                let group = group.get_mut();
                group.sent_bytes = group.sent_bytes.saturating_add(sent_bytes);
                group.received_bytes = group.received_bytes.saturating_add(received_bytes);
            }
        }
    }

    /// One row for each group, with the largest total first.
    pub(crate) fn into_rows(self) -> Vec<UsageRow> {
        let mut groups: Vec<_> = self.groups.into_iter().collect();
        let total = |row: &UsageRow| Reverse(row.sent_bytes.saturating_add(row.received_bytes));
        groups.sort_unstable_by(|(a_key, a), (b_key, b)| (total(a), a_key).cmp(&(total(b), b_key)));
        let named = |((network, id, _), row)| {
            let (named_us, machine) = self.names.get(&(network, id)).cloned().unwrap_or_default();
            UsageRow { named_us, machine, ..row }
        };
        groups.into_iter().map(named).collect()
    }
}
