//! A node that answers the operator API with fixed values.

use std::pin::Pin;

use bytes::Bytes;
use causeway_rpc::v1;
use causeway_rpc::v1::operator_server::Operator;
use causeway_rpc::wire::monitor::Health;
use futures::Stream;
use tonic::{Request, Response, Status};

pub(crate) const KEY: [u8; 32] = [0xab; 32];
const A_1: u64 = 0x0a01;
const B_1: u64 = 0x0b01;
/// A key whose route is only partly known.
pub(crate) const UNANSWERED: [u8; 32] = [7; 32];

/// A node of a fleet of two, with one client at `b-1`.
pub(crate) struct Node;

fn record(node_id: u64, name: &str, region: u64, code: &str) -> v1::NodeRecord {
    v1::NodeRecord {
        node_id,
        name: name.to_owned(),
        region: Some(v1::Region {
            id: region,
            code: code.to_owned(),
            name: format!("Region {code}"),
            latitude: Some(50.5),
            longitude: None,
        }),
        mesh_addr: "127.0.0.1:7001".to_owned(),
        relay: Some(v1::RelayEndpoint {
            host_name: format!("{name}.test"),
            ipv4: "127.0.0.1".to_owned(),
            derp_port: 443,
            ..Default::default()
        }),
        voter_eligible: true,
        version: "0.1.0".to_owned(),
        ..Default::default()
    }
}

fn summaries() -> Vec<v1::NodeSummary> {
    let summary = |record, role: v1::RaftRole, claims| v1::NodeSummary {
        verdict: v1::Verdict::Verified.into(),
        proofs: vec![v1::Proof::Relay.into()],
        node: Some(record),
        raft_role: role.word(),
        role: role.into(),
        epoch: 3,
        heard: true,
        unusable: false,
        availability: v1::Availability::Open.into(),
        fenced: false,
        claims,
        feature_level: 2,
        accepting: v1::Accepting::Yes.into(),
        ..v1::NodeSummary::default()
    };
    vec![
        summary(record(A_1, "a-1", 901, "a"), v1::RaftRole::Leader, 0),
        summary(record(B_1, "b-1", 902, "b"), v1::RaftRole::Learner, 1234),
    ]
}

