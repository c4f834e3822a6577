//! Implements `causeway node rejoin`: a node discards its copy of the fleet's state, keeps all other data, and joins again.
//!
//! The request is stored, and carried out by the next start. A node that has voted or changes sides gets a new identity: a voter must not
//! forget its votes, an eviction is permanent, and the side that it leaves must not replicate to it.

use std::io;
use std::path::Path;

use causeway_rpc::wire::peer::Rejoin;
use causeway_secret_file::input;
use futures::future::join_all;
use prost::Message;

use super::join::introduce;
use super::splits::Rift;
use super::{Fleet, now};
use crate::base::durable::{remove_durably, write_durably};
use crate::base::reports::Known;
use crate::fleet::data_dir::{CHECKPOINT_DIR, DataDir, DataDirError, EVICTED_FILE, REJOIN_FILE, VOTER_FILE};
use crate::fleet::error::{AdminError, Fatal};
use crate::fleet::verdict::Reach;
use crate::raft::history::Branch;
use crate::raft::types::GROUP_ID;

const FORMAT_VERSION: u32 = 1;

impl Fleet {
    /// Stores a request to rejoin, and asks the node to restart.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if there is no side to join, or the loss is not `accepted`.
    pub(crate) fn rejoin(&self, accepted: bool) -> Result<(), AdminError> {
        let request = self.plan_rejoin().map_err(|reason| AdminError::Refused(reason.to_owned()))?;
        if !accepted {
            return Err(AdminError::Refused(format!(
                "this node would discard its copy of the fleet's membership, settings and secrets, restart, and join the fleet at {}. \
                 It keeps its certificate, usage records and other data, and its clients reconnect. `causeway cluster backup FILE` \
                 saves what only this side has. To proceed, add --accept-loss",
                request.through.join(", ")
            )));
        }
        let file = self.dir.path().join(REJOIN_FILE);
        write_durably(&file, &request.encode_to_vec())
            .map_err(|error| AdminError::Unavailable(format!("failed to write {}: {error}", file.display())))?;
        self.fatal.raise(Fatal::Rejoining);
        Ok(())
    }

    /// Fails if a rejoin would leave this node outside a closed fleet. The operator has a join token of `token_fleet_id`, unless
    /// that is empty.
    pub(crate) async fn check_rejoin_token(&self, token_fleet_id: &str) -> Result<(), AdminError> {
        let request = self.plan_rejoin().map_err(|reason| AdminError::Refused(reason.to_owned()))?;
        if !needs_new_identity(&request, self.dir.path()) && !self.is_fleet_replaced() {
            return Ok(());
        }
        let ask = |address: &String| introduce(self.peers.seed_channel(address), self.introduction(), &self.clock.0);
        let answers = join_all(request.through.iter().map(ask)).await;
        // A side that has evicted this node does not answer, but it has the same fleet ID and most likely the same join policy.
        let theirs = answers.into_iter().find_map(|met| met.ok()?.answer.node).unwrap_or_else(|| self.introduction());
        let own = self.records.state();
        let is_closed = theirs.join_closed.unwrap_or(own.join_closed && own.fleet_id == theirs.fleet_id);
        if !is_closed || theirs.fleet_id == token_fleet_id {
            return Ok(());
        }
        let problem =
            if token_fleet_id.is_empty() { "this node would join as a new one" } else { "the token is of another fleet" };
        Err(AdminError::Refused(format!(
            "nothing was changed: {problem}, and the fleet at {} admits a new node only with a token. Create one with `causeway \
             token join` on a voter there, and run `causeway node rejoin --accept-loss --token -` here",
            request.through.join(", ")
        )))
    }

