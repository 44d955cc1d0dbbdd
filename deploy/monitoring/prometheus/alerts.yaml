# Alert rules. They need recording.yaml. Each alert has a section in docs/operating/runbooks.md.
# Severities: critical means that clients are or will soon be failing, warning needs attention
# within hours, and info is advice.
groups:
  - name: sprawl-availability
    rules:
      - alert: SprawlClusterDown
        expr: |
          max by (namespace, job) (instance:sprawl_up) == 0
          or max by (namespace, job) (last_over_time(sprawl_node[1h]))
            unless max by (namespace, job) (sprawl_node)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped"
          runbook_url: docs/operating/runbooks.md#sprawlclusterdown
      - alert: SprawlNodeDown
        expr: instance:sprawl_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook_url: docs/operating/runbooks.md#sprawlnodedown
      - alert: SprawlShardsUnresponsive
        expr: sprawl_shards_unresponsive > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A shard of {{ $labels.instance }} does not respond"
          runbook_url: docs/operating/runbooks.md#sprawlshardsunresponsive
      - alert: SprawlMembersMissing
        expr: |
          max by (namespace, job) (
            sprawl_cluster_nodes - ignoring (state) sprawl_members{state="healthy"}
          ) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node of {{ $labels.job }} cannot reach {{ $value }} of the others"
          runbook_url: docs/operating/runbooks.md#sprawlmembersmissing
      - alert: SprawlNoController
        expr: max by (namespace, job) (sprawl_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no controller"
          runbook_url: docs/operating/runbooks.md#sprawlnocontroller
      - alert: SprawlPartitionsLeaderless
        expr: job:sprawl_partitions_leaderless:max > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions without a leader in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsleaderless
      - alert: SprawlPartitionsUnwritable
        expr: |
          max by (namespace, job) (sprawl_partitions_unwritable and sprawl_raft_has_leader == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions that reject publishes in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsunwritable
      - alert: SprawlPartitionsUnderReplicated
        expr: job:sprawl_partitions_under_replicated:max > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Under-replicated partitions in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsunderreplicated
      - alert: SprawlNodeRestarting
        expr: resets(sprawl_uptime_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes"
          runbook_url: docs/operating/runbooks.md#sprawlnoderestarting
      - alert: SprawlForwardingRetries
        expr: rate(sprawl_call_retries_total[5m]) / rate(sprawl_calls_total[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps retrying requests to other nodes"
          runbook_url: docs/operating/runbooks.md#sprawlforwardingretries
      - alert: SprawlVersionsMixed
        expr: count by (namespace, job) (count by (namespace, job, version) (sprawl_node)) > 1
        for: 4h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} runs {{ $value }} versions"
          runbook_url: docs/operating/runbooks.md#sprawlversionsmixed

  - name: sprawl-storage
    rules:
      - alert: SprawlDiskFull
        expr: sprawl_disk_full > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects publishes because its disk is full"
          runbook_url: docs/operating/runbooks.md#sprawldiskfull
      - alert: SprawlDiskStalled
        expr: sprawl_disk_wait_seconds >= 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs"
          runbook_url: docs/operating/runbooks.md#sprawldiskstalled
      - alert: SprawlDiskAlmostFull
        expr: instance:sprawl_disk_usage:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          runbook_url: docs/operating/runbooks.md#sprawldiskalmostfull
      - alert: SprawlDiskFillingUp
        expr: |
          instance:sprawl_disk_usage:ratio > 0.5
          and predict_linear(instance:sprawl_disk_usage:ratio[1h], 4 * 3600) > 0.9
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          runbook_url: docs/operating/runbooks.md#sprawldiskfillingup
      - alert: SprawlPartitionCorrupt
        expr: sprawl_partitions_damaged > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Corrupt replicas on {{ $labels.instance }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitioncorrupt
      - alert: SprawlEntriesDamaged
        expr: sprawl_damaged_entries - sprawl_lost_entries > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Entries that await repair on {{ $labels.instance }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlentriesdamaged
      - alert: SprawlEntriesLost
        expr: sprawl_lost_entries > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Entries on {{ $labels.instance }} without an intact copy: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlentrieslost
      - alert: SprawlCorruptReads
        expr: increase(sprawl_unreadable_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} read a corrupt entry"
          runbook_url: docs/operating/runbooks.md#sprawlcorruptreads
      - alert: SprawlArchiveFailing
        expr: sprawl_archive_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot upload to the object store"
          runbook_url: docs/operating/runbooks.md#sprawlarchivefailing
      - alert: SprawlRetentionBlocked
        expr: rate(sprawl_retention_blocked_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Delayed messages block retention on {{ $labels.instance }}"
          runbook_url: docs/operating/runbooks.md#sprawlretentionblocked

  - name: sprawl-load
    rules:
      - alert: SprawlOverloaded
        expr: sprawl_load_level >= 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          runbook_url: docs/operating/runbooks.md#sprawloverloaded
      # An idle node keeps reporting the latency of its last commits.
      - alert: SprawlCommitsSlow
        expr: sprawl_commit_seconds > 0.5 unless rate(sprawl_published_total[5m]) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook_url: docs/operating/runbooks.md#sprawlcommitsslow
      - alert: SprawlOutcomesUnknown
        expr: rate(sprawl_unknown_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests to {{ $labels.instance }} time out with an unknown outcome"
          runbook_url: docs/operating/runbooks.md#sprawloutcomesunknown
      - alert: SprawlHttpErrors
        expr: job:sprawl_http_errors:ratio_rate5m > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail"
          runbook_url: docs/operating/runbooks.md#sprawlhttperrors
      - alert: SprawlMemoryHigh
        expr: instance:sprawl_memory_usage:ratio > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          runbook_url: docs/operating/runbooks.md#sprawlmemoryhigh
      - alert: SprawlMemoryRejections
        expr: rate(sprawl_memory_rejections_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects requests for lack of memory"
          runbook_url: docs/operating/runbooks.md#sprawlmemoryrejections
      - alert: SprawlScaleUpAdvised
        expr: max by (namespace, job) (sprawl_recommended_nodes > sprawl_cluster_nodes)
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} should have {{ $value }} nodes"
          runbook_url: docs/operating/runbooks.md#sprawlscaleupadvised
      - alert: SprawlHotPartitions
        expr: max by (namespace, job) (sprawl_hot_partitions) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Hot partitions in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlhotpartitions
      - alert: SprawlQuotaThrottling
        expr: sum by (namespace, job, quota, limit) (rate(sprawl_quota_throttled_total[5m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Quota {{ $labels.quota }} throttles clients at {{ $labels.limit }}"
          runbook_url: docs/operating/runbooks.md#sprawlquotathrottling

  - name: sprawl-consumers
    rules:
      - alert: SprawlGroupLagging
        expr: job_group:sprawl_group_lag_seconds:max > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind"
          runbook_url: docs/operating/runbooks.md#sprawlgrouplagging
      - alert: SprawlWarningActive
        expr: max by (namespace, job, kind) (sprawl_warnings) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} reports {{ $labels.kind }}"
          runbook_url: docs/operating/runbooks.md#sprawlwarningactive
      - alert: SprawlBacklogGrowing
        expr: |
          job_subscription:sprawl_subscription_lag_messages:sum > 10000
          and deriv(job_subscription:sprawl_subscription_lag_messages:sum[15m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.subscription }} keeps growing"
          runbook_url: docs/operating/runbooks.md#sprawlbackloggrowing
      - alert: SprawlMessagesDeadLettered
        expr: sum by (namespace, job) (increase(sprawl_dead_lettered_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} moved messages to a dead-letter topic"
          runbook_url: docs/operating/runbooks.md#sprawlmessagesdeadlettered
      - alert: SprawlDeadLetteringFails
        expr: rate(sprawl_dead_letter_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot store dead letters"
          runbook_url: docs/operating/runbooks.md#sprawldeadletteringfails

  - name: sprawl-streams
    rules:
      - alert: SprawlSqlJobFailed
        expr: sum by (namespace, job) (sprawl_sql_failed_jobs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A SQL job of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlsqljobfailed
      - alert: SprawlActorSuspended
        expr: max by (namespace, job, kind) (sprawl_actors_suspended) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} of {{ $labels.job }} is suspended"
          runbook_url: docs/operating/runbooks.md#sprawlactorsuspended
      - alert: SprawlConnectorFailed
        expr: sum by (namespace, job) (sprawl_connectors{status="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A connector of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlconnectorfailed
      - alert: SprawlConnectorRetrying
        expr: sum by (namespace, job) (sprawl_connectors{status="retrying"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A connector of {{ $labels.job }} makes no progress"
          runbook_url: docs/operating/runbooks.md#sprawlconnectorretrying

  - name: sprawl-mirrors
    rules:
      - alert: SprawlMirrorFailed
        expr: max by (namespace, job, mirror) (sprawl_mirror_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlmirrorfailed
      - alert: SprawlMirrorLagging
        expr: max by (namespace, job, mirror) (sprawl_mirror_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.job }} is over a minute behind"
          runbook_url: docs/operating/runbooks.md#sprawlmirrorlagging
      - alert: SprawlSwitchoverStuck
        expr: max by (namespace, job) (sprawl_mirror_switchovers_stuck) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A switchover of {{ $labels.job }} is stuck"
          runbook_url: docs/operating/runbooks.md#sprawlswitchoverstuck

  - name: sprawl-backups
    rules:
      - alert: SprawlBackupOld
        expr: time() - max by (namespace, job) (sprawl_backup_timestamp_seconds > 0) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than 26 hours old"
          runbook_url: docs/operating/runbooks.md#sprawlbackupold
      - alert: SprawlBackupScheduleFailing
        expr: max by (namespace, job) (sprawl_backup_schedules_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A backup schedule of {{ $labels.job }} is failing"
          runbook_url: docs/operating/runbooks.md#sprawlbackupschedulefailing

  - name: sprawl-security
    rules:
      # A short-lived certificate alerts only once its renewal is overdue. With `unless`, the fixed
      # limits still apply to older nodes, which export no lifetime.
      - alert: SprawlCertificateExpiring
        expr: |
          (
            sprawl_tls_certificate_expiry_seconds - time() < 14 * 86400
            unless sprawl_tls_certificate_expiry_seconds - time()
              > sprawl_tls_certificate_lifetime_seconds / 5
          ) or (
            sprawl_tls_ca_expiry_seconds - time() < 14 * 86400
            unless sprawl_tls_ca_expiry_seconds - time() > sprawl_tls_ca_lifetime_seconds / 5
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            A {{ $labels.listener }} certificate or CA of {{ $labels.instance }} expires soon
          runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiring
      - alert: SprawlCertificateExpiryImminent
        expr: |
          (
            sprawl_tls_certificate_expiry_seconds - time() < 86400
            unless sprawl_tls_certificate_expiry_seconds - time()
              > sprawl_tls_certificate_lifetime_seconds / 10
          ) or (
            sprawl_tls_ca_expiry_seconds - time() < 86400
            unless sprawl_tls_ca_expiry_seconds - time() > sprawl_tls_ca_lifetime_seconds / 10
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            A {{ $labels.listener }} certificate or CA of {{ $labels.instance }}
            has under a day left
          runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiryimminent
      - alert: SprawlSecretReloadFailed
        expr: |
          sum without (listener) (increase(sprawl_tls_reload_failures_total[1h])) > 0
          or increase(sprawl_cluster_key_reload_failures_total[1h]) > 0
          or increase(sprawl_encryption_reload_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected a changed certificate or key file"
          runbook_url: docs/operating/runbooks.md#sprawlsecretreloadfailed
      - alert: SprawlAuthenticationFailures
        expr: sum by (namespace, job) (rate(sprawl_authentication_failures_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} rejects many credentials"
          runbook_url: docs/operating/runbooks.md#sprawlauthenticationfailures
      - alert: SprawlIdentityProviderDown
        expr: sprawl_identity_provider_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its {{ $labels.provider }} provider"
          runbook_url: docs/operating/runbooks.md#sprawlidentityproviderdown
      - alert: SprawlAuditEventsDropped
        expr: increase(sprawl_audit_dropped_events_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped audit events"
          runbook_url: docs/operating/runbooks.md#sprawlauditeventsdropped
