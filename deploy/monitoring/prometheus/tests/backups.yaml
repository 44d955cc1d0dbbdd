# Run with `promtool test rules`. The cluster `sprawl` has the problem; the others must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-backups]

tests:
  - name: SprawlBackupOld
    interval: 1m
    input_series:
      - series: sprawl_backup_timestamp_seconds{job="sprawl", instance="n1"}
        values: 60x1600
      - series: sprawl_backup_timestamp_seconds{job="never", instance="n1"}
        values: 0x1600
      - series: sprawl_backup_timestamp_seconds{job="daily", instance="n1"}
        values: 60x1440 86460x160
    alert_rule_test:
      - {eval_time: 26h, alertname: SprawlBackupOld, exp_alerts: []}
      - eval_time: 26h10m
        alertname: SprawlBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "The last backup of sprawl is more than 26 hours old"
              runbook_url: docs/operating/runbooks.md#sprawlbackupold

  - name: SprawlBackupScheduleFailing
    interval: 1m
    input_series:
      - series: sprawl_backup_schedules_failing{job="sprawl", instance="n1"}
        values: 1x20
      - series: sprawl_backup_schedules_failing{job="other", instance="n1"}
        values: 0x20
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlBackupScheduleFailing, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlBackupScheduleFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "A backup schedule of sprawl is failing"
              runbook_url: docs/operating/runbooks.md#sprawlbackupschedulefailing
