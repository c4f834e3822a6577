//! The rows of a usage report, for `causeway usage` and the console.

use causeway_rpc::wire::networks::{Grouping, UsageRow};
use serde::Serialize;

/// One row of the usage report. Only the columns of the `--by` grouping are set.
#[derive(Serialize)]
pub(crate) struct Row<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    network: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    pub(crate) sent_bytes: u64,
    pub(crate) received_bytes: u64,
}

/// The text columns of a grouping, as in [`Row`].
pub(crate) const fn columns(by: Grouping) -> &'static [&'static str] {
    match by {
        Grouping::Network => &["network"],
        Grouping::User => &["network", "user"],
        Grouping::Machine => &["network", "machine", "user", "protocol", "id"],
        Grouping::Node => &["node"],
        Grouping::Protocol => &["protocol"],
    }
}

impl<'a> Row<'a> {
    pub(crate) fn new(row: &'a UsageRow, by: Grouping) -> Self {
        let column = |name, value: &'a str| columns(by).contains(&name).then_some(value);
        Self {
            node: column("node", &row.node),
            network: column("network", &row.network),
            machine: column("machine", &row.machine),
            user: column("user", &row.user),
            protocol: column("protocol", &row.protocol),
            id: column("id", &row.id),
            sent_bytes: row.sent_bytes,
            received_bytes: row.received_bytes,
        }
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = &'a str> {
        [self.node, self.network, self.machine, self.user, self.protocol, self.id].into_iter().flatten()
    }
}

pub(crate) fn csv(usage: &[UsageRow], by: Grouping) -> anyhow::Result<Vec<u8>> {
    let mut csv = csv::Writer::from_writer(Vec::new());
    csv.write_record(columns(by).iter().chain(&["sent_bytes", "received_bytes"]))?;
    for row in usage {
        let amounts = [row.sent_bytes, row.received_bytes].map(|bytes| bytes.to_string());
        csv.write_record(Row::new(row, by).texts().map(spreadsheet_text).chain(amounts))?;
    }
    Ok(csv.into_inner()?)
}

/// Keeps a spreadsheet from evaluating a name as a formula, also where it splits cells at semicolons.
fn spreadsheet_text(text: &str) -> String {
    let defuse = |part: &str| {
        let is_formula = part.trim_start_matches([' ', '"']).starts_with(['=', '+', '-', '@', '\t']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    };
    causeway_proto::text::printable(text).split(';').map(defuse).collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_text_in_csv() {
        let row = |machine: &str| UsageRow { machine: machine.to_owned(), sent_bytes: 1, ..UsageRow::default() };
        let usage = ["=cmd|' /C calc'!A0", "a,\"b\"", "x;@SUM(1)", "\u{1b}[2J"].map(row);
        let expected = "network,machine,user,protocol,id,sent_bytes,received_bytes\n\
                        ,'=cmd|' /C calc'!A0,,,,1,0\n\
                        ,\"a,\"\"b\"\"\",,,,1,0\n\
                        ,x;'@SUM(1),,,,1,0\n\
                        ,\\u{1b}[2J,,,,1,0\n";
        assert_eq!(String::from_utf8(csv(&usage, Grouping::Machine).expect("written")).expect("text"), expected);
    }
}
