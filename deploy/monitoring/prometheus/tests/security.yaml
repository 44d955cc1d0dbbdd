# Run with `promtool test rules`. Node n1 has the problem; other series must not alert.
rule_files: [../recording.yaml, ../alerts.yaml]
evaluation_interval: 1m
group_eval_order: [sprawl-recording, sprawl-security]

tests:
  - name: SprawlCertificateExpiring
    interval: 1m
    input_series:
      - series: >-
          sprawl_tls_certificate_expiry_seconds{job="sprawl", instance="n1", listener="client"}
        values: 864000x20
      - series: >-
          sprawl_tls_certificate_lifetime_seconds{job="sprawl", instance="n1", listener="client"}
        values: 31536000x20
      - series: >-
          sprawl_tls_certificate_expiry_seconds{job="sprawl", instance="n2", listener="client"}
        values: 1300000x20
      - series: >-
          sprawl_tls_certificate_lifetime_seconds{job="sprawl", instance="n2", listener="client"}
        values: 31536000x20
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlCertificateExpiring, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1, listener: client}
            exp_annotations:
              summary: "A client certificate or CA of n1 expires soon"
              runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiring

  - name: SprawlCertificateExpiring for a CA
    interval: 1m
    input_series:
      - series: sprawl_tls_ca_expiry_seconds{job="sprawl", instance="n1", listener="peer"}
        values: 864000x20
      - series: sprawl_tls_ca_lifetime_seconds{job="sprawl", instance="n1", listener="peer"}
        values: 31536000x20
      - series: sprawl_tls_ca_expiry_seconds{job="sprawl", instance="n2", listener="peer"}
        values: 1300000x20
      - series: sprawl_tls_ca_lifetime_seconds{job="sprawl", instance="n2", listener="peer"}
        values: 31536000x20
    alert_rule_test:
      - {eval_time: 14m, alertname: SprawlCertificateExpiring, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1, listener: peer}
            exp_annotations:
              summary: "A peer certificate or CA of n1 expires soon"
              runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiring

  - name: SprawlCertificateExpiryImminent
    interval: 1m
    input_series:
      - series: sprawl_tls_ca_expiry_seconds{job="sprawl", instance="n1", listener="peer"}
        values: 86700x20
      - series: sprawl_tls_ca_lifetime_seconds{job="sprawl", instance="n1", listener="peer"}
        values: 31536000x20
      - series: sprawl_tls_ca_expiry_seconds{job="sprawl", instance="n2", listener="peer"}
        values: 864000x20
      - series: sprawl_tls_ca_lifetime_seconds{job="sprawl", instance="n2", listener="peer"}
        values: 31536000x20
    alert_rule_test:
      - {eval_time: 5m, alertname: SprawlCertificateExpiryImminent, exp_alerts: []}
      - eval_time: 8m
        alertname: SprawlCertificateExpiryImminent
        exp_alerts:
          - exp_labels: {severity: critical, job: sprawl, instance: n1, listener: peer}
            exp_annotations:
              summary: "A peer certificate or CA of n1 has under a day left"
              runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiryimminent

  - name: SprawlCertificateExpiryImminent for an expired certificate
    interval: 1m
    input_series:
      - series: sprawl_tls_certificate_expiry_seconds{instance="n1", listener="peer"}
        values: 0x5
      - series: sprawl_tls_certificate_lifetime_seconds{instance="n1", listener="peer"}
        values: 31536000x5
    alert_rule_test:
      - eval_time: 3m
        alertname: SprawlCertificateExpiryImminent
        exp_alerts:
          - exp_labels: {severity: critical, instance: n1, listener: peer}
            exp_annotations:
              summary: "A peer certificate or CA of n1 has under a day left"
              runbook_url: docs/operating/runbooks.md#sprawlcertificateexpiryimminent

  - name: a certificate for two hours alerts only in the last fifth and tenth of its life
    interval: 1m
    input_series:
      - series: sprawl_tls_certificate_expiry_seconds{instance="n1", listener="peer"}
        values: 7200x120
      - series: sprawl_tls_certificate_lifetime_seconds{instance="n1", listener="peer"}
        values: 7200x120
    alert_rule_test:
      - {eval_time: 110m, alertname: SprawlCertificateExpiring, exp_alerts: []}
      - {eval_time: 108m, alertname: SprawlCertificateExpiryImminent, exp_alerts: []}
    promql_expr_test:
      - eval_time: 112m
        expr: count by (alertname) (ALERTS{alertstate="firing", listener="peer"})
        exp_samples:
          - {labels: '{alertname="SprawlCertificateExpiring"}', value: 1}
          - {labels: '{alertname="SprawlCertificateExpiryImminent"}', value: 1}

  - name: a CA for two hours alerts only in the last fifth and tenth of its life
    interval: 1m
    input_series:
      - series: sprawl_tls_ca_expiry_seconds{instance="n1", listener="peer"}
        values: 7200x120
      - series: sprawl_tls_ca_lifetime_seconds{instance="n1", listener="peer"}
        values: 7200x120
    alert_rule_test:
      - {eval_time: 110m, alertname: SprawlCertificateExpiring, exp_alerts: []}
      - {eval_time: 108m, alertname: SprawlCertificateExpiryImminent, exp_alerts: []}
    promql_expr_test:
      - eval_time: 112m
        expr: count by (alertname) (ALERTS{alertstate="firing", listener="peer"})
        exp_samples:
          - {labels: '{alertname="SprawlCertificateExpiring"}', value: 1}
          - {labels: '{alertname="SprawlCertificateExpiryImminent"}', value: 1}

  - name: SprawlSecretReloadFailed
    interval: 1m
    input_series:
      - series: sprawl_tls_reload_failures_total{job="sprawl", instance="n1", listener="client"}
        values: 0x4 1x70
      - series: sprawl_tls_reload_failures_total{job="sprawl", instance="n2", listener="client"}
        values: 0x75
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlSecretReloadFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlSecretReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 rejected a changed certificate or key file"
              runbook_url: docs/operating/runbooks.md#sprawlsecretreloadfailed
      - {eval_time: 70m, alertname: SprawlSecretReloadFailed, exp_alerts: []}

  - name: SprawlSecretReloadFailed for the cluster key
    interval: 1m
    input_series:
      - series: sprawl_cluster_key_reload_failures_total{job="sprawl", instance="n1"}
        values: 0x4 1x5
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlSecretReloadFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlSecretReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 rejected a changed certificate or key file"
              runbook_url: docs/operating/runbooks.md#sprawlsecretreloadfailed

  - name: SprawlSecretReloadFailed for root keys
    interval: 1m
    input_series:
      - series: sprawl_encryption_reload_failures_total{job="sprawl", instance="n1"}
        values: 0x4 1x5
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlSecretReloadFailed, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlSecretReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 rejected a changed certificate or key file"
              runbook_url: docs/operating/runbooks.md#sprawlsecretreloadfailed

  - name: SprawlAuthenticationFailures
    interval: 1m
    input_series:
      - series: sprawl_authentication_failures_total{job="sprawl", instance="n1", method="token"}
        values: 0+120x40
      - series: sprawl_authentication_failures_total{job="sprawl", instance="n2", method="token"}
        values: 0 0 9x38
    alert_rule_test:
      - {eval_time: 9m, alertname: SprawlAuthenticationFailures, exp_alerts: []}
      - eval_time: 16m
        alertname: SprawlAuthenticationFailures
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl}
            exp_annotations:
              summary: "sprawl rejects many credentials"
              runbook_url: docs/operating/runbooks.md#sprawlauthenticationfailures

  - name: SprawlIdentityProviderDown
    interval: 1m
    input_series:
      - series: sprawl_identity_provider_up{job="sprawl", instance="n1", provider="oidc"}
        values: 0x9 1x5
      - series: sprawl_identity_provider_up{job="sprawl", instance="n2", provider="oidc"}
        values: 1x15
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlIdentityProviderDown, exp_alerts: []}
      - eval_time: 7m
        alertname: SprawlIdentityProviderDown
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1, provider: oidc}
            exp_annotations:
              summary: "n1 cannot reach its oidc provider"
              runbook_url: docs/operating/runbooks.md#sprawlidentityproviderdown
      - {eval_time: 12m, alertname: SprawlIdentityProviderDown, exp_alerts: []}

  - name: SprawlAuditEventsDropped
    interval: 1m
    input_series:
      - series: sprawl_audit_dropped_events_total{job="sprawl", instance="n1"}
        values: 3x4 4x30
      - series: sprawl_audit_dropped_events_total{job="sprawl", instance="n2"}
        values: 3x35
    alert_rule_test:
      - {eval_time: 4m, alertname: SprawlAuditEventsDropped, exp_alerts: []}
      - eval_time: 6m
        alertname: SprawlAuditEventsDropped
        exp_alerts:
          - exp_labels: {severity: warning, job: sprawl, instance: n1}
            exp_annotations:
              summary: "n1 dropped audit events"
              runbook_url: docs/operating/runbooks.md#sprawlauditeventsdropped
      - {eval_time: 25m, alertname: SprawlAuditEventsDropped, exp_alerts: []}
