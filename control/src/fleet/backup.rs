//! Seals the fleet's policy, tunnel settings and link tokens for a backup, and commits them again from one.

use causeway_proto::id::NodeId;
use causeway_proto::key::MeshKey;
use causeway_rpc::policy::{LINKS_ITEM, POLICY_ITEM, TUNNELS_ITEM, item_purpose};
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::wire::backup::{Exported, Item, Records, Restoration};
use causeway_rpc::wire::policy::{Content, Draft, Missing};
use prost::Message;
use zeroize::Zeroizing;

use super::Fleet;
use super::change::{Proposed, interrupted};
use super::removals::Ledger;
use crate::base::identity::SealingKey;
use crate::base::platform::on_disk;
use crate::fleet::error::AdminError;

impl Fleet {
    pub(crate) fn seal_item(&self, kind: &str, node: &str, value: &[u8]) -> Item {
        Item {
            kind: kind.to_owned(),
            node: node.to_owned(),
            sealed: self.records.keyring().seal(&item_purpose(kind, node), value).into(),
        }
    }

    /// Decrypts a backup item with the fleet's keys or, failing that, with `mesh_key`.
    pub(crate) fn unseal_item(&self, item: &Item, mesh_key: &str) -> Option<Zeroizing<Vec<u8>>> {
        let purpose = item_purpose(&item.kind, &item.node);
        let with_given_key = || SealingKey::derive(&MeshKey::from_typed(mesh_key).ok()?).open(&purpose, &item.sealed);
        self.records.keyring().unseal(&purpose, &item.sealed).map(|(value, _)| value).or_else(with_given_key)
    }

    pub(crate) fn export(&self) -> Exported {
        let mut items = Vec::new();
        let mut missing = Vec::new();
        match on_disk(|| self.policy_with_ledger()) {
            Ok((content, _)) if content.toml.is_empty() => {}
            Ok((content, ledger)) => items.push(self.seal_item(POLICY_ITEM, "", &ledger.encode_after(&content))),
            Err(why) => missing.push(why),
        }
        let tunnels = self.records.export_tunnels(&mut missing);
        let links = self.records.export_link_tokens();
        for (kind, records) in [(TUNNELS_ITEM, tunnels), (LINKS_ITEM, links)] {
            if !records.is_empty() {
                items.push(self.seal_item(kind, "", &Records { records }.encode_to_vec()));
            }
        }
        let missing = missing.into_iter().map(|why| Missing { node: String::new(), why }).collect();
        Exported { items, missing, ..Exported::default() }
    }

    /// Restores the fleet's state from the items of a backup, if this node is the leader.
    pub(super) async fn commit_restoration(&self, restoration: &Restoration) -> Result<Proposed, AdminError> {
        for (committed, item) in restoration.items.iter().enumerate() {
            let invalid = || AdminError::Invalid(format!("the leader cannot read the backup's item {:?}", item.kind));
            let value = self.unseal_item(item, &restoration.mesh_key).ok_or_else(invalid)?;
            let proposed = match item.kind.as_str() {
                POLICY_ITEM => {
                    let content = Some(Content::decode(&value[..]).map_err(|_| invalid())?);
                    let draft = Draft { base: self.policy_number(), content, keep_removals: true, ..Draft::default() };
                    self.commit_policy(&draft, Ledger::decode(&value).unwrap_or_default()).await
                }
                TUNNELS_ITEM | LINKS_ITEM => {
                    let Records { mut records } = Records::decode(&value[..]).map_err(|_| invalid())?;
                    if item.kind == TUNNELS_ITEM {
                        self.records.take_invitations_once(&mut records);
                    }
                    self.commit_all(records.into_iter().filter_map(|record| self.records.command_to_restore(record))).await
                }
                _ => return Err(invalid()),
            };
            match proposed {
                Ok(Proposed::Done) => {}
                Ok(Proposed::NotLeader(_)) | Err(AdminError::NotApplied(_)) if committed > 0 => return Err(interrupted()),
                failed => return failed,
            }
        }
        Ok(Proposed::Done)
    }

    /// Checks that the node `from` is authorised to replace this node's keys. As for a change of the fleet, another node must be
    /// a voter or present an operator's signed order.
    pub(crate) fn authorise_restoration(
        &self,
        restoration: &Restoration,
        signed: Option<&v1::SignedOrder>,
        from: NodeId,
    ) -> Result<(), AdminError> {
        let is_signed = self.order_for(&Change::Restore(restoration.clone()), signed)?.is_some();
        if is_signed || from == self.own.id() || self.is_voter(from) {
            return Ok(());
        }
        Err(AdminError::Refused(
            "only a voter may restore another node without a signature: run the command at a voter".to_owned(),
        ))
    }
}
