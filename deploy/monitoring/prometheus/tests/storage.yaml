# Run with `promtool test rules`. Node n1 has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-storage]

tests:
  - name: SprawlDiskFull
    interval: 1m
    input_series:
      - series: sprawl_disk_full{job="sprawl", instance="n1"}
        values: 1x5 0x5
      - series: sprawl_disk_full{job="sprawl", instance="n2"}
        values: 0x11
    alert_rule_test:
      - {eval_time: 0m, alertname: SprawlDiskFull, exp_alerts: []}
      - eval_time: 3m
        alertname: SprawlDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 rejects publishes because its disk is full"
              runbook_url: docs/operating/runbooks.md#sprawldiskfull
      - {eval_time: 8m, alertname: SprawlDiskFull, exp_alerts: []}

  - name: SprawlDiskStalled
    interval: 1m
    input_series:
      - series: sprawl_disk_wait_seconds{job="sprawl", instance="n1"}
        values: 0 12 0 30+60x5
    alert_rule_test:
      - {eval_time: 2m, alertname: SprawlDiskStalled, exp_alerts: []}
      - eval_time: 5m
        alertname: SprawlDiskStalled
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "The disk of n1 hangs"
              runbook_url: docs/operating/runbooks.md#sprawldiskstalled

  - name: SprawlDiskAlmostFull
    interval: 1m
    input_series:
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n1"}
        values: 100x10
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n2"}
        values: 100x10
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n1"}
        values: 15x10
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n2"}
        values: 21x10
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlDiskAlmostFull, exp_alerts: []}
      - eval_time: 7m
        alertname: SprawlDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is 85% full"
              runbook_url: docs/operating/runbooks.md#sprawldiskalmostfull

  - name: SprawlDiskAlmostFull at --disk-max-size
    interval: 1m
    input_series:
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n1"}
        values: 1000x10
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n2"}
        values: 1000x10
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n1"}
        values: 900x10
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n2"}
        values: 900x10
      - series: sprawl_data_bytes{job="sprawl", instance="n1"}
        values: 82x10
      - series: sprawl_data_bytes{job="sprawl", instance="n2"}
        values: 50x10
      - series: sprawl_data_limit_bytes{job="sprawl", instance="n1"}
        values: 100x10
      - series: sprawl_data_limit_bytes{job="sprawl", instance="n2"}
        values: 100x10
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlDiskAlmostFull, exp_alerts: []}
      - eval_time: 7m
        alertname: SprawlDiskAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "The disk of n1 is 82% full"
              runbook_url: docs/operating/runbooks.md#sprawldiskalmostfull

  - name: SprawlDiskFillingUp
    interval: 1m
    input_series:
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n1"}
        values: 1000x60
      - series: sprawl_disk_total_bytes{job="sprawl", instance="n2"}
        values: 1000x60
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n1"}
        values: 450-2x60
      - series: sprawl_disk_available_bytes{job="sprawl", instance="n2"}
        values: 300x60
    alert_rule_test:
      - {eval_time: 29m, alertname: SprawlDiskFillingUp, exp_alerts: []}
      - eval_time: 40m
        alertname: SprawlDiskFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "The disk of n1 will be full within 4 hours"
              runbook_url: docs/operating/runbooks.md#sprawldiskfillingup

  - name: SprawlPartitionCorrupt
    interval: 1m
    input_series:
      - series: sprawl_partitions_damaged{job="sprawl", instance="n1"}
        values: 2x9 0x5
      - series: sprawl_partitions_damaged{job="sprawl", instance="n2"}
        values: 0x15
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlPartitionCorrupt, exp_alerts: []}
      - eval_time: 7m
        alertname: SprawlPartitionCorrupt
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Corrupt replicas on n1: 2"
              runbook_url: docs/operating/runbooks.md#sprawlpartitioncorrupt
      - {eval_time: 12m, alertname: SprawlPartitionCorrupt, exp_alerts: []}

  - name: SprawlEntriesDamaged and SprawlEntriesLost
    interval: 1m
    input_series:
      - series: sprawl_damaged_entries{job="sprawl", instance="n1"}
        values: 5x20 2x4 0x5
      - series: sprawl_lost_entries{job="sprawl", instance="n1"}
        values: 2x25 0x5
      - series: sprawl_damaged_entries{job="sprawl", instance="n2"}
        values: 9x5 0x25
      - series: sprawl_lost_entries{job="sprawl", instance="n2"}
        values: 0x31
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlEntriesDamaged, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlEntriesDamaged
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Entries that await repair on n1: 3"
              runbook_url: docs/operating/runbooks.md#sprawlentriesdamaged
      - {eval_time: 23m, alertname: SprawlEntriesDamaged, exp_alerts: []}
      - eval_time: 2m
        alertname: SprawlEntriesLost
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Entries on n1 without an intact copy: 2"
              runbook_url: docs/operating/runbooks.md#sprawlentrieslost
      - {eval_time: 28m, alertname: SprawlEntriesLost, exp_alerts: []}

  - name: SprawlCorruptReads
    interval: 1m
    input_series:
      - series: sprawl_unreadable_total{job="sprawl", instance="n1"}
        values: 3x4 4x30
      - series: sprawl_unreadable_total{job="sprawl", instance="n2"}
        values: 3x35
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlCorruptReads, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlCorruptReads
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 read a corrupt entry"
              runbook_url: docs/operating/runbooks.md#sprawlcorruptreads
      - {eval_time: 25m, alertname: SprawlCorruptReads, exp_alerts: []}

  - name: SprawlArchiveFailing
    interval: 1m
    input_series:
      - series: sprawl_archive_failing{job="sprawl", instance="n1"}
        values: 3x19 0x5
      - series: sprawl_archive_failing{job="sprawl", instance="n2"}
        values: 0x25
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlArchiveFailing, exp_alerts: []}
      - eval_time: 17m
        alertname: SprawlArchiveFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 cannot upload to the object store"
              runbook_url: docs/operating/runbooks.md#sprawlarchivefailing
      - {eval_time: 22m, alertname: SprawlArchiveFailing, exp_alerts: []}

  - name: SprawlRetentionBlocked
    interval: 1m
    input_series:
      - series: sprawl_retention_blocked_total{job="sprawl", instance="n1"}
        values: 0+60x40
      - series: sprawl_retention_blocked_total{job="sprawl", instance="n2"}
        values: 0 0 9x38
    alert_rule_test:
      - {eval_time: 29m, alertname: SprawlRetentionBlocked, exp_alerts: []}
      - eval_time: 36m
        alertname: SprawlRetentionBlocked
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "Delayed messages block retention on n1"
              runbook_url: docs/operating/runbooks.md#sprawlretentionblocked
