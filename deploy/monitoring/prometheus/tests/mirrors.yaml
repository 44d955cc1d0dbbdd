# Run with `promtool test rules`. The mirror `dr` has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-mirrors]

tests:
  - name: SprawlMirrorFailed
    interval: 1m
    input_series:
      # The reporting node changes from n1 to n2.
      - series: sprawl_mirror_failed{job="sprawl", instance="n1", mirror="dr"}
        values: 1x2 stale
      - series: sprawl_mirror_failed{job="sprawl", instance="n2", mirror="dr"}
        values: _x3 1x17
      - series: sprawl_mirror_failed{job="sprawl", instance="n2", mirror="other"}
        values: 0x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlMirrorFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlMirrorFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, mirror: dr}
            exp_annotations:
              summary: "Mirror dr of sprawl has failed"
              runbook_url: docs/operating/runbooks.md#sprawlmirrorfailed

  - name: SprawlMirrorLagging
    interval: 1m
    input_series:
      - series: sprawl_mirror_lag_seconds{job="sprawl", instance="n1", mirror="dr", topic="a"}
        values: 0+60x20
      - series: sprawl_mirror_lag_seconds{job="sprawl", instance="n1", mirror="dr", topic="b"}
        values: 0x20
      # A short outage.
      - series: sprawl_mirror_lag_seconds{job="sprawl", instance="n1", mirror="other", topic="c"}
        values: 1x5 120 180 240 1x12
    alert_rule_test:
      - {eval_time: 6m, alertname: SprawlMirrorLagging, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlMirrorLagging
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, mirror: dr}
            exp_annotations:
              summary: "Mirror dr of sprawl is over a minute behind"
              runbook_url: docs/operating/runbooks.md#sprawlmirrorlagging

  - name: SprawlSwitchoverStuck
    interval: 1m
    input_series:
      - series: sprawl_mirror_switchovers_stuck{job="sprawl", instance="n1"}
        values: 1x20
      - series: sprawl_mirror_switchovers_stuck{job="other", instance="n1"}
        values: 0x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlSwitchoverStuck, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlSwitchoverStuck
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl}
            exp_annotations:
              summary: "A switchover of sprawl is stuck"
              runbook_url: docs/operating/runbooks.md#sprawlswitchoverstuck
