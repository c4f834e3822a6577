//! The entries of the catalogue. A released code keeps its name, and `troubleshooting.md` lists them all.

use super::{Entry, Severity};

macro_rules! catalogue {
    ($($code:ident, $name:literal, $severity:ident, $cause:literal, $remedy:literal;)*) => {
        /// What a health check can find.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum Code {
            $(#[doc = $cause] $code,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &[Self] = &[$(Self::$code,)*];

            /// Its entry in the catalogue.
            #[must_use]
            pub const fn entry(self) -> Entry {
                match self {
                    $(Self::$code => Entry { name: $name, severity: Severity::$severity, cause: $cause, remedy: $remedy },)*
                }
            }
        }
    };
}

catalogue! {
    // Checks that nodes run on themselves and on each other.
    NoFleet, "no_fleet", Failure,
        "the node is in no fleet",
        "give the node reachable seeds, or resolve what its fleet reports; only for a new fleet, run `causeway cluster init` once";
    NoQuorum, "no_quorum", Failure,
        "Raft has no leader, so membership, settings and the DERP map are frozen; nodes keep relaying",
        "start or repair the voters; if they are gone permanently, run `causeway raft recover`";
    LeaderUnreachable, "leader_unreachable", Failure,
        "the node is not connected with the leader, so its settings and DERP map may be stale",
        "check the network between the two";
    FleetSplit, "fleet_split", Failure,
        "nodes with one mesh key belong to two fleets, or to two histories of one",
        "run the command that the finding names, usually `causeway node rejoin` on each node of one side";
    MeshKeyWrong, "mesh_key_wrong", Failure,
        "the node has another mesh key than the fleet, and refuses clients",
        "after a missed rotation, keep a copy of its key, put the fleet's key into `mesh_key_file`, and reload; if the other servers were reinstalled, stop their nodes instead";
    NodeUnreachable, "node_unreachable", Failure,
        "a node is down or cannot be dialled; its vote moves, and it leaves the DERP map unless that is a failover map",
        "start it, or check its firewall and `advertise.mesh`; evict it if it is gone permanently";
    LinkDown, "link_down", Failure,
        "a node is unreachable from some others; packets take another route if there is one",
        "check the network between the nodes, their firewalls, `advertise.mesh` and the path's MTU";
    NodeNotSynced, "node_not_synced", Failure,
        "a node has started or changed, and it and the fleet have not caught up with each other",
        "wait a few seconds; then check its log, the join policy and its connection to the leader";
    ReleaseTooOld, "release_too_old", Failure,
        "a node does not know the fleet's feature level",
        "upgrade it";
    RaftFault, "raft_fault", Failure,
        "a node has left Raft, lags over 10 s or has diverged; it relays, but counts as down for drains and evictions",
        "follow the advice in the message, which depends on the cause";
    NodeClockWrong, "node_clock_wrong", Failure,
        "a node's clock is over 5 s from most others; a member keeps working, but a new node is not admitted",
        "enable time synchronisation on it";
    SecretUnreadable, "secret_unreadable", Failure,
        "the node cannot unseal a tx3 certificate, and cannot serve the addresses that use it",
        "start the leader once with the mesh key that sealed it, or remove the certificate";
    CertificateUnusable, "certificate_unusable", Failure,
        "clients cannot verify a node's certificate, so it refuses them",
        "install a valid certificate for its name, or fix what keeps ACME from issuing one";
    NodeNotServing, "node_not_serving", Failure,
        "a node of another release refuses new clients",
        "follow the advice in the message";
    NodeMaintenance, "node_maintenance", Maintenance,
        "a node is drained, or is restarting under a maintenance lease",
        "finish the work, then start it or run `causeway node undrain`; if it is gone permanently, evict it";
    VotersFragile, "voters_fragile", Warning,
        "the fleet has one voter, or an even number",
        "add a third node, or let three or five vote (`causeway cluster voters`)";
    NodesConflict, "nodes_conflict", Warning,
        "two nodes share a name, or disagree on a region's number or code",
        "correct `name`, `region.id` or `region.code`";
    MeshKeyRotating, "mesh_key_rotating", Warning,
        "a rotation of the mesh key is unfinished",
        "finish it on the nodes that the message names, and reload them";
    TunnelsWaiting, "tunnels_waiting", Warning,
        "a tunnel protocol refuses clients until the fleet is ready for it",
        "upgrade all nodes, and restore the quorum";
    Tx3Open, "tx3_open", Warning,
        "the tx3 listener accepts any target, although DERP admission is closed",
        "set `tx3.allow`";
    CertificateDoubtful, "certificate_doubtful", Warning,
        "clients that reach a node directly reject its certificate",
        "serve the full chain from a CA that they trust, or pin the certificate in the DERP map";
    ListenerMismatch, "listener_mismatch", Warning,
        "a node advertises an address on which it does not listen",
        "correct the listener or `[advertise]`, as the message says";
    NodeFull, "node_full", Warning,
        "a node has reached its connection limit or its egress budget, and refuses new clients",
        "raise `limits.connections` or the budget, or add a node";
    AdmissionUnavailable, "admission_unavailable", Warning,
        "a node cannot read or query an admission source, so it refuses new clients, admits all, or keeps its last list",
        "fix the file or the service that the finding names";
    EgressBudgetLow, "egress_budget_low", Warning,
        "a node has used 80 % of its monthly egress budget",
        "see the forecast in `causeway budget`, and the users in `causeway usage`";
    EgressBudgetSpent, "egress_budget_spent", Warning,
        "a node has spent its monthly egress budget, and moves or throttles its clients",
        "raise `limits.egress_bytes_per_month` where it is set, with `causeway policy apply` or a reload, or wait for the billing day";
    PolicyMissing, "policy_missing", Failure,
        "a node lacks the fleet's policy, or cannot use its latest revision",
        "apply one with `causeway policy apply FILE`, or fix what the message names";
    AdmissionDiffers, "admission_differs", Warning,
        "nodes enforce different admission rules, so some may refuse a client or cut it off from its peers",
        "set the rules once, with `causeway policy adopt` or `causeway policy apply FILE`";
    NetworksOverlap, "networks_overlap", Warning,
        "two networks admit the same client, which reaches only the first",
        "remove its key from one network, or connect the two with `peers`";
    UsageLost, "usage_lost", Warning,
        "a node cannot save its usage records, or has lost them",
        "free space on its disk; delete the damaged file that the message names";
    NodeWarning, "node_warning", Warning,
        "a node of another release reports a warning",
        "follow the advice in the message";

    // Checks from a client's view: `causeway doctor`, and the prober in each node.
    MapUnavailable, "map_unavailable", Failure,
        "the DERP map cannot be loaded",
        "check its URL; a node serves `/derpmap` once it has joined a fleet";
    MapInvalid, "map_invalid", Failure,
        "clients cannot use this DERP map",
        "fix what `causeway derpmap check` reports; a client prints its map in JSON with `tailscale debug derp-map`";
    MapDoubtful, "map_doubtful", Warning,
        "the DERP map probably has a mistake",
        "review what `causeway derpmap check` reports";
    DnsNoAddress, "dns_no_address", Failure,
        "DNS gives no address for the host name",
        "create its A or AAAA record, or wait for caches to expire; if the lookup itself failed, check this machine's DNS servers";
    PortRefused, "port_refused", Failure,
        "nothing listens on the DERP port",
        "start the server and any reverse proxy, and compare its port with the map's; publish a container's port";
    PortUnreachable, "port_unreachable", Failure,
        "the DERP port does not answer",
        "check that DNS and the node's `[advertise]` have its current address, and allow the TCP port in the host's and the provider's firewalls";
    AddressUnreachable, "address_unreachable", Warning,
        "the server answers on only some of its addresses",
        "listen and open the firewall for both IPv4 and IPv6, or remove the address from DNS and the map";
    HttpsProxyFailed, "https_proxy_failed", Failure,
        "the proxy in `HTTPS_PROXY` does not connect to the server",
        "check its address and credentials, and that it allows CONNECT to this port; or add the server to `NO_PROXY`";
    TlsFailed, "tls_failed", Failure,
        "the port does not complete a TLS handshake",
        "check that the server has a certificate for this name, and that it and its load balancer agree on TLS and the PROXY protocol; after a timeout, check the path's MTU";
    CertificateUntrusted, "certificate_untrusted", Failure,
        "the certificate is not from a trusted CA",
        "serve the full chain; for a private CA set `prober.ca_file` on the nodes (for `doctor` and `derpmap sync`, pass `--tls-ca`); for a self-signed certificate check the map that pins it";
    CertificateWrongName, "certificate_wrong_name", Failure,
        "the certificate is for another name",
        "issue one for the name that clients use, or correct that name";
    CertificateNotPinned, "certificate_not_pinned", Failure,
        "the certificate is not the one that the map pins",
        "publish the current map; if a proxy terminates TLS, set `advertise.cert_name` to the host name first";
    CertificateExpired, "certificate_expired", Failure,
        "the certificate has expired, or is not valid yet",
        "renew it, and check the server's log for why renewal failed";
    CertificateExpiring, "certificate_expiring", Warning,
        "the certificate is overdue for renewal",
        "renew it, and check the server's log for why renewal failed";
    ClockWrong, "clock_wrong", Failure,
        "the certificate is valid by the server's clock, but not by this machine's",
        "enable time synchronisation on both";
    UpgradeDropped, "upgrade_dropped", Failure,
        "a reverse proxy drops the `Upgrade` header",
        "make it pass `Upgrade` and `Connection` over HTTP/1.1, or forward TCP instead";
    Redirected, "redirected", Failure,
        "the request for `/derp` is redirected",
        "exempt it from logins and redirects; list a proxy that terminates TLS in `http.trusted_proxies`";
    ServerUnavailable, "server_unavailable", Failure,
        "the server or its reverse proxy reports an error",
        "check that the relay runs and is not drained, and the proxy's upstream address";
    NotDerp, "not_derp", Failure,
        "the server does not speak DERP",
        "check the name and the port, and route `/derp` to the relay";
    ClockSkew, "clock_skew", Warning,
        "the server's clock differs from this machine's",
        "enable time synchronisation on both";
    StunUnanswered, "stun_unanswered", Failure,
        "STUN gets no answer, so clients cannot form direct paths through this server",
        "allow the UDP port in all firewalls, including this network's, and publish a container's port as UDP";
    StunAddressPrivate, "stun_address_private", Warning,
        "STUN sees clients at a private address, so direct paths fail",
        "preserve source addresses: use host networking, and no UDP proxy";
    LoginRefused, "login_refused", Failure,
        "the server refuses the login",
        "admit the key of `--node-key`, or check the server's log";
    LoginOpen, "login_open", Failure,
        "the server admits a client that it should refuse",
        "configure `[admission]`, or derper's `-verify-clients`";
    PacketLost, "packet_lost", Failure,
        "the server accepts the login, but relays no packet",
        "check its log and drop counters, a proxy's buffering, and the path's MTU";
    WrongNode, "wrong_node", Failure,
        "another node answers at the address that the map gives for this one",
        "correct its DNS record, or `[advertise]`";
    ServerUnhealthy, "server_unhealthy", Warning,
        "the server reports a problem to its clients",
        "see the detail; `causeway budget` shows whether a node has spent its budget";
    RegionNotMeshed, "region_not_meshed", Failure,
        "the nodes of a region do not forward to each other",
        "put them in one fleet or mesh, or give each a region of its own";

    // Checks that need a history of metrics: the alert rules.
    MetricsNotScraped, "metrics_not_scraped", Warning,
        "no Prometheus job is named `causeway`, so a dead node raises no alert",
        "rename the job that scrapes the nodes, or change the name in the rules";
    CertificateRenewalFailing, "certificate_renewal_failing", Warning,
        "ACME renewal keeps failing",
        "see the CA's error in the node's log";
    NetworkFull, "network_full", Warning,
        "a node refuses clients of a network that is at its connection limit",
        "raise the network's `connections`, or add a node";
    PacketsDropped, "packets_dropped", Warning,
        "a node keeps dropping packets for lack of a link or of queue memory",
        "for `link_down` run `causeway cluster status`; for `queue_memory` raise `limits.queue_bytes_total`";
    FileDescriptorsLow, "file_descriptors_low", Warning,
        "a node uses over 90 % of its file descriptors",
        "raise its limit on open files, or add a node";
    KeyCloned, "key_cloned", Warning,
        "two machines use the same client key",
        "find the key in the node's log; log one machine out of the tailnet, and in again";

    // New codes go last, so that released ones keep their discriminants.
    ApprovalsWithdrawn, "approvals_withdrawn", Warning,
        "an admission source has withdrawn most of its approvals; a failure if it admits none of its clients any more",
        "unless you removed those machines, check the control server's database, and that the source points to the right server";
    MapLinkDead, "map_link_dead", Warning,
        "a network's `causeway link` has stopped fetching the map, so its clients learn of no change",
        "check the service `causeway-link@NETWORK`; if it cannot reach the fleet, link again with a token from `causeway token link`";
    MapBehind, "map_behind", Warning,
        "a network's control server serves an older map than the fleet's",
        "restart Headscale, or let `causeway link --manage` do that; otherwise see the log of `causeway-link@NETWORK`";
    MapLinkProblem, "map_link_problem", Warning,
        "a network's `causeway link` cannot publish a part of the map or the machines' names, or its regions were overwritten",
        "take the step that `causeway status` names";
    AddressesMissing, "addresses_missing", Warning,
        "the DERP map has only a node's name, so a client whose DNS runs through the tailnet cannot reconnect",
        "set `advertise.ipv4` and `advertise.ipv6`; with dynamic DNS, set `prober.check_addresses = false`";
    AddressOutdated, "address_outdated", Warning,
        "a node's name resolves to another address than the one that clients dial",
        "correct `[advertise]` or the DNS record; if they differ on purpose, set `prober.check_addresses = false`";
    PolicyUnmatched, "policy_unmatched", Warning,
        "a `[nodes]` or `[regions]` section of the policy matches no node, so its limits do not apply",
        "rename or remove it with `causeway policy get` and `causeway policy apply`, unless that node is about to join";
    AddressChanged, "address_changed", Warning,
        "a node's machine no longer has the address that it advertises; a failure if probes fail",
        "run `causeway init NEW_HOST --yes` on that server, or correct `[advertise]` and restart it";
    PreviousEntryServed, "previous_entry_served", Warning,
        "a node's name, address, port or pin has changed, and it also serves the previous one",
        "let clients get the new map; to stop sooner, delete the file that `causeway status` names";
    PreviousEntryLost, "previous_entry_lost", Warning,
        "a node cannot serve its former address, port or certificate, which clients may still hold",
        "let clients get the new map; a link that knows no other node needs a token from `causeway token link`";
    EntryPostponed, "entry_postponed", Warning,
        "a node's new entry has no ACME certificate or tested proxy yet, so the previous one stays in the map",
        "if this lasts, check that the name resolves to the node and that the challenge's port is open, or revert the change";
    InvitationExpiring, "invitation_expiring", Warning,
        "an invitation expires within a week, which ends its tunnels",
        "to keep it, run `causeway tunnel extend NAME --expires 30d`";
    InvitationOrphaned, "invitation_orphaned", Warning,
        "a node lacks the network of a valid invitation, and applies the default network's limits",
        "if the network was removed, run `causeway tunnel revoke NAME`; otherwise add it to the policy or to the node's file";
    MapWithoutRelay, "map_without_relay", Warning,
        "the map that a network's clients get has no working relay of the fleet; a failure in `causeway status`",
        "take the step that `causeway status` names";
    JobFailing, "job_failing", Warning,
        "a node's background job keeps failing, such as reloading its certificate or saving a file",
        "fix what the message names; the node retries by itself";
    KeyListDoubtful, "key_list_doubtful", Warning,
        "a line of an allow list or a deny list may or may not be commented out, or is not UTF-8",
        "start the line with `# ` to remove its key, delete the mark before the key, or save the file as UTF-8; for a policy, then run `causeway policy apply`";
    WebhookFailing, "webhook_failing", Warning,
        "a node could not deliver its last message to the webhook, and no node has delivered one since",
        "repair it, or set another URL; `causeway cluster webhook --test` then clears this warning";
}
