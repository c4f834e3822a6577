# Prometheus alert rules for a Causeway fleet. Assumes that the scrape job is named `causeway`.
groups:
  - name: causeway
    rules:
      - alert: CausewayNodeDown
        expr: up{job="causeway"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
      - alert: CausewayNoQuorum
        expr: causeway_raft_quorum == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sees no Raft quorum; see docs/operations/recovery.md"
      - alert: CausewayRaftStopped
        expr: causeway_raft_stopped == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} left Raft after a failure; check its disk and log"
      - alert: CausewayPeerUnreachable
        expr: causeway_fleet_nodes_heard < causeway_fleet_nodes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach every node; run causeway cluster status"
      - alert: CausewayCertificateExpiring
        # Let's Encrypt's six-day certificates are renewed with two days left. Raise this for longer lifetimes.
        expr: (causeway_ingress_certificate_expiry_timestamp_seconds > 0) - time() < 36 * 3600
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 36 hours"
      - alert: CausewayRenewalFailing
        expr: increase(causeway_ingress_certificate_renewals_total{outcome="failed"}[2h]) > 0
        for: 3h
        labels: { severity: warning }
        annotations:
          summary: "ACME renewal keeps failing on {{ $labels.instance }}"
      - alert: CausewayAdmissionUnavailable
        expr: rate(causeway_admission_questions_total{outcome=~"failed|stale"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot query its admission source {{ $labels.source }}"
      - alert: CausewayEgressBudgetRunningOut
        expr: causeway_egress_used_bytes >= 0.8 * (causeway_egress_budget_bytes > 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has used 80% of its monthly egress budget; run causeway budget"
      - alert: CausewayPacketsDropped
        expr: rate(causeway_packets_dropped_total{reason=~"link_down|queue_memory"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is dropping packets: {{ $labels.reason }}"
      - alert: CausewayFileDescriptorsLow
        expr: causeway_process_open_fds / causeway_process_max_fds > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90% of its file descriptors"
      - alert: CausewayClonedKey
        expr: causeway_clients_clone_alarms > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A client key on {{ $labels.instance }} is also in use on another machine"
