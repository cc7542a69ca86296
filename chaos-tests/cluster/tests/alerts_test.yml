# Unit tests of the alert rules with their real waiting times. Each check lists every alert that fires at that time.
# Run them with `promtool test rules` on this file.
rule_files: [../../../crates/dag-server/monitoring/alerts.yml]
evaluation_interval: 1m

tests:
  - name: the death of the last node is critical until one returns
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x4 0x9 1x9'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="DATABASE_NOT_MOUNTED"}'
        values: '1x4 stale'
    promql_expr_test:
      - eval_time: 4m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastDatabaseDown", severity="critical"}', value: 1}
      - eval_time: 7m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastClusterDown", severity="critical"}', value: 1}
      - eval_time: 16m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: one node that reports is no total outage, and no gateway is required
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'up{job="holdfast", instance="n2"}'
        values: '0x60'
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastNotScraped", severity="warning", instance="n2"}', value: 1}

  - name: a low volume is reported although the data directory has room
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_disk_reserve_bytes{job="holdfast", instance="n1"}'
        values: '100x60'
      - series: 'holdfast_disk_free_bytes{job="holdfast", instance="n1"}'
        values: '9000x60'
      - series: 'holdfast_volume_free_bytes{job="holdfast", instance="n1", path="/srv/db1"}'
        values: '9000x9 150x50'
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastDiskLow", severity="critical", instance="n1"}', value: 1}

  - name: an overdue erasure is one warning, however many nodes report it, until it is done
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x120'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="ERASURE_OVERDUE"}'
        values: '1x89 0x30'
      - series: 'holdfast_health{job="holdfast", instance="n2", code="ERASURE_OVERDUE"}'
        values: '1x89 0x30'
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 70m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastErasureOverdue", severity="warning"}', value: 1}
      - eval_time: 95m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: what a merge has left is reported until it is released
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x40'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="MERGE_UNRESOLVED"}'
        values: '1x29 0x10'
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastMergeUnresolved", severity="warning"}', value: 1}
      - eval_time: 35m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: an exceeded sending limit is a warning
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x20'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="SENDING_LIMITED"}'
        values: '1x5 0x14'
    promql_expr_test:
      - eval_time: 3m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastSendingLimited", severity="warning"}', value: 1}

  - name: a database that runs alone is critical until it has paired again
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x20'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="RUNS_ALONE"}'
        values: '1x5 0x14'
    promql_expr_test:
      - eval_time: 3m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastRunsAlone", severity="critical"}', value: 1}
      - eval_time: 10m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: an expiring certificate that has no metric of its own is reported
    interval: 1m
    input_series:
      - series: 'holdfast_certificate_end_seconds{job="holdfast", instance="n1", certificate="node"}'
        values: '9000000x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="TLS_CERTIFICATE_ENDS"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: HoldfastCertificateEnds
        exp_alerts:
          - exp_labels: {code: TLS_CERTIFICATE_ENDS, severity: warning}
            exp_annotations:
              summary: A certificate expires soon
              description: Run `dagctl status` to see which.
              runbook: docs/runbooks/certificate-renewed.md

  - name: a stopped Postfix is reported until it runs again
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x20'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="POSTFIX_STOPPED"}'
        values: '1x9 0x10'
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastPostfixFailing", severity="warning"}', value: 1}
      - eval_time: 15m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: damaged messages and a failing disk are reported until they are repaired
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="MESSAGE_LOST"}'
        values: '1x29 0x30'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="BODIES_UNREPAIRED"}'
        values: '1x29 0x30'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="DISK_FAILING"}'
        values: '1x29 0x30'
    promql_expr_test:
      - eval_time: 3m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastDiskFailing", severity="warning"}', value: 1}
      - eval_time: 20m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBodiesUnrepaired", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastDiskFailing", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastMessageLost", severity="critical"}', value: 1}
      - eval_time: 35m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a missing job is critical
    interval: 1m
    input_series:
      - series: 'up{job="other", instance="x"}'
        values: '1x60'
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastClusterDown", severity="critical"}', value: 1}

  - name: one gateway down is a warning, and all of them are critical
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'up{job="holdfast-front", instance="g1"}'
        values: '1 0x59'
      - series: 'up{job="holdfast-front", instance="g2"}'
        values: '1x9 0x49'
    promql_expr_test:
      - eval_time: 3m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 8m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayDown", severity="warning", instance="g1"}', value: 1}
      - eval_time: 12m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayDown", severity="warning", instance="g1"}', value: 1}
          - {labels: '{alertname="HoldfastAllGatewaysDown", severity="critical"}', value: 1}

  - name: deferrals must persist
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_front_deferrals_total{instance="burst"}'
        values: '0 0 50x58'
      - series: 'holdfast_front_deferrals_total{instance="g1"}'
        values: '0+1x30 30x29'
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayDefersMail", severity="warning", instance="g1"}', value: 1}
      - eval_time: 45m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: an old outbox warns across a failover, and lessons may wait longer than mail
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_outbox_oldest_seconds{instance="n1", database="DB1", kind="mail"}'
        values: '0+60x37 stale'
      - series: 'holdfast_outbox_oldest_seconds{instance="n2", database="DB1", kind="mail"}'
        values: '_x38 2280+60x6 0x15'
      - series: 'holdfast_outbox_oldest_seconds{instance="n1", database="DB2", kind="lesson"}'
        values: '19200+60x60'
    promql_expr_test:
      - eval_time: 33m
        expr: count by (alertname, severity, database, kind) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 39m
        expr: count by (alertname, severity, database, kind) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayOutboxStalled", severity="warning", database="DB1", kind="mail"}', value: 1}
      - eval_time: 50m
        expr: count by (alertname, severity, database, kind) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayOutboxStalled", severity="warning", database="DB2", kind="lesson"}', value: 1}

  - name: certificates warn 14 days ahead and after expiry, unless there are none
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x60'
      - series: 'holdfast_front_certificate_end_seconds{instance="g1"}'
        values: '1210200x29 9000000x29'
      - series: 'holdfast_front_client_certificate_end_seconds{instance="g1"}'
        values: '9000000x39 60x19'
      - series: 'holdfast_front_certificate_end_seconds{instance="plain"}'
        values: '0x60'
      - series: 'holdfast_front_client_certificate_end_seconds{instance="plain"}'
        values: '0x60'
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 15m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayCertificateEnds", severity="warning", instance="g1"}', value: 1}
      - eval_time: 35m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 45m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastGatewayClientCertificateEnds", severity="warning", instance="g1"}', value: 1}

  - name: a healthy backup is silent with or without a lock, and each bad value has its own alert
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x220'
      - series: 'up{job="holdfast-backup", instance="s3"}'
        values: '1x220'
      - series: 'holdfast_backup_complete_until_timestamp_seconds{job="holdfast-backup", instance="s3"}'
        values: '0+60x200 12000x19'
      - series: 'holdfast_backup_unprotected_mailboxes{job="holdfast-backup", instance="s3"}'
        values: '0x9 3x69 0x140'
      - series: 'holdfast_backup_damaged_objects{job="holdfast-backup", instance="s3"}'
        values: '0x79 1x39 0x100'
      - series: 'holdfast_backup_locked{job="holdfast-backup", instance="s3"}'
        values: '1x220'
      - series: 'holdfast_backup_lock_remaining_seconds{job="holdfast-backup", instance="s3"}'
        values: '3000000x119 86400x69 3000000x30'
      - series: 'holdfast_backup_last_drill_timestamp_seconds{job="holdfast-backup", instance="s3"}'
        values: '1x220'
      - series: 'holdfast_backup_failures_total{job="holdfast-backup", instance="s3", task="expiry"}'
        values: '0x9 1+1x210'
      - series: 'up{job="holdfast-backup", instance="dir"}'
        values: '1x220'
      - series: 'holdfast_backup_complete_until_timestamp_seconds{job="holdfast-backup", instance="dir"}'
        values: '0+60x220'
      - series: 'holdfast_backup_unprotected_mailboxes{job="holdfast-backup", instance="dir"}'
        values: '0x220'
      - series: 'holdfast_backup_damaged_objects{job="holdfast-backup", instance="dir"}'
        values: '0x220'
      - series: 'holdfast_backup_locked{job="holdfast-backup", instance="dir"}'
        values: '0x220'
      - series: 'holdfast_backup_failures_total{job="holdfast-backup", instance="dir", task="round"}'
        values: '0x9 1x210'
      # The tests start in 1970, so a time 40 days ago is negative.
      - series: 'holdfast_backup_last_drill_timestamp_seconds{job="holdfast-backup", instance="dir"}'
        values: '1x89 -3456000x130'
    promql_expr_test:
      - eval_time: 65m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 75m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupUnprotected", severity="warning", instance="s3"}', value: 1}
      - eval_time: 115m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupDamaged", severity="warning", instance="s3"}', value: 1}
      - eval_time: 185m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupLockExpiring", severity="warning", instance="s3"}', value: 1}
      - eval_time: 200m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupTaskFailing", severity="warning", instance="s3"}', value: 1}
      - eval_time: 220m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupTaskFailing", severity="warning", instance="s3"}', value: 1}
          - {labels: '{alertname="HoldfastBackupBehind", severity="critical", instance="s3"}', value: 1}
          - {labels: '{alertname="HoldfastBackupDrillOverdue", severity="warning", instance="dir"}', value: 1}

  - name: the backup alerts fire for an agent that is down, and for one whose metrics are missing
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x125'
      - series: 'up{job="holdfast-backup", instance="down"}'
        values: '0x125'
      - series: 'up{job="holdfast-backup", instance="mute"}'
        values: '1x125'
    promql_expr_test:
      - eval_time: 6m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupBehind", severity="critical", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupBehind", severity="critical", instance="mute"}', value: 1}
      - eval_time: 125m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupBehind", severity="critical", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupBehind", severity="critical", instance="mute"}', value: 1}
          - {labels: '{alertname="HoldfastBackupUnprotected", severity="warning", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupUnprotected", severity="warning", instance="mute"}', value: 1}
          - {labels: '{alertname="HoldfastBackupDamaged", severity="warning", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupDamaged", severity="warning", instance="mute"}', value: 1}
          - {labels: '{alertname="HoldfastBackupLockExpiring", severity="warning", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupLockExpiring", severity="warning", instance="mute"}', value: 1}
          - {labels: '{alertname="HoldfastBackupDrillOverdue", severity="warning", instance="down"}', value: 1}
          - {labels: '{alertname="HoldfastBackupDrillOverdue", severity="warning", instance="mute"}', value: 1}

  - name: a backup job that disappears is reported
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x30'
      - series: 'up{job="holdfast-backup", instance="s3"}'
        values: '1x2 stale'
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastBackupJobMissing", severity="warning"}', value: 1}

  - name: a console that is down, cut off, without disk space or near the end of a certificate
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x130'
      - series: 'up{job="holdfast-console", instance="alpha"}'
        values: '1x4 0x19 1x105'
      - series: 'holdfast_console_responding_nodes{job="holdfast-console", instance="alpha"}'
        values: '5x130'
      - series: 'holdfast_console_history_write_failures_total{job="holdfast-console", instance="alpha"}'
        values: '0x29 1x100'
      - series: 'holdfast_console_certificate_end_seconds{job="holdfast-console", instance="alpha"}'
        values: '31536000x130'
      - series: 'up{job="holdfast-console", instance="beta"}'
        values: '1x130'
      - series: 'holdfast_console_responding_nodes{job="holdfast-console", instance="beta"}'
        values: '1x4 0x19 1x105'
      - series: 'holdfast_console_history_write_failures_total{job="holdfast-console", instance="beta"}'
        values: '0x29 6+6x49 300x50'
      - series: 'holdfast_console_client_certificate_end_seconds{job="holdfast-console", instance="beta"}'
        values: '864000x79 31536000x50'
    promql_expr_test:
      - eval_time: 12m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 20m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastConsoleDown", severity="warning", instance="alpha"}', value: 1}
          - {labels: '{alertname="HoldfastConsoleCutOff", severity="warning", instance="beta"}', value: 1}
      - eval_time: 70m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastConsoleHistoryFailing", severity="warning", instance="beta"}', value: 1}
          - {labels: '{alertname="HoldfastConsoleCertificateEnds", severity="warning", instance="beta"}', value: 1}
      - eval_time: 120m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: each finding of a console fires one alert, however many nodes export it, until it is gone
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x40'
      - series: 'holdfast_health{job="holdfast", instance="n2", code="PROBE_FAILING"}'
        values: '0x4 2x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="PROBE_FAILING"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="SLO_BURNING"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="MASS_DELETION"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="TRAFFIC_QUIET"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="NOTICE_OVERDUE"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="PROBES_UNKNOWN"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="PROBE_MISCONFIGURED"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="CONSOLE_SILENT"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="STATUS_PAGE_FAILING"}'
        values: '0x4 1x24 0x10'
      - series: 'holdfast_health{job="holdfast", instance="n1", code="REHEARSAL_FAILED"}'
        values: '0x4 1x24 0x10'
    promql_expr_test:
      - eval_time: 4m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 5m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastMassDeletion", severity="critical"}', value: 1}
      - eval_time: 6m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastProbesFailing", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastErrorBudgetBurning", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastMassDeletion", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastTrafficQuiet", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastNoticeOverdue", severity="warning"}', value: 1}
      - eval_time: 25m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastProbesFailing", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastErrorBudgetBurning", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastMassDeletion", severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastTrafficQuiet", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastNoticeOverdue", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastProbesUnknown", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastProbesMisconfigured", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastConsoleSilent", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastStatusPageFailing", severity="warning"}', value: 1}
          - {labels: '{alertname="HoldfastRehearsalFailed", severity="warning"}', value: 1}
      - eval_time: 31m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a status page that is no longer published
    interval: 1m
    input_series:
      - series: 'up{job="holdfast", instance="n1"}'
        values: '1x30'
      - series: 'holdfast_console_status_page_published_seconds{job="holdfast-console", instance="beta"}'
        values: '0+60x9 540x9 1200+60x10'
    promql_expr_test:
      - eval_time: 13m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 16m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="HoldfastStatusPageStale", severity="warning", instance="beta"}', value: 1}
      - eval_time: 21m
        expr: count by (alertname, severity, instance) (ALERTS{alertstate="firing"})
        exp_samples: []
