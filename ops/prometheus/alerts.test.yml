# Unit tests of alerts.yml: `promtool test rules alerts.test.yml`. The instance `bad` must alert, and `good` must not.
rule_files: [alerts.yml]
tests:
  - name: a node is down for longer than a restart
    interval: 1m
    input_series:
      - { series: 'up{job="causeway", instance="bad"}', values: 0x5 }
      - { series: 'up{job="causeway", instance="good"}', values: 1 1 1 0 0 1 }
      - { series: 'up{job="causeway", instance="peer"}', values: 1x5 }
      - { series: 'up{job="other", instance="good"}', values: 0x5 }
    promql_expr_test:
      - &firing
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="CausewayNodeDown", instance="bad"}', value: 1 }]
    alert_rule_test:
      - alertname: CausewayNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, code: node_unreachable, job: causeway, instance: bad }
            exp_annotations:
              summary: bad cannot be scraped
              description: Start the node, or check metrics.listen and the firewall.

  - name: a node keeps its latest name in alerts, however long it is down
    interval: 1m
    input_series:
      - { series: 'up{job="causeway", instance="10.0.0.1:9100"}', values: 1x4 0x1600 }
      - { series: 'causeway_health_node{instance="10.0.0.1:9100", node_name="a-1"}', values: 1 1 stale }
      - { series: 'causeway_health_node{instance="10.0.0.1:9100", node_name="fra"}', values: _ _ 1 1 1 stale }
    alert_rule_test:
      - &named
        alertname: CausewayNodeDown
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, code: node_unreachable, job: causeway, instance: "10.0.0.1:9100", node_name: fra }
            exp_annotations:
              summary: fra cannot be scraped
              description: Start the node, or check metrics.listen and the firewall.
      - { <<: *named, eval_time: 26h }

  - name: alerts about a running node have its name and their value, or else its address
    interval: 1m
    input_series:
      - { series: 'causeway_health_node{instance="10.0.0.1:9100", node_name="fra"}', values: 1x1 }
      - { series: 'causeway_egress_used_bytes{instance="10.0.0.1:9100"}', values: 85x1 }
      - { series: 'causeway_egress_budget_bytes{instance="10.0.0.1:9100"}', values: 100x1 }
      - { series: 'causeway_egress_used_bytes{instance="10.0.0.2:9100"}', values: 90x1 }
      - { series: 'causeway_egress_budget_bytes{instance="10.0.0.2:9100"}', values: 100x1 }
    alert_rule_test:
      - alertname: CausewayEgressBudgetRunningOut
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, code: egress_budget_low, instance: "10.0.0.1:9100", node_name: fra }
            exp_annotations:
              summary: fra has used 85% of its monthly egress budget
              description: &budget causeway budget has a forecast, and causeway usage shows who used it.
          - exp_labels: { severity: warning, code: egress_budget_low, instance: "10.0.0.2:9100" }
            exp_annotations: { summary: "10.0.0.2:9100 has used 90% of its monthly egress budget", description: *budget }

  - name: a node is stopped for maintenance, and stays away after its lease has ended
    interval: 1m
    input_series:
      - { series: 'up{job="causeway", instance="peer"}', values: 1x15 }
      - { series: 'up{job="causeway", instance="bad"}', values: 1 0x14 }
      - { series: 'causeway_health_node{instance="bad", node_name="a-1"}', values: 1 stale }
      - { series: 'causeway_health_finding{instance="peer", code="node_maintenance", severity="maintenance", node_name="a-1"}', values: 1x10 stale }
    promql_expr_test:
      - { <<: *firing, eval_time: 10m, exp_samples: [] }
      - { <<: *firing, eval_time: 14m }

  - name: a health check keeps failing
    interval: 1m
    input_series:
      - { series: 'causeway_health_finding{instance="a", code="port_refused", severity="failure", node_name="bad"}', values: 1x6 }
      - { series: 'causeway_health_finding{instance="b", code="port_refused", severity="failure", node_name="bad"}', values: 1x6 }
      - { series: 'causeway_health_finding{instance="a", code="port_refused", severity="warning", node_name="good"}', values: 1x6 }
      - { series: 'causeway_health_finding{instance="a", code="node_maintenance", severity="maintenance", node_name="good"}', values: 1x6 }
    promql_expr_test:
      - <<: *firing
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="CausewayCheckFailing"}', value: 1 }]
    alert_rule_test:
      - alertname: CausewayCheckFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, code: port_refused, node_name: bad }
            exp_annotations:
              summary: The health check port_refused fails for bad
              description: Run causeway cluster status, which has the details and the remedy.

  - name: no node is scraped as the job causeway
    interval: 1m
    input_series:
      - { series: 'up{job="relays", instance="good"}', values: 1x15 }
    promql_expr_test:
      - <<: *firing
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="CausewayNotScraped"}', value: 1 }]

  - name: quorum is lost for longer than an election
    interval: 1m
    input_series:
      - { series: 'causeway_raft_quorum{instance="bad"}', values: 0x5 }
      - { series: 'causeway_raft_quorum{instance="good"}', values: 1 1 1 1 0 1 }
    promql_expr_test:
      - <<: *firing
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="CausewayNoQuorum", instance="bad"}', value: 1 }]

  - name: Raft has stopped
    interval: 1m
    input_series:
      - { series: 'causeway_raft_stopped{instance="bad"}', values: 0 1 }
      - { series: 'causeway_raft_stopped{instance="good"}', values: 0 0 }
    promql_expr_test:
      - <<: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="CausewayRaftStopped", instance="bad"}', value: 1 }]

  - name: a peer is unreachable for longer than a restart
    interval: 1m
    input_series:
      - &scraped { series: 'up{job="causeway"}', values: 1x300 }
      - { series: 'causeway_health_finding{instance="a", code="link_down", severity="failure", node_name="bad"}', values: 1x4 }
      - { series: 'causeway_health_finding{instance="b", code="link_down", severity="failure", node_name="bad"}', values: 1x4 }
      - { series: 'causeway_health_finding{instance="a", code="link_down", severity="failure", node_name="good"}', values: _x4 1 }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="CausewayPeerUnreachable"}', value: 1 }]

  - name: a dead node raises one alert
    interval: 1m
    input_series:
      - *scraped
      - { series: 'up{job="causeway", instance="bad"}', values: 1 0x4 }
      - { series: 'causeway_health_node{instance="bad", node_name="a-1"}', values: 1 stale }
      - { series: 'causeway_health_finding{instance="peer", code="node_unreachable", severity="failure", node_name="a-1"}', values: _ 1x4 }
    promql_expr_test: [*firing]

  - name: all nodes are down
    interval: 1m
    input_series:
      - { series: 'up{job="causeway", instance="bad"}', values: 0x4 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="CausewayFleetDown"}', value: 1 }]

  - name: a closed STUN port is not critical
    interval: 1m
    input_series:
      - { series: 'causeway_health_finding{instance="a", code="stun_unanswered", severity="failure", node_name="bad"}', values: 1x4 }
    promql_expr_test:
      - <<: *firing
        exp_samples: [{ labels: '{alertname="CausewayStunFailing"}', value: 1 }]

  - name: a link is dead, behind or has a problem, and neither an unknown map nor a short delay counts
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_map_link{instance="a", network="dead", state="dead", served="behind"}', values: 1x12 }
      - { series: 'causeway_map_link{instance="b", network="dead", state="dead", served="behind"}', values: 1x12 }
      - { series: 'causeway_map_link{instance="a", network="behind", state="alive", served="behind"}', values: 1x12 }
      - { series: 'causeway_map_link{instance="a", network="good", state="alive", served="behind"}', values: _x8 1x4 }
      - { series: 'causeway_map_link{instance="a", network="good", state="unknown", served="unknown"}', values: 1x12 }
      - { series: 'causeway_health_finding{instance="a", code="map_link_problem", severity="warning"}', values: 1x12 }
    promql_expr_test:
      - expr: count by (alertname, network) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="CausewayMapLinkDead", network="dead"}', value: 1 }
          - { labels: '{alertname="CausewayMapBehind", network="behind"}', value: 1 }
          - { labels: '{alertname="CausewayMapLinkProblem"}', value: 1 }

  - name: a network has no relay and a job keeps failing, but a short fault does not count
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_health_finding{instance="a", code="map_without_relay", severity="warning"}', values: 1x12 }
      - { series: 'causeway_health_finding{instance="a", code="job_failing", node_name="bad"}', values: 1x12 }
      - { series: 'causeway_health_finding{instance="a", code="job_failing", node_name="good"}', values: _x8 1x4 }
    promql_expr_test:
      - expr: count by (alertname, node_name) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="CausewayMapWithoutRelay"}', value: 1 }
          - { labels: '{alertname="CausewayJobFailing", node_name="bad"}', value: 1 }

  - name: a certificate expires soon, and 0 means that there is none
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_ingress_certificate_expiry_timestamp_seconds{instance="bad"}', values: 86400x15 }
      - { series: 'causeway_ingress_certificate_expiry_timestamp_seconds{instance="good"}', values: 172800x15 }
      - { series: 'causeway_ingress_certificate_expiry_timestamp_seconds{instance="none"}', values: 0x15 }
    promql_expr_test:
      - <<: *firing
        eval_time: 12m
        exp_samples: [{ labels: '{alertname="CausewayCertificateExpiring", instance="bad"}', value: 1 }]

  - name: renewal fails again and again
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_ingress_certificate_renewals_total{instance="bad", outcome="failed"}', values: 0+1x240 }
      - { series: 'causeway_ingress_certificate_renewals_total{instance="good", outcome="failed"}', values: 0 1x240 }
    promql_expr_test:
      - <<: *firing
        eval_time: 240m
        exp_samples: [{ labels: '{alertname="CausewayRenewalFailing", instance="bad"}', value: 1 }]

  - name: an admission source is unavailable
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_admission_questions_total{instance="bad", outcome="stale"}', values: 0+1x15 }
      - { series: 'causeway_admission_questions_total{instance="good", outcome="denied"}', values: 0+1x15 }
    promql_expr_test:
      - <<: *firing
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="CausewayAdmissionUnavailable", instance="bad"}', value: 1 }]

  - name: a budget is used to 80%, and 0 means that there is none
    interval: 1m
    input_series:
      - { series: 'causeway_egress_used_bytes{instance="bad"}', values: 80x1 }
      - { series: 'causeway_egress_used_bytes{instance="good"}', values: 79x1 }
      - { series: 'causeway_egress_budget_bytes{instance="bad"}', values: 100x1 }
      - { series: 'causeway_egress_budget_bytes{instance="good"}', values: 100x1 }
      - { series: 'causeway_egress_used_bytes{instance="none"}', values: 80x1 }
      - { series: 'causeway_egress_budget_bytes{instance="none"}', values: 0x1 }
    promql_expr_test:
      - <<: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="CausewayEgressBudgetRunningOut", instance="bad"}', value: 1 }]

  - name: a spent budget replaces the warning
    interval: 1m
    input_series:
      - { series: 'causeway_egress_used_bytes{instance="bad"}', values: 90 100 }
      - { series: 'causeway_egress_used_bytes{instance="good"}', values: 90 0 }
      - { series: 'causeway_egress_budget_bytes{instance="bad"}', values: 100x1 }
      - { series: 'causeway_egress_budget_bytes{instance="good"}', values: 100x1 }
    promql_expr_test:
      - <<: *firing
        eval_time: 1m
        exp_samples: [{ labels: '{alertname="CausewayEgressBudgetSpent", instance="bad"}', value: 1 }]

  - name: a network is full
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_network_connections_refused_total{instance="bad", network="acme"}', values: 0+1x15 }
      - { series: 'causeway_network_connections_refused_total{instance="good", network="acme"}', values: 0 1x15 }
    promql_expr_test:
      - <<: *firing
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="CausewayNetworkFull", instance="bad"}', value: 1 }]

  - name: packets are dropped by a fault, not because a client has left
    interval: 1m
    input_series:
      - *scraped
      - { series: 'causeway_packets_dropped_total{instance="bad", reason="link_down"}', values: 0+1x15 }
      - { series: 'causeway_packets_dropped_total{instance="good", reason="unknown_dest"}', values: 0+1x15 }
    promql_expr_test:
      - <<: *firing
        eval_time: 14m
        exp_samples: [{ labels: '{alertname="CausewayPacketsDropped", instance="bad"}', value: 1 }]

  - name: file descriptors run out
    interval: 1m
    input_series:
      - { series: 'causeway_process_open_fds{instance="bad"}', values: 95x6 }
      - { series: 'causeway_process_open_fds{instance="good"}', values: 85x6 }
      - { series: 'causeway_process_max_fds{instance="bad"}', values: 100x6 }
      - { series: 'causeway_process_max_fds{instance="good"}', values: 100x6 }
    promql_expr_test:
      - <<: *firing
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="CausewayFileDescriptorsLow", instance="bad"}', value: 1 }]

  - name: a key is cloned
    interval: 1m
    input_series:
      - { series: 'causeway_clients_clone_alarms{instance="bad"}', values: 1x6 }
      - { series: 'causeway_clients_clone_alarms{instance="good"}', values: 0 1 0x4 }
    promql_expr_test:
      - <<: *firing
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="CausewayClonedKey", instance="bad"}', value: 1 }]
