//! Every public path of `causeway-node` and `causeway-control` in release 96b31bc, except those that `docs/rust-api.md` lists as removed.
#![allow(deprecated, unused_imports, reason = "only has to compile")]

/// Imports names from a module, in a scope of their own.
macro_rules! exist {
    ($($($module:ident)::+ => $($name:ident)+;)+) => {
        $(const _: () = { use $($module)::+::{$($name),+}; };)+
    };
}

exist! {
    causeway_node::admission => Admission Applicant Decision Denial Open Policy;
    causeway_node::admission::cache => Cached Failure Lifetimes Source;
    causeway_node::admission::list => KeyList LIST_KEYS_MAX ListError;
    causeway_node::admission::metrics => AdmissionMetrics Came;
    causeway_node::admission::policy => Policy;
    causeway_node::admission::tailscaled => TAILSCALED_DEADLINE Tailscaled;
    causeway_node::admission::verify_url => VERIFY_URL_DEADLINE VerifyUrl;
    causeway_node::admission::watch => clients lists;
    causeway_node::app => Options run;
    causeway_node::clients => CONNECTIONS_PER_KEY ClientConnection ClientFacts ClientLimits CloseReason ELSEWHERE_MAX Rates
        RegisterError Registration Registry RegistryParts TooManyWatchers WATCHERS_MAX;
    causeway_node::clients::connection => ClientConnection ClientFacts CloseReason;
    causeway_node::clients::events => follow;
    causeway_node::clients::limits => CONNECTIONS_PER_KEY ClientLimits;
    causeway_node::clients::metrics => ClientMetrics;
    causeway_node::clients::pace => CLIENT_BURST_MIN Rates;
    causeway_node::clients::peer_gone => PeerGoneIndex TRACKED_PEERS_MAX;
    causeway_node::clients::proven => PROOF_AGE_MAX Proof;
    causeway_node::clients::registry => RegisterError Registration Registry RegistryParts;
    causeway_node::clients::set => ClientSet;
    causeway_node::clients::traffic => Traffic;
    causeway_node::config => Acme AcmeChallenge Admission AdmissionSource Advertise Announce BootstrapDns Cidr Config
        ConfigError DebugKey Derp DerpMesh Derper ExternalAccount FileConfig Home Http Limits LogFormat Mesh Operator Otlp
        Problem ProxyProtocol RaftProfile Region Reloaded SHUTDOWN_DEADLINE Source Stun Tls UnpublishedName;
    causeway_node::config::cli => Cli EXIT_FAILED EXIT_OK EXIT_USAGE;
    causeway_node::config::file => AcmeChallenge AdmissionSource Announce FileConfig LogFormat RaftProfile;
    causeway_node::config::metrics => ConfigMetrics;
    causeway_node::derp_mesh => DerpMeshParts DerperLink Derpers KeysFull start;
    causeway_node::derp_mesh::metrics => DerpMeshMetrics;
    causeway_node::forward => Accounting Books DropReason PacketForwarder Verdict;
    causeway_node::forward::accounting => Accounting Books PacketKind Tally WRITE_BOUNDS;
    causeway_node::forward::chain => ForwarderChain;
    causeway_node::forward::drop_reason => DropReason;
    causeway_node::forward::links => NodeLinks;
    causeway_node::ingress::debug => CHECK_OKAY DebugPages DebugParts VARS_CONTENT_TYPE VARZ_CONTENT_TYPE;
    causeway_node::ingress::debug::traffic => TRAFFIC_INTERVAL TrafficPage;
    causeway_node::ingress::derp => DerpMetrics DerpParts DerpServer KEEP_ALIVE Opening UpgradedStream;
    causeway_node::ingress::door => Balancers;
    causeway_node::ingress::http => BootstrapDns DebugDesk DerpMapDocument Door Ended Site Visitor serve;
    causeway_node::ingress::http::bootstrap_dns => BootstrapDns Resolve SystemResolver;
    causeway_node::ingress::http::connection => Ended HEAD_DEADLINE serve;
    causeway_node::ingress::http::debug => DebugDesk;
    causeway_node::ingress::http::derp_map => DerpMapDocument Document;
    causeway_node::ingress::http::http2 => serve;
    causeway_node::ingress::http::reply => Reply;
    causeway_node::ingress::http::response => HTML Response TEXT stream_head;
    causeway_node::ingress::http::routes => route;
    causeway_node::ingress::listener => BindError Listener;
    causeway_node::ingress::mesh => LABEL MeshDoor MeshDoorParts;
    causeway_node::ingress::metrics => AcceptMetrics ActiveTls BootstrapDnsMetrics IngressMetrics;
    causeway_node::ingress::operator => AUDIT_TARGET Caller LABEL OperatorDoor OperatorPort OperatorSocket Role SocketError;
    causeway_node::ingress::round_trips => RoundTripMetrics cookie_of keep_reading;
    causeway_node::ingress::server_key => ServerKeyError server_key;
    causeway_node::ingress::stun => StunServer;
    causeway_node::ingress::tls => CertificateError HTTP2 ServerCertificate;
    causeway_node::ingress::tls::challenges => ACME_TLS CHALLENGE_PATH Challenges;
    causeway_node::ingress::websocket => WebSocketStream refuse switching_protocols;
    causeway_node::lifecycle::clock => wall_clock wall_clock_us;
    causeway_node::lifecycle::descriptors => clients_max;
    causeway_node::lifecycle::file_stamp => FileStamp;
    causeway_node::lifecycle::health => Condition Health;
    causeway_node::lifecycle::leash => LeashError watch;
    causeway_node::lifecycle::ready_file => Ready ReadyFile ReadyFileError VERSION;
    causeway_node::lifecycle::runtimes => Runtimes adopt;
    causeway_node::lifecycle::shutdown => Signals Wanted;
    causeway_node::lifecycle::tasks => Executor StillRunning Tasks;
    causeway_node::limits::bucket => Rate TokenBucket;
    causeway_node::limits::connections => ConnectionGate ConnectionLimits Permit Refusal;
    causeway_node::mesh => LinkAcceptor LinkStatus Mesh MeshLink MeshParts STRIPES_MAX;
    causeway_node::mesh::metrics => MeshMetrics;
    causeway_node::operator => ConfigurationService OperatorParts OperatorService PacketParts ReloadHandle;
    causeway_node::pump => PacketSpawner;
    causeway_node::pump::lanes => Batch CLIENT_QUEUE_BYTES ControlRefused LaneLimits MEMORY_BUDGET_BYTES MemoryBudget Outbox
        PumpShared;
    causeway_node::pump::reader => FrameHandler ReaderEnd run;
    causeway_node::pump::writer => Encode WriterEnd WriterLimits run;
    causeway_node::router => Router RouterParts Sampler;
    causeway_node::router::decide => Action Claimed Decision Local Question Role Tables decide;
    causeway_node::router::explain => RoutingService Way;
    causeway_node::router::metrics => PacketBooks RouterMetrics;
    causeway_node::telemetry::exporter => CONTENT_TYPE Exporter registry;
    causeway_node::telemetry::grpc => Trace TraceLayer;
    causeway_node::telemetry::logs => LogFilter LogsError init;
    causeway_node::telemetry::process => ProcessMetrics boot_time_seconds count_panics;
    causeway_node::telemetry::stderr => StandardError lost_lines;
    causeway_node::telemetry::traces => TARGET Traces TracesError extract inject proposal sample;
}

