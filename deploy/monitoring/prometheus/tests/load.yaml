# Run with `promtool test rules`. Node n1 has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-load]

tests:
  - name: SprawlOverloaded
    interval: 1m
    input_series:
      - series: sprawl_load_level{job="sprawl", instance="n1"}
        values: 2x10
      - series: sprawl_load_level{job="sprawl", instance="n2"}
        values: 1x10
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlOverloaded, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 is overloaded"
              runbook_url: docs/operating/runbooks.md#sprawloverloaded

  - name: SprawlCommitsSlow
    interval: 1m
    input_series:
      - series: sprawl_commit_seconds{job="sprawl", instance="n1"}
        values: 0.8x14 0.4x5
      - series: sprawl_commit_seconds{job="sprawl", instance="n2"}
        values: 0.4x20
      - series: sprawl_commit_seconds{job="sprawl", instance="idle"}
        values: 0.8x20
      - series: sprawl_published_total{job="sprawl", instance="idle"}
        values: 7x20
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlCommitsSlow, exp_alerts: []}
      - eval_time: 12m
        alertname: SprawlCommitsSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Commits on n1 take 800ms"
              runbook_url: docs/operating/runbooks.md#sprawlcommitsslow
      - {eval_time: 17m, alertname: SprawlCommitsSlow, exp_alerts: []}

  - name: SprawlOutcomesUnknown
    interval: 1m
    input_series:
      - series: sprawl_unknown_total{job="sprawl", instance="n1"}
        values: 0+60x40
      - series: sprawl_unknown_total{job="sprawl", instance="n2"}
        values: 0 0 9x38
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlOutcomesUnknown, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlOutcomesUnknown
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Requests to n1 time out with an unknown outcome"
              runbook_url: docs/operating/runbooks.md#sprawloutcomesunknown

  - name: SprawlHttpErrors
    interval: 1m
    input_series:
      - series: >-
          sprawl_http_requests_total{job="sprawl", instance="n1", route="/publish", status="200"}
        values: 0+540x20
      - series: >-
          sprawl_http_requests_total{job="sprawl", instance="n1", route="/publish", status="503"}
        values: 0+60x20
      - series: >-
          sprawl_http_requests_total{job="sprawl", instance="n1",
          route="/health/ready", status="503"}
        values: 0+600x20
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlHttpErrors, exp_alerts: []}
      - eval_time: 15m
        alertname: SprawlHttpErrors
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "10% of the requests to sprawl fail"
              runbook_url: docs/operating/runbooks.md#sprawlhttperrors

  - name: SprawlMemoryHigh
    interval: 1m
    input_series:
      - series: sprawl_host_memory_total_bytes{job="sprawl", instance="n1"}
        values: 100x20
      - series: sprawl_host_memory_total_bytes{job="sprawl", instance="n2"}
        values: 100x20
      - series: sprawl_host_memory_used_bytes{job="sprawl", instance="n1"}
        values: 95x20
      - series: sprawl_host_memory_used_bytes{job="sprawl", instance="n2"}
        values: 89x20
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlMemoryHigh, exp_alerts: []}
      - eval_time: 17m
        alertname: SprawlMemoryHigh
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 uses 95% of its memory"
              runbook_url: docs/operating/runbooks.md#sprawlmemoryhigh

  - name: SprawlMemoryRejections
    interval: 30s
    input_series:
      - series: sprawl_memory_rejections_total{job="sprawl", instance="n1"}
        values: 0+5x20
      - series: sprawl_memory_rejections_total{job="sprawl", instance="n2"}
        values: 0 9x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlMemoryRejections, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlMemoryRejections
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 rejects requests for lack of memory"
              runbook_url: docs/operating/runbooks.md#sprawlmemoryrejections

  - name: SprawlScaleUpAdvised
    interval: 1m
    input_series:
      - series: sprawl_recommended_nodes{job="sprawl", instance="n1"}
        values: 3x19 5x20
      - series: sprawl_recommended_nodes{job="sprawl", instance="n2"}
        values: 3x40
      - series: sprawl_cluster_nodes{job="sprawl", instance="n1"}
        values: 3x40
      - series: sprawl_cluster_nodes{job="sprawl", instance="n2"}
        values: 3x40
    alert_rule_test:
      - {eval_time: 19m, alertname: SprawlScaleUpAdvised, exp_alerts: []}
      - {eval_time: 34m, alertname: SprawlScaleUpAdvised, exp_alerts: []}
      - eval_time: 36m
        alertname: SprawlScaleUpAdvised
        exp_alerts:
          - exp_labels: {severity: info, job: sprawl}
            exp_annotations:
              summary: "sprawl should have 5 nodes"
              runbook_url: docs/operating/runbooks.md#sprawlscaleupadvised

  - name: SprawlHotPartitions
    interval: 1m
    input_series:
      - series: sprawl_hot_partitions{job="sprawl", instance="n1"}
        values: 0x4 1x40
      - series: sprawl_hot_partitions{job="sprawl", instance="n2"}
        values: 0x4 1x40
    alert_rule_test:
      - {eval_time: 34m, alertname: SprawlHotPartitions, exp_alerts: []}
      - eval_time: 36m
        alertname: SprawlHotPartitions
        exp_alerts:
          - exp_labels: {severity: info, job: sprawl}
            exp_annotations:
              summary: "Hot partitions in sprawl: 1"
              runbook_url: docs/operating/runbooks.md#sprawlhotpartitions

  - name: SprawlQuotaThrottling
    interval: 1m
    input_series:
      - series: >-
          sprawl_quota_throttled_total{job="sprawl", instance="n1",
          quota="logs", limit="max_topics"}
        values: 0+60x40
      - series: >-
          sprawl_quota_throttled_total{job="sprawl", instance="n2",
          quota="logs", limit="max_topics"}
        values: 0 0 9x38
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlQuotaThrottling, exp_alerts: []}
      - eval_time: 21m
        alertname: SprawlQuotaThrottling
        exp_alerts:
          - exp_labels: {severity: info, job: sprawl, quota: logs, limit: max_topics}
            exp_annotations:
              summary: "Quota logs throttles clients at max_topics"
              runbook_url: docs/operating/runbooks.md#sprawlquotathrottling
