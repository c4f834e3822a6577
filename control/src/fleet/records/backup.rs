//! Exports and restores the records that a backup contains. They are exported decrypted, because a backup encrypts each of its
//! items as a whole.

use causeway_rpc::v1::raft_command::Command;
use prost::Message;

use super::record::{self, INVITATION, Record, TOKEN, TUNNEL_SETTING, TX3, WEBHOOK};
use super::store::RecordStore;
use super::tokens::is_join_token;

/// The kind of the record that notes a restore. Its name is the kind that was restored, and its value a version.
const RESTORED: &str = "restored";
const RESTORED_VERSION: u8 = 1;

impl RecordStore {
    /// Exports the relay keys, the invitations, and the record that enables tunnels. Adds a message to `missing` for each key
    /// that cannot be decrypted.
    pub(crate) fn export_tunnels(&self, missing: &mut Vec<String>) -> Vec<Record> {
        let state = self.state();
        let mut records = Vec::new();
        // The order of the records determines which relay key an invitation pins.
        for record in &state.secrets {
            match record.kind.as_str() {
                INVITATION => records.push(record.clone()),
                TX3 => match self.unseal(record) {
                    Some(value) => records.push(record::new(TX3, &record.name, value.to_vec().into())),
                    None => missing.push(format!("the relay key {} was sealed with another mesh key", record.name)),
                },
                _ => {}
            }
        }
        // An invitation pins the last key before it. Move the first key to the front, so that earlier invitations do not pin a
        // key of the fleet into which they are restored.
        if let Some(first_key) = records.iter().position(|record| record.kind == TX3) {
            records[..=first_key].rotate_right(1);
        }
        // The record that enables tunnels goes last, because a fleet that enables tunnels before it has a key generates a new
        // one.
        records.extend(record::of_kind(&state, TUNNEL_SETTING).cloned());
        records
    }

    /// Exports the tokens of `causeway link`, and the webhook. Join tokens are left out, because a restored one would regain its uses.
    pub(crate) fn export_link_tokens(&self) -> Vec<Record> {
        let links = self.tokens().into_iter().filter(|token| !is_join_token(token));
        let state = self.state();
        let webhook = record::of_kind(&state, WEBHOOK)
            .filter_map(|url| Some(record::new(WEBHOOK, &url.name, self.unseal(url)?.to_vec().into())));
        links.map(|token| record::new(TOKEN, &token.id, token.encode_to_vec().into())).chain(webhook).collect()
    }

    /// Lets a fleet take invitations from a backup only once, since any that it lacks afterwards were revoked. The first time, this
    /// appends the record that notes it. Later it removes the invitations, and the record that enables tunnels.
    pub(crate) fn take_invitations_once(&self, exported: &mut Vec<Record>) {
        if record::find(&self.state(), RESTORED, INVITATION).is_some() {
            exported.retain(|record| record.kind != INVITATION && record.kind != TUNNEL_SETTING);
        } else if exported.iter().any(|record| record.kind == INVITATION) {
            exported.push(record::new(RESTORED, INVITATION, vec![RESTORED_VERSION].into()));
        }
    }

    /// The command that restores an exported record. Returns `None` for a token or webhook that this fleet already has, or has revoked.
    pub(crate) fn command_to_restore(&self, exported: Record) -> Option<Command> {
        if !record::is_sealed(&exported) {
            return Some(record::put(exported));
        }
        if [TOKEN, WEBHOOK].contains(&&*exported.kind)
            && let Some(known) = record::find(&self.state(), &exported.kind, &exported.name)
            && self.unseal(known).is_some()
        {
            return None;
        }
        Some(record::put(self.seal(&exported.kind, &exported.name, &exported.sealed)))
    }
}