fn entry(space: i32) -> v1::PresenceEntry {
    let space = v1::KeySpace::try_from(space).unwrap_or_default();
    let kind = if space == v1::KeySpace::Derp { v1::ClaimKind::Derp } else { v1::ClaimKind::Tx3 };
    let claim = v1::PresenceClaim {
        rank: Some(v1::Rank { clock_us: 1_700_000_000_123_456, node_id: B_1 }),
        home: true,
        kind: kind.into(),
        epoch: 3,
        valid: true,
        preferred: true,
        why: "the only claim".to_owned(),
        node_name: "b-1".to_owned(),
        region_code: "b".to_owned(),
    };
    v1::PresenceEntry { key: Bytes::copy_from_slice(&KEY), claims: vec![claim], space: space.into(), unseen: Vec::new() }
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Operator for Node {
    async fn get_node_status(&self, _: Request<v1::GetNodeStatusRequest>) -> Result<Response<v1::NodeStatus>, Status> {
        Ok(Response::new(v1::NodeStatus {
            node: Some(record(A_1, "a-1", 901, "a")),
            ready: true,
            uptime_ms: 245_000,
            pid: 42,
            peers: vec![v1::PeerStatus {
                node_id: B_1,
                name: "b-1".to_owned(),
                watch_live: true,
                link_up: true,
                ..Default::default()
            }],
            fleet_ca_der: Bytes::from_static(b"certificate"),
            fleet_id: "f1".to_owned(),
            listeners: Some(v1::Listeners::new(
                [("derp".to_owned(), "h:443".to_owned()), ("tx3".to_owned(), "h:7".to_owned())].into(),
            )),
            ..Default::default()
        }))
    }

    async fn init_cluster(&self, request: Request<v1::InitClusterRequest>) -> Result<Response<v1::InitClusterResponse>, Status> {
        let request = request.into_inner();
        if request.change_access {
            return Ok(Response::new(v1::InitClusterResponse { already: true, access_changed: true, ..Default::default() }));
        }
        match request.voters.as_slice() {
            [voter] if ["a-1", "0000000000000b01"].contains(&voter.as_str()) => Ok(Response::new(v1::InitClusterResponse {
                fleet_id: "f1".to_owned(),
                already: true,
                voters: vec![A_1],
                ..Default::default()
            })),
            other => Err(Status::invalid_argument(format!("voters: {} is an even number", other.len()))),
        }
    }

    async fn drain_node(&self, _: Request<v1::DrainNodeRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        Ok(Response::new(v1::DrainStatus { node_id: B_1, stage: v1::DrainStage::Drained.into(), ..Default::default() }))
    }

    async fn undrain_node(&self, _: Request<v1::UndrainNodeRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        Ok(Response::new(v1::DrainStatus { node_id: B_1, ..Default::default() }))
    }

    async fn get_drain(&self, _: Request<v1::GetDrainRequest>) -> Result<Response<v1::DrainStatus>, Status> {
        Ok(Response::new(v1::DrainStatus { node_id: B_1, ..Default::default() }))
    }

    async fn recover_raft(&self, _: Request<v1::RecoverRaftRequest>) -> Result<Response<v1::RecoverRaftResponse>, Status> {
        Err(Status::failed_precondition("there is nothing to recover"))
    }

    async fn rejoin_node(&self, _: Request<v1::RejoinNodeRequest>) -> Result<Response<v1::RejoinNodeResponse>, Status> {
        Err(Status::failed_precondition("there is nothing to rejoin"))
    }

    async fn evict_node(&self, request: Request<v1::EvictNodeRequest>) -> Result<Response<v1::EvictNodeResponse>, Status> {
        match request.into_inner().node.as_str() {
            "b-1" | "0000000000000b01" => Ok(Response::new(v1::EvictNodeResponse { node_id: B_1 })),
            "c-1" => Err(Status::not_found("no node `c-1`: there are a-1, b-1")),
            _ => Err(Status::unavailable("only the leader evicts: ask node `b-1`")),
        }
    }

    async fn raise_feature_level(
        &self,
        _: Request<v1::RaiseFeatureLevelRequest>,
    ) -> Result<Response<v1::RaiseFeatureLevelResponse>, Status> {
        Ok(Response::new(v1::RaiseFeatureLevelResponse { feature_level: 2 }))
    }

    async fn get_cluster_status(&self, _: Request<v1::GetClusterStatusRequest>) -> Result<Response<v1::ClusterStatus>, Status> {
        Ok(Response::new(v1::ClusterStatus {
            fleet_id: "f1".to_owned(),
            leader: A_1,
            term: 2,
            voters: vec![A_1],
            quorum: true,
            healthy: false,
            problems: vec!["b-1 is not heard: its clients are unreachable".to_owned()],
            warnings: vec!["`a-1` is the only voter".to_owned()],
            nodes: summaries(),
            clients: 1234,
            health: Some(Health { state: "failing".to_owned(), view_of: "a-1".to_owned(), ..Default::default() }),
            join_policy: "open".to_owned(),
            feature_level: 1,
            ..Default::default()
        }))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
        Ok(Response::new(v1::ListNodesResponse { nodes: summaries() }))
    }

    async fn list_regions(&self, _: Request<v1::ListRegionsRequest>) -> Result<Response<v1::ListRegionsResponse>, Status> {
        let regions = summaries().into_iter().map(|summary| v1::RegionSummary {
            region: summary.node.and_then(|node| node.region),
            nodes: 1,
            nodes_heard: 1,
            claims: summary.claims,
        });
        Ok(Response::new(v1::ListRegionsResponse { regions: regions.collect() }))
    }

    async fn get_presence(&self, request: Request<v1::GetPresenceRequest>) -> Result<Response<v1::PresenceEntry>, Status> {
        let request = request.into_inner();
        if request.key[..] == KEY {
            Ok(Response::new(entry(request.space)))
        } else {
            Err(Status::not_found("nobody claims this key"))
        }
    }

    type ListPresenceStream = Answers<v1::PresenceEntry>;
    async fn list_presence(
        &self,
        request: Request<v1::ListPresenceRequest>,
    ) -> Result<Response<Self::ListPresenceStream>, Status> {
        let request = request.into_inner();
        // The node has as many keys as one asks for, and 1,100 in all.
        let count = match request.region_id {
            _ if request.node_id == B_1 && request.limit == 0 => 1_100,
            _ if request.node_id == B_1 => request.limit as usize,
            0 | 902 => 1,
            _ => 0,
        };
        Ok(Response::new(Box::pin(tokio_stream::iter(std::iter::repeat_with(move || Ok(entry(request.space))).take(count)))))
    }

    type WatchPresenceStream = Answers<v1::PresenceChange>;
    async fn watch_presence(&self, _: Request<v1::WatchPresenceRequest>) -> Result<Response<Self::WatchPresenceStream>, Status> {
        let change = v1::PresenceChange {
            key: Bytes::copy_from_slice(&KEY),
            what: v1::PresenceChangeKind::Claimed.into(),
            rank: Some(v1::Rank { clock_us: 1_700_000_000_123_456, node_id: B_1 }),
            at_us: 1_700_000_000_200_000,
            ..Default::default()
        };
        Ok(Response::new(Box::pin(tokio_stream::once(Ok(change)))))
    }

    async fn count_presence(&self, request: Request<v1::CountPresenceRequest>) -> Result<Response<v1::PresenceCount>, Status> {
        let space = request.get_ref().space;
        let by_node = vec![v1::NodeClaims { node_id: B_1, name: "b-1".to_owned(), claims: 1234 }];
        Ok(Response::new(v1::PresenceCount { keys: 1234, claims: 1234, home_claims: 1000, by_node, space, unseen: Vec::new() }))
    }

    async fn get_derp_map(&self, _: Request<v1::GetDerpMapRequest>) -> Result<Response<v1::DerpMapDocument>, Status> {
        let json = r#"{"Regions":{"901":{"RegionID":901,"RegionCode":"a","RegionName":"A","Nodes":[{"Name":"901a","RegionID":901,"HostName":"a-1.test","IPv4":"127.0.0.1","DERPPort":4443}]}}}"#;
        // The map of a large fleet is above the 4 MiB that gRPC clients take by default.
        Ok(Response::new(v1::DerpMapDocument { json: format!("{json}{}", " ".repeat(5 << 20)) }))
    }

    async fn get_derp_map_settings(
        &self,
        _: Request<v1::GetDerpMapSettingsRequest>,
    ) -> Result<Response<v1::DerpMapSettings>, Status> {
        let region = v1::DerpRegionSettings { id: 901, score: Some(0.5), ..Default::default() };
        let mode = v1::DerpMapMode::CrossListed.into();
        Ok(Response::new(v1::DerpMapSettings { mode, grace_s: 60, regions: vec![region], ..Default::default() }))
    }

    async fn set_derp_map_settings(
        &self,
        request: Request<v1::SetDerpMapSettingsRequest>,
    ) -> Result<Response<v1::SetDerpMapSettingsResponse>, Status> {
        let request = request.into_inner();
        let settings = request.settings.expect("set");
        match settings.mode() {
            v1::DerpMapMode::CrossListed => {}
            v1::DerpMapMode::Balanced => return Err(Status::invalid_argument("regions.901.balancer: is missing")),
            _ => return Err(Status::unavailable("only the leader changes the DERP map: ask node `b-1`")),
        }
        assert!(request.dry_run);
        let json = r#"{"Regions":{"901":{"RegionID":901,"RegionCode":"a","RegionName":"A","Nodes":[{"Name":"a","RegionID":901,"HostName":""}]}}}"#;
        Ok(Response::new(v1::SetDerpMapSettingsResponse {
            json: json.to_owned(),
            edited_regions: vec![901, 902],
            retired_regions: vec![903],
            ..Default::default()
        }))
    }

    async fn get_raft_status(&self, _: Request<v1::GetRaftStatusRequest>) -> Result<Response<v1::RaftStatus>, Status> {
        let member = |node_id, name: &str, voter| v1::RaftMember {
            node_id,
            name: name.to_owned(),
            addr: "h:1".to_owned(),
            voter,
            matched_index: 7,
            heartbeat_ms: 12,
        };
        Ok(Response::new(v1::RaftStatus {
            node_id: A_1,
            state: "leader".to_owned(),
            term: 2,
            leader: A_1,
            last_log_index: 7,
            committed_index: 7,
            applied_index: 7,
            quorum_ack_ms: 5,
            leader_told: true,
            members: vec![member(A_1, "a-1", true), member(B_1, "b-1", false)],
            ..Default::default()
        }))
    }

    async fn trace(&self, request: Request<v1::TraceRequest>) -> Result<Response<v1::TraceResponse>, Status> {
        let hop = |node_id, role: &str, action: &str, next_hop, why: &str| v1::ExplainResponse {
            node_id,
            role: role.to_owned(),
            action: action.to_owned(),
            next_hop,
            target: B_1,
            why: why.to_owned(),
            ..Default::default()
        };
        let mut hops =
            vec![hop(A_1, "origin", "forward", B_1, "the only claim"), hop(B_1, "target", "deliver", 0, "own connection")];
        if request.get_ref().dst == UNANSWERED.as_slice() {
            hops.truncate(1);
            let unanswered = Some(v1::Unanswered { node_id: B_1, why: "no answer in time".to_owned() });
            return Ok(Response::new(v1::TraceResponse { hops, delivered: false, unanswered, ..Default::default() }));
        }
        Ok(Response::new(v1::TraceResponse { hops, delivered: true, ..Default::default() }))
    }

    async fn reload_configuration(
        &self,
        request: Request<v1::ReloadConfigurationRequest>,
    ) -> Result<Response<v1::ReloadOutcome>, Status> {
        let problem =
            |field: &str, message: &str| v1::ConfigurationProblem { field: field.to_owned(), message: message.to_owned() };
        let outcome = v1::ReloadOutcome { node_id: A_1, file: "a-1.toml".to_owned(), ..Default::default() };
        Ok(Response::new(match request.into_inner().node.as_str() {
            "" => v1::ReloadOutcome { changed: vec!["admission.fail_open".to_owned(), "log.filter".to_owned()], ..outcome },
            "a-1" => outcome,
            "b-1" => v1::ReloadOutcome {
                node_id: B_1,
                problems: vec![problem("name", "has changed, which needs a restart"), problem("", "TOML parse error")],
                ..outcome
            },
            other => return Err(Status::not_found(format!("node `{other}` is not known"))),
        }))
    }

    async fn kick_target(&self, request: Request<v1::KickTargetRequest>) -> Result<Response<v1::KickTargetResponse>, Status> {
        match request.get_ref().digest[..] == KEY {
            true => Ok(Response::new(v1::KickTargetResponse { node_ids: vec![B_1] })),
            false => Err(Status::not_found("no such target is registered")),
        }
    }

    async fn change_tx3_certificates(
        &self,
        request: Request<v1::ChangeTx3CertificatesRequest>,
    ) -> Result<Response<v1::Tx3Certificates>, Status> {
        let digests = ["old", "new"].iter().take(if request.get_ref().add { 2 } else { 1 });
        Ok(Response::new(v1::Tx3Certificates { digests: digests.map(|&digest| digest.to_owned()).collect() }))
    }

    async fn get_quicpipe_status(
        &self,
        _: Request<v1::GetQuicpipeStatusRequest>,
    ) -> Result<Response<v1::QuicpipeStatus>, Status> {
        Err(Status::not_found("the node has no quicpipe relay: quicpipe.listen is not set"))
    }

    async fn change_webhook(&self, _: Request<v1::ChangeWebhookRequest>) -> Result<Response<v1::Webhook>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn ping(&self, request: Request<v1::PingRequest>) -> Result<Response<v1::PingResponse>, Status> {
        match request.into_inner().node.as_str() {
            "b-1" => Ok(Response::new(v1::PingResponse { node_id: B_1, rtt_us: 1250 })),
            "cut" => Err(Status::unavailable("no connection to cut")),
            other => Err(Status::not_found(format!("there is no node {other:?}"))),
        }
    }
}
