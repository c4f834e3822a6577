//! Finds the servers of a fleet, without changing anything: the declared ones, and those that only their inventory still lists.

use std::convert::Infallible;
use std::time::Duration;

use causeway_rpc::v1;
use tokio::time::Instant;

use super::inventory::Inventory;
use super::ownership;
use super::scope::{Scope, place_of};
use super::server::{Server, Unreached, read_all};
use crate::base::poll::{Polled, poll};
use crate::install::machine::spec::Machine;
use crate::operate::members::SILENCE_WAIT;

const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Survey {
    /// The declared servers that are empty or this fleet's.
    pub(super) servers: Vec<Server>,
    /// The declared servers whose node belongs to another fleet, each with the reason.
    pub(super) foreign: Vec<(Server, String)>,
    pub(super) unreached: Vec<Unreached>,
    /// This fleet's servers that are no longer declared.
    pub(super) former: Vec<Server>,
    pub(super) former_unreached: Vec<Unreached>,
    /// The undeclared servers that an unfinished apply has prepared, and that have no node.
    pub(super) unused: Vec<Server>,
    /// The newest inventory among this fleet's declared servers.
    pub(super) inventory: Option<Inventory>,
}

impl Survey {
    pub(super) async fn take(scope: &Scope) -> Self {
        let (declared, unreached) = read_all(scope.declared.iter().cloned()).await;
        let objections: Vec<_> =
            declared.iter().map(|server| ownership::objection(scope, server, &declared, &unreached)).collect();
        let mut survey = Self { unreached, ..Self::default() };
        for (server, objection) in declared.into_iter().zip(objections) {
            match objection {
                Some(why) => survey.foreign.push((server, why)),
                None => survey.servers.push(server),
            }
        }
        let copies = survey.servers.iter().filter(|server| holds_fleet(scope, server));
        survey.inventory = copies.filter_map(|server| server.found.inventory.clone()).max_by_key(|copy| copy.serial);

        let routes = survey.inventory.iter().flat_map(|inventory| &inventory.servers);
        let routes = routes.filter(|route| !survey.leads_to_declared(scope, route));
        let places = routes.map(|route| place_of(&scope.with_key(route))).chain(scope.undeclared.iter().cloned());
        let (mut former, mut former_unreached) = read_all(places).await;
        former_unreached.retain(|server| !survey.has_moved(&server.name));
        let unused = former.extract_if(.., |server| server.found.is_empty() && holds_fleet(scope, server)).collect();
        former.retain(|server| holds_fleet(scope, server) && survey.is_former(scope, server));
        Self { former, former_unreached, unused, ..survey }
    }

    /// The declared server that has the node `name`.
    fn holder(&self, name: &str) -> Option<&Server> {
        self.servers.iter().find(|server| server.found.live_owner() == Some(name))
    }

    /// Whether a declared server has taken the place of the one that had the node `name`. A stopped node does not count if the
    /// fleet still reaches a node of that name: it is only a leftover.
    fn has_moved(&self, name: &str) -> bool {
        self.holder(name).is_some_and(|server| server.found.is_running || self.witness_of(name).is_none())
    }

    /// Whether a recorded route has the address of a declared server, or that server has merely changed its address.
    fn leads_to_declared(&self, scope: &Scope, route: &Machine) -> bool {
        let has_its_key = |server: &Server| server.host.machine().is_some_and(|own| own.ssh.host_key == route.ssh.host_key);
        scope.declared.iter().any(|(_, host)| host.is_at(route))
            || (self.has_moved(&route.name) && self.holder(&route.name).is_some_and(has_its_key))
    }

    /// Whether an undeclared server with a node still has the node that this fleet has recorded for it.
    fn is_former(&self, scope: &Scope, server: &Server) -> bool {
        // Another host key may be that of a declared server, so only a server without a node is certainly another.
        !self.has_moved(&server.expected)
            && (server.found.is_running || self.holder(&server.expected).is_none())
            // It may have been reinstalled or given to another fleet since the inventory was written.
            && server.name() == server.expected
            && ownership::objection(scope, server, &self.servers, &self.unreached).is_none()
    }

    /// Repeats [`Self::take`] while a dead node may still count as reachable, or an election may be under way.
    pub(super) async fn take_settled(scope: &Scope) -> Self {
        let began = Instant::now();
        let Ok(survey) = poll::<_, Infallible>(RETRY_PAUSE, async || {
            let survey = Self::take(scope).await;
            let mut silent = survey.former_unreached.iter().chain(&survey.unreached);
            let is_doubtful = silent.any(|server| survey.witness_of(&server.name).is_some())
                || survey.all().filter_map(Server::fleet).any(|fleet| !fleet.quorum)
                || !survey.foreign.is_empty()
                || !survey.unaccounted(scope).is_empty();
            Ok(Polled::pending_for(began, if is_doubtful { SILENCE_WAIT } else { Duration::ZERO }, Ok(survey)))
        })
        .await;
        survey
    }

    /// This fleet's servers, declared or not, and the empty ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().chain(&self.former)
    }

    /// The routes to the servers that are no longer declared, whether they answer or not.
    pub(super) fn former_routes(&self) -> impl Iterator<Item = &Machine> {
        let hosts = self.former.iter().map(|server| &server.host).chain(self.former_unreached.iter().map(|server| &server.host));
        hosts.filter_map(|host| host.machine())
    }

    /// The fleet as one of its nodes sees it.
    pub(super) fn fleet(&self) -> Option<&v1::ClusterStatus> {
        self.all().find_map(Server::fleet)
    }

    /// The fleet's ID. Empty if no node runs.
    pub(super) fn fleet_id(&self) -> &str {
        self.fleet().map_or("", |fleet| &fleet.fleet_id)
    }

    /// The name of a node that reaches the node `name`.
    pub(super) fn witness_of(&self, name: &str) -> Option<&str> {
        // Also ask the nodes on unmarked `foreign` servers. If one node is unreachable only by SSH, the others of its fleet can
        // be mistaken for another fleet.
        let unmarked = self.foreign.iter().map(|(server, _)| server).filter(|server| server.found.inventory.is_none());
        self.all().chain(unmarked).find(|server| server.heard().any(|member| member.name == name)).map(Server::name)
    }

    /// The fleet's running nodes to whose servers no route is known.
    pub(super) fn unaccounted(&self, scope: &Scope) -> Vec<&v1::NodeRecord> {
        // A cloud deletes its machines itself, and may do so after they were read.
        if scope.declared.iter().all(|(_, host)| host.is_own()) {
            return Vec::new();
        }
        let mut members = ownership::unaccounted(scope, &self.all().collect::<Vec<_>>(), &self.unreached);
        members.retain(|member| self.former_unreached.iter().all(|server| server.name != member.name));
        members
    }
}

/// Whether an apply has installed a node on this server, or marked it. The server must have passed [`ownership::objection`].
pub(super) fn holds_fleet(scope: &Scope, server: &Server) -> bool {
    server.found.owner().is_some() || (server.found.is_empty() && ownership::is_marked(scope, server))
}
