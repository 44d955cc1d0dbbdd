# Alert rules. They need recording.yaml.
# The comment below each runbook_url is the alert's runbook, in Markdown. `make docs` writes it to
# docs/operating/runbooks.md, so its links are relative to that page.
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
          # If the nodes answer `sprawlctl diagnose`, only the scrape fails, and the Targets page of
          # Prometheus says why.
          #
          # **Fix.** Repair the scrape, or [start all nodes](repairs.md#all-nodes-have-crashed).
      - alert: SprawlNodeDown
        expr: instance:sprawl_up == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          runbook_url: docs/operating/runbooks.md#sprawlnodedown
          # Run `sprawlctl nodes` against another node. If this one is `healthy`, only the scrape
          # fails. Otherwise read its log.
          #
          # **Fix.** [Bring the node back](repairs.md#a-node-is-lost), because the cluster may not
          # tolerate another failure.
      - alert: SprawlShardsUnresponsive
        expr: sprawl_shards_unresponsive > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A shard of {{ $labels.instance }} does not respond"
          runbook_url: docs/operating/runbooks.md#sprawlshardsunresponsive
          # A shard of the node has not responded within 2 s. The node omits the metrics of its
          # shards, so their alerts cannot fire. Check the host's CPU, memory and disk.
          #
          # **Fix.** Reduce the load on the host, or restart the node.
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
          # Compare `sprawlctl -n URL nodes` on several nodes.
          #
          # **Fix.** Start the missing node, or repair the [network](cluster.md#network).
          # Decommission a node that will not return.
      - alert: SprawlNoController
        expr: max by (namespace, job) (sprawl_raft_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no controller"
          runbook_url: docs/operating/runbooks.md#sprawlnocontroller
          # Partitions cannot fail over until a majority of the voters reach each other.
          #
          # **Fix.** Start the stopped ones, or repair the network. Only if they can never start
          # again,
          # [recover from a survivor](repairs.md#a-majority-of-the-voters-is-permanently-lost),
          # which can lose data.
      - alert: SprawlPartitionsLeaderless
        expr: job:sprawl_partitions_leaderless:max > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions without a leader in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsleaderless
          # **Fix.** Start a node that holds an in-sync replica, as
          # `sprawlctl topics describe TOPIC` lists them. If none can return, follow
          # [A node is lost](repairs.md#a-node-is-lost).
      - alert: SprawlPartitionsUnwritable
        expr: |
          max by (namespace, job) (sprawl_partitions_unwritable and sprawl_raft_has_leader == 1) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Partitions that reject publishes in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsunwritable
          # Too few replicas are in sync.
          #
          # **Fix.** Start the nodes that `sprawlctl diagnose` names, or add others.
      - alert: SprawlPartitionsUnderReplicated
        expr: job:sprawl_partitions_under_replicated:max > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Under-replicated partitions in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitionsunderreplicated
          # Look for a node that is down or has a full disk. If the count is falling, new replicas
          # are already being copied.
          #
          # **Fix.** Start or replace the node. A higher `--copy-rate` speeds up the copying.
      - alert: SprawlNodeRestarting
        expr: resets(sprawl_uptime_seconds[30m]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in 30 minutes"
          runbook_url: docs/operating/runbooks.md#sprawlnoderestarting
          # Read the log before each start. If it ends without an error, the node was probably
          # killed for lack of memory, or by a liveness probe.
          #
          # **Fix.** Raise the [memory limit](memory.md), or follow
          # [The disk fails](repairs.md#the-disk-fails) or the remedy for the
          # [startup error](troubleshooting.md#startup-and-peer-errors).
      - alert: SprawlForwardingRetries
        expr: rate(sprawl_call_retries_total[5m]) / rate(sprawl_calls_total[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps retrying requests to other nodes"
          runbook_url: docs/operating/runbooks.md#sprawlforwardingretries
          # The node probably cannot reach some partition leaders. Look for `suspect` nodes in
          # `sprawlctl -n URL nodes`. If there are none, too many requests to one leader may be in
          # progress; long polls count too.
          #
          # **Fix.** Repair the network or relieve the overloaded leader.
      - alert: SprawlVersionsMixed
        expr: count by (namespace, job) (count by (namespace, job, version) (sprawl_node)) > 1
        for: 4h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} runs {{ $value }} versions"
          runbook_url: docs/operating/runbooks.md#sprawlversionsmixed
          # **Fix.** Finish the [upgrade](upgrade.md), because new features stay off until then. The
          # `version` label of `sprawl_node` shows the old nodes.

  - name: sprawl-storage
    rules:
      - alert: SprawlDiskFull
        expr: sprawl_disk_full > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects publishes because its disk is full"
          runbook_url: docs/operating/runbooks.md#sprawldiskfull
          # Find the largest topics with `sprawlctl topics`.
          #
          # **Fix.** Follow [The disk is full](repairs.md#the-disk-is-full).
      - alert: SprawlDiskStalled
        expr: sprawl_disk_wait_seconds >= 10
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs"
          runbook_url: docs/operating/runbooks.md#sprawldiskstalled
          # Look for I/O errors in the kernel's log.
          #
          # **Fix.** If you can repair the volume, the node catches up without a restart. Otherwise
          # stop it, and treat it as [lost](repairs.md#a-node-is-lost). Stop no other node
          # meanwhile.
      - alert: SprawlDiskAlmostFull
        expr: instance:sprawl_disk_usage:ratio > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          runbook_url: docs/operating/runbooks.md#sprawldiskalmostfull
          # Publishes are rejected at about 90%.
          #
          # **Fix.** If `sprawlctl -n URL store` shows files that are much larger than their live
          # bytes, run `sprawlctl -n URL store compact`. Otherwise enlarge the disk, add a node, or
          # shorten retention.
      - alert: SprawlDiskFillingUp
        expr: |
          instance:sprawl_disk_usage:ratio > 0.5
          and predict_linear(instance:sprawl_disk_usage:ratio[1h], 4 * 3600) > 0.9
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within 4 hours"
          runbook_url: docs/operating/runbooks.md#sprawldiskfillingup
          # Find the growing topics with `sprawlctl top --once`, and check that uploads keep up.
          #
          # **Fix.** Enlarge the disk, or set `retention_bytes` on those topics.
      - alert: SprawlPartitionCorrupt
        expr: sprawl_partitions_damaged > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Corrupt replicas on {{ $labels.instance }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlpartitioncorrupt
          # **Fix.** Follow [A partition is corrupt](repairs.md#a-partition-is-corrupt). Keep the
          # disk, because it may hold the last copy of other entries.
      - alert: SprawlEntriesDamaged
        expr: sprawl_damaged_entries - sprawl_lost_entries > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Entries that await repair on {{ $labels.instance }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlentriesdamaged
          # **Fix.** Start any node that is down, because it may have an intact copy. If
          # `sprawlctl -n URL store damage` keeps listing new entries,
          # [replace the disk](repairs.md#replace-disks).
      - alert: SprawlEntriesLost
        expr: sprawl_lost_entries > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Entries on {{ $labels.instance }} without an intact copy: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlentrieslost
          # **Fix.** [Salvage the entries](repairs.md#salvage-lost-entries), and publish the
          # messages again if their source still has them.
      - alert: SprawlCorruptReads
        expr: increase(sprawl_unreadable_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} read a corrupt entry"
          runbook_url: docs/operating/runbooks.md#sprawlcorruptreads
          # A cluster repairs the entry by itself, but the disk may be failing. Check the kernel's
          # log and the disk's SMART data.
          #
          # **Fix.** If the disk has errors, [replace it](repairs.md#replace-disks).
      - alert: SprawlArchiveFailing
        expr: sprawl_archive_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot upload to the object store"
          runbook_url: docs/operating/runbooks.md#sprawlarchivefailing
          # **Fix.**
          # [Restore access to the object store](troubleshooting.md#the-object-store-has-problems)
          # before the disks fill up.
      - alert: SprawlRetentionBlocked
        expr: rate(sprawl_retention_blocked_total[5m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Delayed messages block retention on {{ $labels.instance }}"
          runbook_url: docs/operating/runbooks.md#sprawlretentionblocked
          # A delayed message holds a partition above `retention_bytes`. Sprawl normally sets up to
          # 16 MiB of these aside, but cannot on a full disk or during an upgrade.
          #
          # **Fix.** Publish messages with long delays to a topic without a size limit.

  - name: sprawl-load
    rules:
      - alert: SprawlOverloaded
        expr: sprawl_load_level >= 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded"
          runbook_url: docs/operating/runbooks.md#sprawloverloaded
          # [Find the bottleneck](troubleshooting.md#the-node-is-overloaded).
          #
          # **Fix.** Publish in batches, give the heavy client a [quota](security/quotas.md), or add
          # nodes.
      # An idle node keeps reporting the latency of its last commits.
      - alert: SprawlCommitsSlow
        expr: sprawl_commit_seconds > 0.5 unless rate(sprawl_published_total[5m]) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook_url: docs/operating/runbooks.md#sprawlcommitsslow
          # If one node is slow, suspect its disk. If all are slow, check the network and the total
          # load.
          #
          # **Fix.** Use a disk with faster syncs, or add nodes.
      - alert: SprawlOutcomesUnknown
        expr: rate(sprawl_unknown_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests to {{ $labels.instance }} time out with an unknown outcome"
          runbook_url: docs/operating/runbooks.md#sprawloutcomesunknown
          # Look for a slow disk, or for followers that are down.
          #
          # **Fix.** Relieve or replace that node. The messages may or may not be stored, so clients
          # must retry with the same ids.
      - alert: SprawlHttpErrors
        expr: job:sprawl_http_errors:ratio_rate5m > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail"
          runbook_url: docs/operating/runbooks.md#sprawlhttperrors
          # Group `sprawl_http_requests_total` by `route` and `status`, and read the `detail` of a
          # failing response.
          #
          # **Fix.** Resolve the other alerts first, and then see
          # [Client errors](troubleshooting.md#client-errors).
      - alert: SprawlMemoryHigh
        expr: instance:sprawl_memory_usage:ratio > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          runbook_url: docs/operating/runbooks.md#sprawlmemoryhigh
          # **Fix.** If `sprawlctl -n URL memory` shows little use, other processes hold the host's
          # memory; set `--memory-limit` to the node's share. Otherwise add memory.
      - alert: SprawlMemoryRejections
        expr: rate(sprawl_memory_rejections_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects requests for lack of memory"
          runbook_url: docs/operating/runbooks.md#sprawlmemoryrejections
          # **Fix.** Reduce the [largest use of memory](memory.md#find-what-uses-the-memory), add
          # nodes, or raise `--memory-limit`.
      - alert: SprawlScaleUpAdvised
        expr: max by (namespace, job) (sprawl_recommended_nodes > sprawl_cluster_nodes)
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.job }} should have {{ $value }} nodes"
          runbook_url: docs/operating/runbooks.md#sprawlscaleupadvised
          # Read the reason in `sprawlctl ai recommendations`.
          #
          # **Fix.** Add nodes, or correct the [thresholds](prediction.md#thresholds).
      - alert: SprawlHotPartitions
        expr: max by (namespace, job) (sprawl_hot_partitions) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "Hot partitions in {{ $labels.job }}: {{ $value }}"
          runbook_url: docs/operating/runbooks.md#sprawlhotpartitions
          # `sprawlctl ai recommendations` names the topic.
          #
          # **Fix.** [Split the partition, or add others](../guide/partitions.md). Neither helps if
          # one key carries the load.
      - alert: SprawlQuotaThrottling
        expr: sum by (namespace, job, quota, limit) (rate(sprawl_quota_throttled_total[5m])) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Quota {{ $labels.quota }} throttles clients at {{ $labels.limit }}"
          runbook_url: docs/operating/runbooks.md#sprawlquotathrottling
          # Compare the limits with the usage in `sprawlctl quotas show NAME`.
          #
          # **Fix.** Slow the client down, or raise the limit.

  - name: sprawl-consumers
    rules:
      - alert: SprawlGroupLagging
        expr: job_group:sprawl_group_lag_seconds:max > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} is {{ $value | humanizeDuration }} behind"
          runbook_url: docs/operating/runbooks.md#sprawlgrouplagging
          # Run `sprawlctl offsets -g GROUP`.
          #
          # **Fix.** If all partitions lag, start more members, up to the number of partitions. If
          # only one lags, look for a failing message, or remove a stuck member with
          # `sprawlctl groups remove-member GROUP MEMBER`.
      - alert: SprawlWarningActive
        expr: max by (namespace, job, kind) (sprawl_warnings) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} reports {{ $labels.kind }}"
          runbook_url: docs/operating/runbooks.md#sprawlwarningactive
          # **Fix.** Run `sprawlctl warnings`, and apply the remedy that it prints for each
          # [warning](warnings.md).
      - alert: SprawlBacklogGrowing
        expr: |
          job_subscription:sprawl_subscription_lag_messages:sum > 10000
          and deriv(job_subscription:sprawl_subscription_lag_messages:sum[15m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The backlog of {{ $labels.subscription }} keeps growing"
          runbook_url: docs/operating/runbooks.md#sprawlbackloggrowing
          # **Fix.** Start more consumers, because retention deletes messages even if they are
          # unread. If the subscription is abandoned, delete it.
      - alert: SprawlMessagesDeadLettered
        expr: sum by (namespace, job) (increase(sprawl_dead_lettered_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} moved messages to a dead-letter topic"
          runbook_url: docs/operating/runbooks.md#sprawlmessagesdeadlettered
          # Read the reasons in `sprawlctl dead-letters list TOPIC`.
          #
          # **Fix.** Correct the consumer, then run `sprawlctl dead-letters redrive TOPIC`.
      - alert: SprawlDeadLetteringFails
        expr: rate(sprawl_dead_letter_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot store dead letters"
          runbook_url: docs/operating/runbooks.md#sprawldeadletteringfails
          # Look for a full disk, a leaderless dead-letter topic, or a cluster at `--max-topics`.
          #
          # **Fix.** Remove that cause. The messages stay pending, and the node keeps retrying.

  - name: sprawl-streams
    rules:
      - alert: SprawlSqlJobFailed
        expr: sum by (namespace, job) (sprawl_sql_failed_jobs) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A SQL job of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlsqljobfailed
          # Read the error in `sprawlctl jobs list`.
          #
          # **Fix.** Remove its cause, and resume the job before retention deletes its unread input.
      - alert: SprawlSqlJobStalled
        expr: sum by (namespace, job) (sprawl_sql_stalled_jobs) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A SQL job of {{ $labels.job }} makes no progress"
          runbook_url: docs/operating/runbooks.md#sprawlsqljobstalled
          # `/health` names the job, and its `waiting_for` gives the cause.
          #
          # **Fix.** Correct the job or its input before retention deletes the unread messages.
      - alert: SprawlActorSuspended
        expr: max by (namespace, job, kind) (sprawl_actors_suspended) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.kind }} of {{ $labels.job }} is suspended"
          runbook_url: docs/operating/runbooks.md#sprawlactorsuspended
          # An object is paused because its [owner](security/owners.md) lacks a grant or a quota,
          # which `sprawlctl owners list` names.
          #
          # **Fix.** Restore that, or take the object over, before retention deletes its unread
          # messages. If the revocation was intended, delete the object.
      - alert: SprawlConnectorFailed
        expr: sum by (namespace, job) (sprawl_connectors{status="failed"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A connector of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlconnectorfailed
          # Read the error in `sprawlctl connectors list`.
          #
          # **Fix.** Remove its cause, and run `sprawlctl connectors resume NAME`. If the error says
          # that input is gone, resuming accepts that loss. A stopped PostgreSQL source makes the
          # database keep its write-ahead log, which can fill its disk.
      - alert: SprawlConnectorRetrying
        expr: sum by (namespace, job) (sprawl_connectors{status="retrying"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A connector of {{ $labels.job }} makes no progress"
          runbook_url: docs/operating/runbooks.md#sprawlconnectorretrying
          # Read the error in `sprawlctl connectors list`.
          #
          # **Fix.** Make the destination reachable, and give every node the same
          # `--connector-allow` and secrets. The connector continues once the cause is gone.
      - alert: SprawlConnectorDegraded
        expr: sum by (namespace, job) (sprawl_connectors{status="degraded"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages of a connector of {{ $labels.job }} end as dead letters"
          runbook_url: docs/operating/runbooks.md#sprawlconnectordegraded
          # `sprawlctl connectors list` names the dead-letter topic, which has the reasons.
          #
          # **Fix.** Remove the cause. Then redrive a sink's dead letters, or purge a source's.

  - name: sprawl-mirrors
    rules:
      - alert: SprawlMirrorFailed
        expr: max by (namespace, job, mirror) (sprawl_mirror_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.job }} has failed"
          runbook_url: docs/operating/runbooks.md#sprawlmirrorfailed
          # **Fix.** Follow the [remedy for the error](regions.md#status). Until then, a failover
          # would lose the newer messages, and retention at the source may delete them.
      - alert: SprawlMirrorLagging
        expr: max by (namespace, job, mirror) (sprawl_mirror_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} of {{ $labels.job }} is over a minute behind"
          runbook_url: docs/operating/runbooks.md#sprawlmirrorlagging
          # A forced failover would lose the lag.
          #
          # **Fix.** If `sprawlctl mirror status NAME` shows `paused` or `retrying`, resume the
          # mirror or restore the link. Otherwise add bandwidth, or raise its `--rate-limit`. The
          # first copy of a large topic also raises this alert.
      - alert: SprawlSwitchoverStuck
        expr: max by (namespace, job) (sprawl_mirror_switchovers_stuck) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A switchover of {{ $labels.job }} is stuck"
          runbook_url: docs/operating/runbooks.md#sprawlswitchoverstuck
          # The topics may be writable in neither cluster.
          #
          # **Fix.** Restore the link between them, and the [switchover](regions.md#promotion)
          # finishes or rolls back. Repeat a failback that has stopped. If the source is lost,
          # [fail over](regions.md#fail-over).

  - name: sprawl-backups
    rules:
      - alert: SprawlBackupOld
        expr: time() - max by (namespace, job) (sprawl_backup_timestamp_seconds > 0) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is more than 26 hours old"
          runbook_url: docs/operating/runbooks.md#sprawlbackupold
          # **Fix.** Run `sprawlctl backup`, and create a [schedule](backup.md#schedules). A cluster
          # that has never made a backup does not raise this alert.
      - alert: SprawlBackupScheduleFailing
        expr: max by (namespace, job) (sprawl_backup_schedules_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A backup schedule of {{ $labels.job }} is failing"
          runbook_url: docs/operating/runbooks.md#sprawlbackupschedulefailing
          # Read the error in `sprawlctl backup operations`.
          #
          # **Fix.** Make the location writable from every node, or bring back the partition that
          # the error names.

  - name: sprawl-security
    rules:
      # A short-lived certificate alerts only once its renewal is overdue.
      - alert: SprawlCertificateExpiring
        expr: |
          (
            sprawl_tls_certificate_expiry_seconds - time() < 14 * 86400
            and sprawl_tls_certificate_expiry_seconds - time()
              <= sprawl_tls_certificate_lifetime_seconds / 5
          ) or (
            sprawl_tls_ca_expiry_seconds - time() < 14 * 86400
            and sprawl_tls_ca_expiry_seconds - time() <= sprawl_tls_ca_lifetime_seconds / 5
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            A {{ $labels.listener }} certificate or CA of {{ $labels.instance }} expires soon
          runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiring
          # **Fix.** [Renew the certificate or CA](security/tls.md#renewal) that
          # `sprawlctl -n URL diagnose` names. No restart is needed.
      - alert: SprawlCertificateExpiryImminent
        expr: |
          (
            sprawl_tls_certificate_expiry_seconds - time() < 86400
            and sprawl_tls_certificate_expiry_seconds - time()
              <= sprawl_tls_certificate_lifetime_seconds / 10
          ) or (
            sprawl_tls_ca_expiry_seconds - time() < 86400
            and sprawl_tls_ca_expiry_seconds - time() <= sprawl_tls_ca_lifetime_seconds / 10
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            A {{ $labels.listener }} certificate or CA of {{ $labels.instance }}
            has under a day left
          runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiryimminent
          # **Fix.** [Renew it](security/tls.md#renewal) now, or new connections will fail. If you
          # already have, check whether the node rejected the new files.
      - alert: SprawlSecretReloadFailed
        expr: |
          sum without (listener) (increase(sprawl_tls_reload_failures_total[1h])) > 0
          or increase(sprawl_cluster_key_reload_failures_total[1h]) > 0
          or increase(sprawl_encryption_reload_failures_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected a changed certificate or key file"
          runbook_url: docs/operating/runbooks.md#sprawlsecretreloadfailed
          # **Fix.** Correct the file that the node's log names. The node keeps its previous keys in
          # memory, but may not start again.
      - alert: SprawlAuthenticationFailures
        expr: sum by (namespace, job) (rate(sprawl_authentication_failures_total[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} rejects many credentials"
          runbook_url: docs/operating/runbooks.md#sprawlauthenticationfailures
          # Find the client's address with `sprawlctl audit --limit 100`.
          #
          # **Fix.** Give it a valid credential, or block it. Revoke a leaked token with
          # `sprawlctl tokens revoke NAME`.
      - alert: SprawlIdentityProviderDown
        expr: sprawl_identity_provider_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach its {{ $labels.provider }} provider"
          runbook_url: docs/operating/runbooks.md#sprawlidentityproviderdown
          # Run `sprawlctl -n URL diagnose` with a local user or token to see the cause.
          #
          # **Fix.** Restore the provider, or the route to it. The node then recovers by itself.
      - alert: SprawlAuditEventsDropped
        expr: increase(sprawl_audit_dropped_events_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped audit events"
          runbook_url: docs/operating/runbooks.md#sprawlauditeventsdropped
          # **Fix.** Make the topic `_audit` or the `--audit-file` writable again. Dropped events
          # cannot be recovered, but the other destination may have them.