    fn plan_rejoin(&self) -> Result<Rejoin, &'static str> {
        if self.consensus.is_disk_stalled() {
            return Err("a sync of this node's disk does not finish, so the node could not restart: repair the disk first");
        }
        let plan = |through: Vec<String>, keep_identity| {
            (!through.is_empty()).then_some(Rejoin { version: FORMAT_VERSION, through, keep_identity })
        };
        let sighted = |wanted: fn(Rift) -> bool| {
            let rivals = self.sightings.current(now()).into_iter().filter(|(_, rival)| wanted(rival.rift));
            plan(rivals.map(|(addr, _)| addr).collect(), false)
        };
        if let Some(plan) = sighted(|rift| matches!(rift, Rift::OtherFleet { prevails: true } | Rift::EvictedThere { .. })) {
            return Ok(plan);
        }
        if let Some(recovery) = self.consensus.given_up_by() {
            let follows = |known: &Known| {
                known.condition.can_vote
                    && known.progress.in_history
                    && known.condition.history.as_ref().is_some_and(|history| history.id() == recovery.id())
            };
            return plan(self.addresses_of(follows), false).ok_or(
                "no node of the recovered side is reachable and has its log: start or repair one, or if they are gone permanently, run `causeway raft recover` here",
            );
        }
        if self.consensus.leader_behind().is_some() || self.is_fleet_replaced() || self.raft_fault(self.own.id()).is_some() {
            return plan(self.addresses_of(|known| known.condition.leads), true).ok_or(
                "no other node leads the fleet, so this node may have the last copy of its state: restore quorum first (`causeway cluster status`)",
            );
        }
        if sighted(|rift| rift == Rift::EmptyFleet).is_some() {
            return Err(
                "the other fleet is empty, so this side has the only copy of the policy and settings: run this command on the nodes of the other",
            );
        }
        sighted(|_| true).ok_or("there is nothing to rejoin from this node: if `causeway cluster status` reports a split, it names the node and the command")
    }

    /// The mesh addresses of the running peers whose report is `wanted`.
    fn addresses_of(&self, wanted: impl Fn(&Known) -> bool) -> Vec<String> {
        let nodes = self.directory.nodes();
        let is_wanted = |node| self.reach(node) > Reach::Down && self.report_of(node).is_some_and(|known| wanted(&known));
        nodes.others().filter(|node| is_wanted(node.id())).map(|node| node.record.mesh_addr.clone()).collect()
    }
}

/// Reads the rejoin request that is stored in a data directory, if any. An operator can request a rejoin of a stopped node by
/// creating the file empty.
pub(crate) fn requested(data_dir: &Path) -> Result<Option<Rejoin>, DataDirError> {
    let file = data_dir.join(REJOIN_FILE);
    let bytes = match input::read(&file, input::SMALL) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(DataDirError::io(&file))?,
    };
    let request = Rejoin::decode(bytes.as_slice()).ok().filter(|request| bytes.is_empty() || request.version == FORMAT_VERSION);
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "invalid request: truncate the file to rejoin, or delete it");
    request.map(Some).ok_or_else(|| DataDirError::io(&file)(invalid()))
}

fn needs_new_identity(request: &Rejoin, data_dir: &Path) -> bool {
    !request.keep_identity || [VOTER_FILE, EVICTED_FILE].iter().any(|file| data_dir.join(file).exists())
}

/// Carries out a stored request, if there is one, and returns the mesh addresses to join through. Safe to rerun after a crash.
pub(crate) fn prepare(dir: &DataDir) -> Result<Vec<String>, DataDirError> {
    let Some(request) = requested(dir.path())? else { return Ok(Vec::new()) };
    let [voter, evicted, stored_request] = [VOTER_FILE, EVICTED_FILE, REJOIN_FILE].map(|file| dir.path().join(file));
    let new_identity = needs_new_identity(&request, dir.path());
    tracing::warn!(new_identity, through = ?request.through, "discarding this node's copy of the fleet's state to rejoin");
    // Remove the key before the marker files that call for a new identity, and the request last, so that a rerun
    // completes the job.
    let key = new_identity.then(|| dir.node_key_file());
    for path in key.into_iter().chain([
        dir.path().join(CHECKPOINT_DIR),
        dir.raft_dir(GROUP_ID),
        dir.derp_map_file(),
        voter,
        evicted,
        stored_request,
    ]) {
        remove_durably(&path).map_err(DataDirError::io(&path))?;
    }
    Ok(request.through)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_unknown_request_deletes_nothing_and_a_voter_never_keeps_its_key() {
        let temporary = tempfile::tempdir().expect("temporary directory");
        let dir = DataDir::open(temporary.path(), "a1").expect("a new directory");
        let keeps_key = |request: &[u8]| {
            fs::write(dir.node_key_file(), "key").expect("written");
            fs::write(dir.path().join(REJOIN_FILE), request).expect("written");
            (prepare(&dir).is_ok(), dir.node_key_file().exists())
        };
        let request = |version| Rejoin { version, through: Vec::new(), keep_identity: true }.encode_to_vec();
        assert_eq!([keeps_key(b"yes\n"), keeps_key(&request(2))], [(false, true); 2]);
        assert_eq!([keeps_key(&request(1)), keeps_key(b"")], [(true, true), (true, false)]);
        fs::write(dir.path().join(VOTER_FILE), "").expect("written");
        assert_eq!(keeps_key(&request(1)), (true, false));
    }
}
