# Recording rules. alerts.yaml needs them. A cluster is one job, in one namespace if there is any.
groups:
  - name: sprawl-recording
    rules:
      # Other jobs are recognized by their metrics, so the rules work with any job name.
      - record: instance:sprawl_up
        expr: up{job="sprawl"} or (up and on (namespace, job) last_over_time(sprawl_node[1d]))
      # The usage of the file system or of --disk-max-size, whichever is higher.
      - record: instance:sprawl_disk_usage:ratio
        expr: |
          sprawl_data_bytes / sprawl_data_limit_bytes
            > 1 - sprawl_disk_available_bytes / sprawl_disk_total_bytes
          or 1 - sprawl_disk_available_bytes / sprawl_disk_total_bytes
      - record: instance:sprawl_memory_usage:ratio
        expr: sprawl_host_memory_used_bytes / sprawl_host_memory_total_bytes

      # A node that is cut off from the controller has stale metadata, and is ignored.
      - record: job:sprawl_partitions_leaderless:max
        expr: max by (namespace, job) (sprawl_partitions_leaderless and sprawl_raft_has_leader == 1)
      - record: job:sprawl_partitions_under_replicated:max
        expr: |
          max by (namespace, job) (
            sprawl_partitions_under_replicated and sprawl_raft_has_leader == 1
          )

      - record: job:sprawl_published:rate5m
        expr: sum by (namespace, job) (rate(sprawl_published_total[5m]))
      - record: job:sprawl_published_bytes:rate5m
        expr: sum by (namespace, job) (rate(sprawl_published_bytes_total[5m]))
      - record: job:sprawl_delivered:rate5m
        expr: sum by (namespace, job) (rate(sprawl_delivered_total[5m]))
      - record: job_topic:sprawl_topic_published:rate5m
        expr: sum by (namespace, job, topic) (rate(sprawl_topic_published_total[5m]))

      # Probes and scrapes are not client traffic.
      - record: job:sprawl_http_requests:rate5m
        expr: |
          sum by (namespace, job) (
            rate(sprawl_http_requests_total{route!~"/health.*|/metrics"}[5m])
          )
      - record: job:sprawl_http_errors:ratio_rate5m
        expr: |
          (
            sum by (namespace, job) (
              rate(sprawl_http_requests_total{route!~"/health.*|/metrics", status=~"5.."}[5m])
            )
            or 0 * job:sprawl_http_requests:rate5m
          ) / (job:sprawl_http_requests:rate5m > 0)
      - record: job_route:sprawl_http_request_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (namespace, job, route, le) (
            rate(sprawl_http_request_duration_seconds_bucket[5m])
          ))

      - record: job_subscription:sprawl_subscription_pending:sum
        expr: sum by (namespace, job, subscription) (sprawl_subscription_pending)
      - record: job_subscription:sprawl_subscription_lag_messages:sum
        expr: sum by (namespace, job, subscription) (sprawl_subscription_lag_messages)
      - record: job_group:sprawl_group_lag_messages:sum
        expr: sum by (namespace, job, group) (sprawl_group_lag_messages)
      - record: job_group:sprawl_group_lag_seconds:max
        expr: max by (namespace, job, group) (sprawl_group_lag_seconds)
