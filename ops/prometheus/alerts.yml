# Prometheus alert rules for a Causeway fleet. The scrape job must be named `causeway`. alerts.test.yml tests each rule.
# The label `code` names the entry in docs/operations/troubleshooting.md.
# An alert about one instance repeats its condition after `or`, so that it also fires if the node's name is unknown.
groups:
  - name: causeway
    rules:
      - record: instance:causeway_health_node:last
        # The name of each node. One that is down keeps its name for as long as it is a scrape target.
        expr: >-
          topk by (instance) (1, group by (instance, node_name) (
            causeway_health_node
            or on (instance) (instance:causeway_health_node:last and on (instance) up)
            or on (instance) (last_over_time(causeway_health_node[1d]) and on (instance) up)
          ))
      - alert: CausewayNodeDown
        # A node in planned maintenance is exempt until its lease ends.
        expr: >-
          ((up{job="causeway"} == 0) * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) up{job="causeway"} == 0)
          unless on (node_name) causeway_health_finding{severity="maintenance", node_name!=""}
        for: 2m
        labels: { severity: warning, code: node_unreachable }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} cannot be scraped"
          description: Start the node, or check metrics.listen and the firewall.
      - alert: CausewayFleetDown
        # The other critical alerts need a running node.
        expr: max(up{job="causeway"}) == 0
        for: 1m
        labels: { severity: critical, code: node_unreachable }
        annotations:
          summary: No node can be scraped
          description: Start the nodes, or check the network between them and Prometheus.
      - alert: CausewayNotScraped
        expr: absent(max(up{job="causeway"}))
        for: 10m
        labels: { severity: warning, code: metrics_not_scraped }
        annotations:
          summary: "No scrape job is named causeway, so a dead node raises no alert"
          description: Rename the job that scrapes the nodes, or change the name in these rules.
      - alert: CausewayNoQuorum
        expr: >-
          (causeway_raft_quorum == 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_raft_quorum == 0
        for: 2m
        labels: { severity: critical, code: no_quorum }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} sees no Raft quorum"
          description: Nodes keep relaying. Start the voters; if they are gone, see docs/operations/recovery.md.
      - alert: CausewayRaftStopped
        expr: >-
          (causeway_raft_stopped == 1)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_raft_stopped == 1
        labels: { severity: critical, code: raft_fault }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} left Raft after a failure"
          description: Run causeway status, which has the cause and the remedy.
      - alert: CausewayPeerUnreachable
        # CausewayNodeDown reports a node that cannot be scraped either.
        expr: >-
          max by (code, node_name) (causeway_health_finding{severity="failure", code=~"link_down|node_unreachable"})
          unless on (node_name) (instance:causeway_health_node:last and on (instance) up{job="causeway"} == 0)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Some nodes cannot reach {{ $labels.node_name }}"
          description: Run causeway cluster status, which names the nodes and the cause.
      - alert: CausewayStunFailing
        expr: max by (node_name) (causeway_health_finding{severity="failure", code="stun_unanswered"})
        for: 1m
        labels: { severity: warning, code: stun_unanswered }
        annotations:
          summary: "{{ $labels.node_name }} no longer answers STUN"
          description: It keeps relaying. Allow its UDP port in all firewalls.
      - alert: CausewayCheckFailing
        # Every failure in causeway cluster status that no rule above reports, failed probes among them.
        expr: >-
          max by (code, node_name)
          (causeway_health_finding{severity="failure", code!~"node_unreachable|no_quorum|link_down|stun_unanswered"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The health check {{ $labels.code }} fails for {{ or $labels.node_name \"the fleet\" }}"
          description: Run causeway cluster status, which has the details and the remedy.
      - alert: CausewayMapWithoutRelay
        expr: max(causeway_health_finding{code="map_without_relay"})
        for: 5m
        labels: { severity: critical, code: map_without_relay }
        annotations:
          summary: The clients of a network have no working relay of the fleet in their map
          description: Run causeway status, which names the network and the remedy.
      - alert: CausewayJobFailing
        expr: max by (node_name) (causeway_health_finding{code="job_failing"})
        for: 10m
        labels: { severity: warning, code: job_failing }
        annotations:
          summary: "A background job keeps failing on {{ $labels.node_name }}"
          description: Run causeway status, which names the job and its error.
      - alert: CausewayMapLinkDead
        expr: max by (network) (causeway_map_link{state="dead"})
        for: 5m
        labels: { severity: warning, code: map_link_dead }
        annotations:
          summary: "The link of the network {{ $labels.network }} has stopped fetching the map"
          description: Check its causeway-link service. If it cannot reach the fleet, link again with a token from causeway token link.
      - alert: CausewayMapBehind
        expr: max by (network) (causeway_map_link{served="behind", state!="dead"})
        for: 10m
        labels: { severity: warning, code: map_behind }
        annotations:
          summary: "The clients of the network {{ $labels.network }} have an outdated map"
          description: Run causeway status, which names the step. A Headscale without causeway link --manage needs a restart.
      - alert: CausewayMapLinkProblem
        expr: max(causeway_health_finding{code="map_link_problem"})
        for: 10m
        labels: { severity: warning, code: map_link_problem }
        annotations:
          summary: A link cannot publish a part of the map or the names, or its regions were overwritten
          description: Run causeway status, which names the network and the remedy.
      - alert: CausewayCertificateExpiring
        # Let's Encrypt's six-day certificates are renewed with two days left. Raise this for longer lifetimes.
        expr: >-
          ((causeway_ingress_certificate_expiry_timestamp_seconds > 0) - time() < 36 * 3600)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) (causeway_ingress_certificate_expiry_timestamp_seconds > 0) - time() < 36 * 3600
        for: 10m
        labels: { severity: critical, code: certificate_expiring }
        annotations:
          summary: "The certificate of {{ or $labels.node_name $labels.instance }} expires within 36 hours"
          description: Renew it, because the node refuses new clients once it has expired.
      - alert: CausewayRenewalFailing
        expr: >-
          (increase(causeway_ingress_certificate_renewals_total{outcome="failed"}[2h]) > 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) increase(causeway_ingress_certificate_renewals_total{outcome="failed"}[2h]) > 0
        for: 3h
        labels: { severity: warning, code: certificate_renewal_failing }
        annotations:
          summary: "ACME renewal keeps failing on {{ or $labels.node_name $labels.instance }}"
          description: The node's log has the CA's error. See docs/operations/certificates.md.
      - alert: CausewayAdmissionUnavailable
        expr: >-
          (rate(causeway_admission_questions_total{outcome=~"failed|stale"}[5m]) > 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) rate(causeway_admission_questions_total{outcome=~"failed|stale"}[5m]) > 0
        for: 10m
        labels: { severity: warning, code: admission_unavailable }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} cannot query its admission source {{ $labels.source }}"
          description: New clients cannot log in. `causeway status` shows the error.
      - alert: CausewayEgressBudgetRunningOut
        expr: >-
          (causeway_egress_used_bytes / causeway_egress_budget_bytes >= 0.8 < 1)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_egress_used_bytes / causeway_egress_budget_bytes >= 0.8 < 1
        labels: { severity: warning, code: egress_budget_low }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} has used {{ $value | humanizePercentage }} of its monthly egress budget"
          description: causeway budget has a forecast, and causeway usage shows who used it.
      - alert: CausewayEgressBudgetSpent
        expr: >-
          (causeway_egress_used_bytes >= (causeway_egress_budget_bytes > 0))
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_egress_used_bytes >= (causeway_egress_budget_bytes > 0)
        labels: { severity: critical, code: egress_budget_spent }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} has spent its monthly egress budget, and throttles its clients"
          description: Raise limits.egress_bytes_per_month where it is set, with causeway policy apply or a reload, or wait for the billing day.
      - alert: CausewayNetworkFull
        expr: >-
          (rate(causeway_network_connections_refused_total[5m]) > 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) rate(causeway_network_connections_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning, code: network_full }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} refuses clients of the network {{ $labels.network }}"
          description: Raise the network's connections, or add a node.
      - alert: CausewayPacketsDropped
        expr: >-
          (rate(causeway_packets_dropped_total{reason=~"link_down|queue_memory"}[5m]) > 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) rate(causeway_packets_dropped_total{reason=~"link_down|queue_memory"}[5m]) > 0
        for: 10m
        labels: { severity: warning, code: packets_dropped }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} is dropping packets: {{ $labels.reason }}"
          description: For link_down run causeway cluster status; for queue_memory raise limits.queue_bytes_total.
      - alert: CausewayFileDescriptorsLow
        expr: >-
          (causeway_process_open_fds / causeway_process_max_fds > 0.9)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_process_open_fds / causeway_process_max_fds > 0.9
        for: 5m
        labels: { severity: warning, code: file_descriptors_low }
        annotations:
          summary: "{{ or $labels.node_name $labels.instance }} uses over 90% of its file descriptors"
          description: Raise its limit on open files, or add a node.
      - alert: CausewayClonedKey
        expr: >-
          (causeway_clients_clone_alarms > 0)
          * on (instance) group_left (node_name) instance:causeway_health_node:last
          or on (instance) causeway_clients_clone_alarms > 0
        for: 5m
        labels: { severity: warning, code: key_cloned }
        annotations:
          summary: "A client key on {{ or $labels.node_name $labels.instance }} is also in use on another machine"
          description: The node's log has the key. Log one of the machines out of the tailnet, and in again.
