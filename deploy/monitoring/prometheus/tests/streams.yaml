# Run with `promtool test rules`. The job `sprawl` has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-streams]

tests:
  - name: SprawlSqlJobFailed
    interval: 1m
    input_series:
      # Leadership moves from n1 to n2.
      - series: sprawl_sql_failed_jobs{job="sprawl", instance="n1"}
        values: 1x2 0x17
      - series: sprawl_sql_failed_jobs{job="sprawl", instance="n2"}
        values: 0x2 1x17
      - series: sprawl_sql_failed_jobs{job="other", instance="n3"}
        values: 0x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlSqlJobFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlSqlJobFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A SQL job of sprawl has failed"
              runbook_url: docs/operating/runbooks.md#sprawlsqljobfailed

  - name: SprawlConnectorFailed
    interval: 1m
    input_series:
      # Leadership moves from n1 to n2.
      - series: sprawl_connectors{job="sprawl", instance="n1", status="failed"}
        values: 1x2 0x17
      - series: sprawl_connectors{job="sprawl", instance="n2", status="failed"}
        values: 0x2 1x17
      - series: sprawl_connectors{job="other", instance="n3", status="failed"}
        values: 0x20
      - series: sprawl_connectors{job="other", instance="n3", status="running"}
        values: 2x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlConnectorFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlConnectorFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A connector of sprawl has failed"
              runbook_url: docs/operating/runbooks.md#sprawlconnectorfailed

  - name: SprawlConnectorRetrying
    interval: 1m
    input_series:
      # Leadership moves from n1 to n2.
      - series: sprawl_connectors{job="sprawl", instance="n1", status="retrying"}
        values: 1x2 0x17
      - series: sprawl_connectors{job="sprawl", instance="n2", status="retrying"}
        values: 0x2 1x17
      - series: sprawl_connectors{job="other", instance="n3", status="retrying"}
        values: 0x20
      - series: sprawl_connectors{job="other", instance="n3", status="running"}
        values: 2x20
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlConnectorRetrying, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlConnectorRetrying
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A connector of sprawl makes no progress"
              runbook_url: docs/operating/runbooks.md#sprawlconnectorretrying

  - name: SprawlConnectorDegraded
    interval: 1m
    input_series:
      # Leadership moves from n1 to n2, and the connector recovers after ten minutes.
      - series: sprawl_connectors{job="sprawl", instance="n1", status="degraded"}
        values: 1x2 0x17
      - series: sprawl_connectors{job="sprawl", instance="n2", status="degraded"}
        values: 0x2 1x7 0x9
      - series: sprawl_connectors{job="other", instance="n3", status="degraded"}
        values: 0x20
      - series: sprawl_connectors{job="other", instance="n3", status="running"}
        values: 2x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlConnectorDegraded, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlConnectorDegraded
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "Messages of a connector of sprawl end as dead letters"
              runbook_url: docs/operating/runbooks.md#sprawlconnectordegraded
      - {eval_time: 12m, alertname: SprawlConnectorDegraded, exp_alerts: []}

  - name: SprawlSqlJobStalled
    interval: 1m
    input_series:
      # Leadership moves from n1 to n2.
      - series: sprawl_sql_stalled_jobs{job="sprawl", instance="n1"}
        values: 1x2 0x17
      - series: sprawl_sql_stalled_jobs{job="sprawl", instance="n2"}
        values: 0x2 1x17
      - series: sprawl_sql_stalled_jobs{job="other", instance="n3"}
        values: 1x9 0x10
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlSqlJobStalled, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlSqlJobStalled
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A SQL job of sprawl makes no progress"
              runbook_url: docs/operating/runbooks.md#sprawlsqljobstalled

  - name: a consumer stalls
    interval: 1m
    input_series:
      - series: sprawl_warnings{job="sprawl", instance="n1", kind="consumer_stalled"}
        values: 0x4 1x10
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlWarningActive, exp_alerts: []}
      - eval_time: 7m
        alertname: SprawlWarningActive
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, kind: consumer_stalled}
            exp_annotations:
              summary: "sprawl reports consumer_stalled"
              runbook_url: docs/operating/runbooks.md#sprawlwarningactive
  - name: a job stays suspended
    interval: 1m
    input_series:
      - series: sprawl_actors_suspended{job="sprawl", instance="n1", kind="job", cause="quota"}
        values: 1x20
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlActorSuspended, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlActorSuspended
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, kind: job}
            exp_annotations:
              summary: "A job of sprawl is suspended"
              runbook_url: docs/operating/runbooks.md#sprawlactorsuspended
