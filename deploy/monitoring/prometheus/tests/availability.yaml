# Run with `promtool test rules`. Node n1 has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-availability]

tests:
  - name: SprawlClusterDown
    interval: 1m
    input_series:
      - series: up{job="sprawl", instance="n1"}
        values: 1x4 0x10
      - series: up{job="sprawl", instance="n2"}
        values: 1x9 0x5
    alert_rule_test:
      - {eval_time: 8m, alertname: SprawlClusterDown, exp_alerts: []}
      - eval_time: 13m
        alertname: SprawlClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "No node of sprawl can be scraped"
              runbook_url: docs/operating/runbooks.md#sprawlclusterdown

  - name: SprawlClusterDown when the targets vanish
    interval: 1m
    input_series:
      - series: sprawl_node{job="sprawl", instance="n1"}
        values: 1x4 stale
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlClusterDown, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "No node of sprawl can be scraped"
              runbook_url: docs/operating/runbooks.md#sprawlclusterdown
      - {eval_time: 70m, alertname: SprawlClusterDown, exp_alerts: []}

  - name: SprawlNodeDown
    interval: 1m
    input_series:
      - series: up{job="sprawl", instance="n1"}
        values: 1x4 0x5 1x5
      - series: up{job="sprawl", instance="n2"}
        values: 1x16
    alert_rule_test:
      - {eval_time: 5m, alertname: SprawlNodeDown, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 cannot be scraped"
              runbook_url: docs/operating/runbooks.md#sprawlnodedown
      - {eval_time: 14m, alertname: SprawlNodeDown, exp_alerts: []}

  - name: SprawlNodeDown under another job name, and not for other software
    interval: 1m
    input_series:
      - series: up{job="prod", instance="n1"}
        values: 1x4 0x10
      - series: sprawl_node{job="prod", instance="n1"}
        values: 1x4 stale
      - series: up{job="postgres", instance="db"}
        values: 0x15
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlNodeDown, exp_alerts: []}
      - eval_time: 14m
        alertname: SprawlNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: prod, instance: n1}
            exp_annotations:
              summary: "n1 cannot be scraped"
              runbook_url: docs/operating/runbooks.md#sprawlnodedown

  - name: SprawlShardsUnresponsive
    interval: 1m
    input_series:
      - series: sprawl_shards_unresponsive{job="sprawl", instance="n1"}
        values: 0x4 1x5 0x5
    alert_rule_test:
      - {eval_time: 5m, alertname: SprawlShardsUnresponsive, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlShardsUnresponsive
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "A shard of n1 does not respond"
              runbook_url: docs/operating/runbooks.md#sprawlshardsunresponsive
      - {eval_time: 14m, alertname: SprawlShardsUnresponsive, exp_alerts: []}

  - name: SprawlMembersMissing
    interval: 1m
    input_series:
      - series: sprawl_cluster_nodes{job="sprawl", instance="n1"}
        values: 3x20
      - series: sprawl_cluster_nodes{job="sprawl", instance="n2"}
        values: 3x20
      - series: sprawl_members{job="sprawl", instance="n1", state="healthy"}
        values: 3 3 2x18
      - series: sprawl_members{job="sprawl", instance="n2", state="healthy"}
        values: 3x20
    alert_rule_test:
      - {eval_time: 1m, alertname: SprawlMembersMissing, exp_alerts: []}
      - {eval_time: 6m, alertname: SprawlMembersMissing, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlMembersMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A node of sprawl cannot reach 1 of the others"
              runbook_url: docs/operating/runbooks.md#sprawlmembersmissing

  - name: SprawlNoController
    interval: 1m
    input_series:
      - series: sprawl_raft_has_leader{job="sprawl", instance="n1"}
        values: 0x15
      - series: sprawl_raft_has_leader{job="sprawl", instance="n2"}
        values: 1x9 0x5
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlNoController, exp_alerts: []}
      - {eval_time: 10m, alertname: SprawlNoController, exp_alerts: []}
      - eval_time: 12m
        alertname: SprawlNoController
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "sprawl has no controller"
              runbook_url: docs/operating/runbooks.md#sprawlnocontroller

  - name: SprawlPartitionsUnwritable
    interval: 1m
    input_series:
      - series: sprawl_partitions_unwritable{job="sprawl", instance="n1"}
        values: 0x4 2x10
      - series: sprawl_partitions_unwritable{job="sprawl", instance="n2"}
        values: 7x15
      - series: sprawl_raft_has_leader{job="sprawl", instance="n1"}
        values: 1x15
      - series: sprawl_raft_has_leader{job="sprawl", instance="n2"}
        values: 0x15
    alert_rule_test:
      - {eval_time: 5m, alertname: SprawlPartitionsUnwritable, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlPartitionsUnwritable
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "Partitions that reject publishes in sprawl: 2"
              runbook_url: docs/operating/runbooks.md#sprawlpartitionsunwritable

  - name: SprawlPartitionsLeaderless
    interval: 1m
    input_series:
      - series: sprawl_partitions_leaderless{job="sprawl", instance="n1"}
        values: 0x4 2x10
      - series: sprawl_partitions_leaderless{job="sprawl", instance="n2"}
        values: 7x15
      - series: sprawl_raft_has_leader{job="sprawl", instance="n1"}
        values: 1x15
      - series: sprawl_raft_has_leader{job="sprawl", instance="n2"}
        values: 0x15
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlPartitionsLeaderless, exp_alerts: []}
      - {eval_time: 5m, alertname: SprawlPartitionsLeaderless, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlPartitionsLeaderless
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "Partitions without a leader in sprawl: 2"
              runbook_url: docs/operating/runbooks.md#sprawlpartitionsleaderless

  - name: SprawlPartitionsUnderReplicated
    interval: 1m
    input_series:
      - series: sprawl_partitions_under_replicated{job="sprawl", instance="n1"}
        values: 0x4 4x30
      - series: sprawl_partitions_under_replicated{job="sprawl", instance="n2"}
        values: 7x35
      - series: sprawl_raft_has_leader{job="sprawl", instance="n1"}
        values: 1x35
      - series: sprawl_raft_has_leader{job="sprawl", instance="n2"}
        values: 0x35
    alert_rule_test:
      - {eval_time: 19m, alertname: SprawlPartitionsUnderReplicated, exp_alerts: []}
      - eval_time: 22m
        alertname: SprawlPartitionsUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "Under-replicated partitions in sprawl: 4"
              runbook_url: docs/operating/runbooks.md#sprawlpartitionsunderreplicated

  - name: SprawlNodeRestarting
    interval: 1m
    input_series:
      - series: sprawl_uptime_seconds{job="sprawl", instance="n1"}
        values: 600 10 70 10 70 10+60x40
      - series: sprawl_uptime_seconds{job="sprawl", instance="n2"}
        values: 600 10+60x44
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlNodeRestarting, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlNodeRestarting
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 restarted 3 times in 30 minutes"
              runbook_url: docs/operating/runbooks.md#sprawlnoderestarting
      - {eval_time: 40m, alertname: SprawlNodeRestarting, exp_alerts: []}

  - name: SprawlForwardingRetries
    interval: 1m
    input_series:
      - series: sprawl_call_retries_total{job="sprawl", instance="n1"}
        values: 0+60x40
      - series: sprawl_call_retries_total{job="sprawl", instance="n2"}
        values: 0 0 9x38
      - series: sprawl_call_retries_total{job="sprawl", instance="n3"}
        values: 0+60x40
      - series: sprawl_calls_total{job="sprawl", instance="n1"}
        values: 0+600x40
      - series: sprawl_calls_total{job="sprawl", instance="n2"}
        values: 0 0 18x38
      - series: sprawl_calls_total{job="sprawl", instance="n3"}
        values: 0+6000x40
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlForwardingRetries, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlForwardingRetries
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 keeps retrying requests to other nodes"
              runbook_url: docs/operating/runbooks.md#sprawlforwardingretries

  - name: SprawlVersionsMixed
    interval: 1m
    input_series:
      - series: sprawl_node{job="sprawl", instance="n1", version="0.1.0"}
        values: 1x260
      - series: sprawl_node{job="sprawl", instance="n2", version="0.2.0"}
        values: 1x260
    alert_rule_test:
      - {eval_time: 239m, alertname: SprawlVersionsMixed, exp_alerts: []}
      - eval_time: 242m
        alertname: SprawlVersionsMixed
        exp_alerts:
          - exp_labels: {severity: info, job: sprawl}
            exp_annotations:
              summary: "sprawl runs 2 versions"
              runbook_url: docs/operating/runbooks.md#sprawlversionsmixed
