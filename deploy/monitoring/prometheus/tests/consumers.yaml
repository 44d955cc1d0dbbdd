# Run with `promtool test rules`. Node n1 has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-consumers]

tests:
  - name: SprawlGroupLagging
    interval: 1m
    input_series:
      - series: >-
          sprawl_group_lag_seconds{job="sprawl", instance="n1", group="billing", partition="0"}
        values: 600x15
      - series: >-
          sprawl_group_lag_seconds{job="sprawl", instance="n2", group="billing", partition="1"}
        values: 0x15
      - series: sprawl_group_lag_seconds{job="sprawl", instance="n2", group="search", partition="0"}
        values: 290x15
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlGroupLagging, exp_alerts: []}
      - eval_time: 12m
        alertname: SprawlGroupLagging
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, group: billing}
            exp_annotations:
              summary: "Group billing is 10m 0s behind"
              runbook_url: docs/operating/runbooks.md#sprawlgrouplagging

  - name: SprawlBacklogGrowing
    interval: 1m
    input_series:
      - series: sprawl_subscription_lag_messages{job="sprawl", subscription="growing"}
        values: 20000+100x40
      - series: sprawl_subscription_lag_messages{job="sprawl", subscription="draining"}
        values: 90000-100x40
      - series: sprawl_subscription_lag_messages{job="sprawl", subscription="small"}
        values: 0+100x40
      - series: sprawl_subscription_pending{job="sprawl", instance="n1", subscription="later"}
        values: 20000+100x40
      - series: sprawl_subscription_lag_messages{job="sprawl", instance="n1", subscription="later"}
        values: 0x40
    alert_rule_test:
      - {eval_time: 29m, alertname: SprawlBacklogGrowing, exp_alerts: []}
      - eval_time: 35m
        alertname: SprawlBacklogGrowing
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, subscription: growing}
            exp_annotations:
              summary: "The backlog of growing keeps growing"
              runbook_url: docs/operating/runbooks.md#sprawlbackloggrowing

  - name: SprawlMessagesDeadLettered
    interval: 1m
    input_series:
      - series: sprawl_dead_lettered_total{job="sprawl", instance="n1"}
        values: 3x4 4x30
      - series: sprawl_dead_lettered_total{job="sprawl", instance="n2"}
        values: 3x35
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlMessagesDeadLettered, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlMessagesDeadLettered
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "sprawl moved messages to a dead-letter topic"
              runbook_url: docs/operating/runbooks.md#sprawlmessagesdeadlettered
      - {eval_time: 25m, alertname: SprawlMessagesDeadLettered, exp_alerts: []}

  - name: SprawlDeadLetteringFails
    interval: 1m
    input_series:
      - series: sprawl_dead_letter_failures_total{job="sprawl", instance="n1"}
        values: 0+60x40
      - series: sprawl_dead_letter_failures_total{job="sprawl", instance="n2"}
        values: 0 0 9x38
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlDeadLetteringFails, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlDeadLetteringFails
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 cannot store dead letters"
              runbook_url: docs/operating/runbooks.md#sprawldeadletteringfails