exist! {
    causeway_control => Admin AdminError Alpn ChannelUse CommittedClaim Config ControlMetrics ControlPlane Deps Fatal Handles
        MeshStream MeshTls MeshTlsError NodeEntry NodeSet PeerChannel PeerChannels PeerIdentity RaftProfile Seeds StartError
        Status Tracing WallClock derp_map_entry;
    causeway_control::admin => Admin CommittedClaim;
    causeway_control::config => Config Deps RaftProfile Tracing WallClock;
    causeway_control::data_dir => DataDir DataDirError;
    causeway_control::discovery => DNS_NAMES_MAX Discovery DiscoveryMetrics DnsName DnsSeeds MESH_PORT NodeEntry NodeSet Pace
        SEEDS_MAX SeedFile Seeds StaticList sources;
    causeway_control::epoch => EPOCH_AHEAD_MAX EpochCounter EpochError;
    causeway_control::error => AdminError Fatal StartError;
    causeway_control::identity => Alpn FleetCa FleetTrust HANDSHAKE_TIMEOUT MeshStream MeshTls MeshTlsError NodeKey NodeKeyError
        PeerIdentity;
    causeway_control::mesh_server => HEADER_LIST_MAX STREAMS_MAX serve;
    causeway_control::metrics => ControlMetrics;
    causeway_control::peers => ChannelError ChannelUse MESSAGE_SIZE_MAX PeerChannel PeerChannels;
    causeway_control::presence => Applied Batch CLAIMS_PER_OWNER_MAX Candidate CloneAlarm CloneAlarmChange Command
        DecodeCommandError EventBatch FenceMonitor GoneTimers HybridClock IngestError LogIdentity OWNERS_MAX Outcome OwnerLog
        OwnerSnapshot OwnerStatus PeerClocks Preference PresenceCounts PresenceEvent PresenceView Refusal Table TableEvent
        TableSnapshot TooOld Validity WatchInput;
    causeway_control::presence::clock => AHEAD_MAX_US HybridClock PeerClocks STEP_MAX_US;
    causeway_control::presence::clone_alarm => CLONE_ALARM_AFTER CloneAlarm CloneAlarmChange SUSPECTS_MAX;
    causeway_control::presence::command => COMMAND_OPS_MAX Command DecodeCommandError;
    causeway_control::presence::fence => DROP_AFTER FenceMonitor HEARTBEAT_INTERVAL Member SILENCE_MAX;
    causeway_control::presence::gone => GoneTimers LINGER PENDING_MAX;
    causeway_control::presence::owner_log => Batch OwnerLog OwnerSnapshot RING_OPS_MAX TooOld;
    causeway_control::presence::prefer => Candidate Preference Validity;
    causeway_control::presence::table => Applied BLOCK_SIZE_MAX BlockError Outcome Refusal Table TableClaim TableEvent
        TableOwner TableSnapshot;
    causeway_control::presence::view => Cursor EVENT_BATCHES_MAX EventBatch HIDDEN_MAX IngestError OwnerStatus PresenceCounts
        PresenceEvent PresenceView WatchInput;
    causeway_control::raft => LogError OpenError SnapshotError;
    causeway_control::status => Status;
    causeway_control::watch => ChannelSource Follower RefusedReason WATCH_HEARTBEAT_INTERVAL WATCH_MESSAGE_SIZE_MAX
        WATCH_OPS_BYTES_MAX WATCH_SILENCE_MAX WatchMetrics WatchService micros;
}

/// `PacketForwarder` and `Verdict` had no type parameter.
const _: fn(&dyn causeway_node::forward::PacketForwarder, causeway_proto::packet::Packet) -> causeway_node::forward::Verdict =
    |forwarder, packet| forwarder.forward(packet);
