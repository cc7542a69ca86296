# Alert rules for Prometheus 2.42 or later. They expect the nodes to be scraped under the job `holdfast`, the
# gateways under `holdfast-front`, the backup agents under `holdfast-backup` and the consoles under
# `holdfast-console`; see docs/monitoring.md.
#
# Every node reports the health of the whole cluster as it sees it. `max by (code)` merges these reports into one
# alert, which fires as long as at least one node is reporting. `dagctl status` shows the affected databases and
# nodes, and what to do.
groups:
  - name: holdfast
    rules:
      # The other alerts of this group resolve when the last node stops reporting.
      - alert: HoldfastClusterDown
        expr: absent(up{job="holdfast"} == 1)
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No Holdfast node is reachable"
          description: "All nodes are down, Prometheus cannot reach any of them, or the scrape job `holdfast` is missing. Run `dagctl status` to find out which."
          runbook: docs/runbooks/whole-dag-powered-off.md

      - alert: HoldfastDatabaseDown
        expr: max by (code) (holdfast_health{code=~"ACTIVATION_BLOCKED|DATABASE_NOT_MOUNTED|DATABASE_MAJORITY_LOST|DIRECTORY_NOT_MOUNTED|WRITES_STALLED|NO_SECOND_DISK"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A database is unavailable ({{ $labels.code }})"
          description: "{{ $value }} database(s) are not mounted, have lost quorum or cannot complete writes. Run `dagctl status` to see which and why, and start any nodes that are down."
          runbook: docs/runbooks/database-down.md

      - alert: HoldfastSitesForked
        expr: max(holdfast_health{code="FORKED"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Split brain: two sites were activated independently and both are serving mail"
          description: "Choose the site that is to continue with `dagctl recover --site SITE --plan`. The other site's mail is then merged into it."
          runbook: docs/runbooks/site-returned.md

      - alert: HoldfastControlGroupDown
        expr: max by (code) (holdfast_health{code=~"NO_CONTROL_LEADER|CONTROL_MAJORITY_LOST|GATE_CLOSED"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The control group is unavailable, or a node is not allowed to serve ({{ $labels.code }})"
          description: "The control group has no leader or no quorum, or a node is cut off from it. Run `dagctl gate explain` to see which nodes are missing."
          runbook: docs/runbooks/database-down.md

      - alert: HoldfastNodeLost
        expr: max by (code) (holdfast_health{code=~"NODE_UNREACHABLE|CONTROL_COPY_DOWN|COPY_DISCONNECTED|LINEAGE_DIFFERS"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A node is unreachable or disconnected from other nodes ({{ $labels.code }})"
          description: "Its databases fail over to other copies if they still have quorum. Run `dagctl status` to see which node is affected."
          runbook: docs/runbooks/node-lost.md

      - alert: HoldfastWitnessLost
        expr: max by (code) (holdfast_health{code="WITNESS_UNREACHABLE"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The witness is unreachable"
          description: "Until it is back, the failure of a server or a site can stop mail service. Postpone other maintenance."
          runbook: docs/runbooks/witness-lost.md

      - alert: HoldfastRedundancyLost
        expr: max by (code) (holdfast_health{code=~"DATABASE_REDUNDANCY|ONE_DISK_ACCEPTED|CLIENTS_RELAYED|DATABASE_ONE_FROM_STOPPING|CONTROL_MAJORITY_AT_RISK|WITNESS_LOG_FAILED|WITNESS_NOT_VOTING|WITNESS_FILLING"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Redundancy is reduced ({{ $labels.code }})"
          description: "One more failure can stop mail service or prevent changes. Run `dagctl copies` to see which copies are missing, and replace any node that will not return."
          runbook: docs/runbooks/node-replaced.md

      - alert: HoldfastRunsAlone
        expr: max by (code) (holdfast_health{code="RUNS_ALONE"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "New mail is stored in one site only"
          description: "A database no longer waits for the other site, so the loss of its own site would lose acknowledged mail. Restore the other site or the link to it."
          runbook: docs/runbooks/passive-site-lost.md

      - alert: HoldfastCopyFailed
        expr: max by (code) (holdfast_health{code=~"COPY_FAILED|COPY_STANDS_STILL|CONTENT_DIFFERS"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A database copy has failed, has stalled or differs from the others ({{ $labels.code }})"
          description: "The copy has not been repaired automatically. Run `dagctl copies` to see the cause."
          runbook: docs/runbooks/copy-failed.md

      - alert: HoldfastMessageLost
        expr: max by (code) (holdfast_health{code="MESSAGE_LOST"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Messages are damaged on every copy"
          description: "All other mail is served. Run `dagctl mail repair --plan` to list the messages, and `dagctl mail repair --from-backup` to put them back."
          runbook: docs/runbooks/message-damaged.md

      - alert: HoldfastBodiesUnrepaired
        expr: max by (code) (holdfast_health{code="BODIES_UNREPAIRED"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The repair of damaged messages is waiting for another copy"
          description: "These messages may be unreadable until that copy answers. Run `dagctl status` to see which node is missing."
          runbook: docs/runbooks/message-damaged.md

      - alert: HoldfastDiskFailing
        expr: max by (code) (holdfast_health{code="DISK_FAILING"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A disk keeps losing message bodies"
          description: "Its databases move to other copies. Run `dagctl status` to see the node, drain it, and replace the disk."
          runbook: docs/runbooks/disk-replaced.md

      # Fires at twice the reserve, before the node starts to reject writes.
      - alert: HoldfastDiskLow
        expr: min without (path) (holdfast_volume_free_bytes or holdfast_disk_free_bytes) < 2 * holdfast_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A volume of {{ $labels.instance }} is nearly full"
          description: "Free space is down to {{ $value | humanize1024 }}B. Below budget.disk_reserve, its databases fail over, or accept only deletions if no other copy has room."
          runbook: docs/runbooks/disk-full.md

      # The health code covers certificates without a metric, such as those that mail clients select by SNI.
      - alert: HoldfastCertificateEnds
        expr: holdfast_certificate_end_seconds - time() < 14 * 86400 or on () max by (code) (holdfast_health{code="TLS_CERTIFICATE_ENDS"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ if $labels.code }}A certificate{{ else }}The `{{ $labels.certificate }}` certificate of {{ $labels.instance }}{{ end }} expires soon"
          description: "{{ if $labels.code }}Run `dagctl status` to see which.{{ else }}It expires in {{ $value | humanizeDuration }}. The node loads a renewed certificate without a restart.{{ end }}"
          runbook: docs/runbooks/certificate-renewed.md

      - alert: HoldfastWritesSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(holdfast_call_duration_seconds_bucket{call=~"(Deliver|Append).*"}[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Mail delivery is slow on {{ $labels.instance }}"
          description: "The 99th percentile of delivery and append latency is {{ $value | humanizeDuration }}. The slow call entries in the node's log show where the time is spent. Consider a switchover to another node."
          runbook: docs/runbooks/planned-switchover.md

      - alert: HoldfastNotScraped
        expr: up{job="holdfast"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "The node is down, or its `web` listener is unreachable. Run `dagctl status` to find out which."
          runbook: docs/runbooks/node-lost.md

      - alert: HoldfastErasureOverdue
        expr: max by (code) (holdfast_health{code="ERASURE_OVERDUE"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Removed mail may remain on disk beyond the erasure deadline"
          description: "Run `dagctl status` to see the copy and the cause, and then `dagctl db erase`."
          runbook: docs/erasure.md

      - alert: HoldfastMergeUnresolved
        expr: max by (code) (holdfast_health{code="MERGE_UNRESOLVED"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Changes or mail of a lost site were not merged"
          description: "Run `dagctl site unmerged`. A role that only the lost site withdrew is still in effect."
          runbook: docs/runbooks/merge-finished.md

      - alert: HoldfastPostfixFailing
        expr: max by (code) (holdfast_health{code=~"GATEWAY_STOPPED|POSTFIX_STOPPED|POSTFIX_QUEUE_OLD|POSTFIX_UNPROTECTED"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A server's gateway or Postfix has stopped, or its queue is not delivered or not protected ({{ $labels.code }})"
          description: "Run `dagctl status` to see the server."
          runbook: docs/upkeep.md

      - alert: HoldfastSendingLimited
        expr: max by (code) (holdfast_health{code="SENDING_LIMITED"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "An account or a domain has exceeded its sending limit"
          description: "Run `dagctl mail limits` to see the sender. Its password may have been stolen."
          runbook: docs/sending.md

      # These conditions do not stop mail and may be intentional, so the alert waits for a day.
      - alert: HoldfastNeedsCare
        expr: max by (code) (holdfast_health{code=~"ACCESS_OPEN|ADDRESSES_DEFERRED|BACKUP_BEHIND|BACKUP_DRILL_FAILED|BACKUP_INCOMPLETE|CLOCKS_JUMPED|CLOCK_SKEW|COPY_INITIALIZING|COPY_QUEUE_LONG|COPY_SUSPENDED|DATABASE_ONE_COPY|DATABASE_TIME_AHEAD|DISK_SLOW|DUPLICATE_NODE|FORGOTTEN|INDEX_STALLED|INSECURE_LISTENER|MAIL_TO_RESTORE|MAJORITY_DISTANT|NODE_BLOCKED|NO_FAILOVER_TARGET|NOT_IN_PREFERRED_SITE|NOT_ON_PREFERRED_COPY|OPERATOR_IN_SETTINGS|POSTFIX_DIFFERS|REPLAY_QUEUE_LONG|RESTORE_UNFINISHED|SITE_GIVEN_UP|TIMEOUTS_CHANGING|TLS_FILES_UNUSABLE|TLS_KEY_EXPOSED|UPKEEP_FAILING"}) > 0
        for: 1d
        labels:
          severity: info
        annotations:
          summary: "A warning has persisted for a day ({{ $labels.code }})"
          description: "Run `dagctl status` to see the details and the recommended action."
          runbook: docs/health.md

  # The nodes export what the consoles report, so these rules need no scrape of a console.
  - name: holdfast-service
    rules:
      - alert: HoldfastProbesFailing
        expr: max by (code) (holdfast_health{code="PROBE_FAILING"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Probes through the gateways fail"
          description: "Users may be unable to receive or read mail, even if every node is healthy. Run `dagctl status` to see where the fault is."
          runbook: docs/runbooks/probe-failing.md

      - alert: HoldfastErrorBudgetBurning
        expr: max by (code) (holdfast_health{code="SLO_BURNING"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Interruptions are using up the error budget too fast"
          description: "At this rate, the service will miss its availability objective. The console's page Service lists the interruptions."
          runbook: docs/runbooks/slo-burning.md

      - alert: HoldfastMassDeletion
        expr: max by (code) (holdfast_health{code="MASS_DELETION"}) > 0
        labels:
          severity: critical
        annotations:
          summary: "Far more messages were expunged than usual"
          description: "Run `dagctl status` to see the database, the count and the command that restores the messages."
          runbook: docs/runbooks/mass-deletion.md

      - alert: HoldfastTrafficQuiet
        expr: max by (code) (holdfast_health{code="TRAFFIC_QUIET"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Far fewer messages arrive than usual"
          description: "Mail may not be reaching the gateways. Run `dagctl status` to see the usual and the actual count."
          runbook: docs/runbooks/traffic-quiet.md

      - alert: HoldfastNoticeOverdue
        expr: max by (code) (holdfast_health{code="NOTICE_OVERDUE"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Customers are waiting for an update on the status page"
          description: "An incident has no note, or the promised update is late. Publish one with `dagctl notice`."
          runbook: docs/runbooks/notice-overdue.md

      - alert: HoldfastStatusPageFailing
        expr: max by (code) (holdfast_health{code="STATUS_PAGE_FAILING"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The status page is not being published correctly"
          description: "Its console cannot write or export it, or has a wrong clock. Run `dagctl status` to see the cause."
          runbook: docs/runbooks/status-page-stale.md

      - alert: HoldfastProbesUnknown
        expr: max by (code) (holdfast_health{code="PROBES_UNKNOWN"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The service is not being measured"
          description: "No console reports probes, so an outage of the gateways may go unnoticed. Run `dagctl status`."
          runbook: docs/runbooks/console-silent.md

      - alert: HoldfastProbesMisconfigured
        expr: max by (code) (holdfast_health{code="PROBE_MISCONFIGURED"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A gateway or public address rejects the probes"
          description: "Nothing is measured there, so an outage may go unnoticed. Run `dagctl status` to see the cause."
          runbook: docs/runbooks/probe-failing.md

      - alert: HoldfastConsoleSilent
        expr: max by (code) (holdfast_health{code="CONSOLE_SILENT"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A console no longer reports to the nodes"
          description: "Run `dagctl status` to see which. If it was removed, revoke its roles."
          runbook: docs/runbooks/console-silent.md

      - alert: HoldfastRehearsalFailed
        expr: max by (code) (holdfast_health{code="REHEARSAL_FAILED"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last rehearsal of a site failed"
          description: "That site may be unable to take over. Run `dagctl site rehearsals`."
          runbook: docs/runbooks/rehearsal.md

  # Gateways are optional, so these rules are silent if the job `holdfast-front` does not exist.
  - name: holdfast-front
    rules:
      - alert: HoldfastAllGatewaysDown
        expr: max(up{job="holdfast-front"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No Holdfast gateway is reachable"
          description: "Mail clients cannot log in, and mail servers queue their messages. Run `systemctl status holdfast-front` on each gateway."
          runbook: docs/runbooks/gateway-down.md

      - alert: HoldfastGatewayDown
        expr: up{job="holdfast-front"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} is unreachable"
          description: "The gateway is down, or its `web` listener is unreachable. Run `systemctl status holdfast-front` on it."
          runbook: docs/runbooks/gateway-down.md

      # The window is shorter than the wait, so a single burst of deferrals does not fire the alert.
      - alert: HoldfastGatewayDefersMail
        expr: increase(holdfast_front_deferrals_total[10m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The gateway {{ $labels.instance }} keeps deferring mail"
          description: "Messages are waiting in the mail servers' queues. Run `journalctl -u holdfast-front` on the gateway to see why."
          runbook: docs/runbooks/gateway-down.md

      # The active copy reports the age, so this also fires if no gateway is configured to send. The longest pause
      # between two attempts is 16 minutes. Lessons are not urgent, and wait whenever any site's Rspamd is down.
      - alert: HoldfastGatewayOutboxStalled
        expr: max by (database, kind) (holdfast_outbox_oldest_seconds{kind="mail"} > 1800 or holdfast_outbox_oldest_seconds{kind="lesson"} > 6 * 3600)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No gateway sends the oldest {{ $labels.kind }} in the outbox of {{ $labels.database }}"
          description: "Redirects and vacation replies, or lessons for Rspamd, are waiting. Run `journalctl -u holdfast-front -p warning` on the gateways to see why."
          runbook: docs/runbooks/outbox.md

      # The metric is 0 if the gateway has no such certificate.
      - alert: HoldfastGatewayCertificateEnds
        expr: (holdfast_front_certificate_end_seconds > 0) - time() < 14 * 86400
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The server certificate of the gateway {{ $labels.instance }} has less than 14 days left"
          description: "Once it has expired, mail clients reject the gateway. Replace the files listed under `[tls]` in front.toml."
          runbook: docs/runbooks/certificate-renewed.md

      - alert: HoldfastGatewayClientCertificateEnds
        expr: (holdfast_front_client_certificate_end_seconds > 0) - time() < 14 * 86400
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The client certificate of the gateway {{ $labels.instance }} has less than 14 days left"
          description: "Once it has expired, the nodes reject the gateway. Replace the files listed under `[nodes_tls]` in front.toml."
          runbook: docs/runbooks/certificate-renewed.md

  # Most of these rules select every agent and exclude those that report a good value. They therefore also fire if an
  # agent is down or its metric is missing. They are silent if the job `holdfast-backup` has never existed.
  - name: holdfast-backup
    rules:
      - alert: HoldfastBackupBehind
        expr: up{job="holdfast-backup"} unless on (job, instance) (time() - holdfast_backup_complete_until_timestamp_seconds < 600)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The backup of {{ $labels.instance }} is more than ten minutes old, or its age is unknown"
          description: "Newer mail is not in the repository. Run `dagctl backup status` and `journalctl -u holdfast-backup` on the agent's machine."
          runbook: docs/runbooks/backup-failing.md

      - alert: HoldfastBackupJobMissing
        expr: absent(up{job="holdfast-backup"}) and on () count(present_over_time(up{job="holdfast-backup"}[7d]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus no longer scrapes any backup agent"
          description: "The job `holdfast-backup` had a target within the last week and has none now, so no other backup alert can fire."
          runbook: docs/runbooks/backup-failing.md

      - alert: HoldfastBackupUnprotected
        expr: up{job="holdfast-backup"} unless on (job, instance) (holdfast_backup_unprotected_mailboxes == 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Some mailboxes cannot be restored from the backup of {{ $labels.instance }}, or their number is unknown"
          description: "They have no usable full backup. This is expected until the first backup has finished. Run `dagctl backup status`."
          runbook: docs/runbooks/backup-failing.md

      - alert: HoldfastBackupDamaged
        expr: up{job="holdfast-backup"} unless on (job, instance) (holdfast_backup_damaged_objects == 0)
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The repository of {{ $labels.instance }} has missing or corrupt objects, or its state is unknown"
          description: "Some restore points are unusable. The agent logs the objects, and writes new full backups of the affected mailboxes."
          runbook: docs/runbooks/backup-failing.md

      # A repository without a lock has no lock time to report.
      - alert: HoldfastBackupLockExpiring
        expr: up{job="holdfast-backup"} unless on (job, instance) (holdfast_backup_lock_remaining_seconds > 3 * 86400 or holdfast_backup_locked == 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The lock on the latest backup of {{ $labels.instance }} expires within three days, or its expiry is unknown"
          description: "Once it has expired, anyone with the bucket's credentials can delete the backup. Run `dagctl backup status`."
          runbook: docs/runbooks/backup-failing.md

      # The metric is 0 until the first drill.
      - alert: HoldfastBackupDrillOverdue
        expr: up{job="holdfast-backup"} unless on (job, instance) (time() - holdfast_backup_last_drill_timestamp_seconds < 35 * 86400)
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: "No restore from the backup of {{ $labels.instance }} is known to have been tested in 35 days"
          description: "Run `dagctl backup drill` on another machine, with the spare key."
          runbook: docs/runbooks/backup-failing.md

      # The window is shorter than the wait, so a single failure does not fire the alert.
      - alert: HoldfastBackupTaskFailing
        expr: increase(holdfast_backup_failures_total[90m]) > 0
        for: 3h
        labels:
          severity: warning
        annotations:
          summary: "The task `{{ $labels.task }}` of the backup agent {{ $labels.instance }} keeps failing"
          description: "Run `journalctl -u holdfast-backup -p warning` on the agent's machine to see why."
          runbook: docs/runbooks/backup-failing.md

  # Mail does not depend on a console, so none of these is critical.
  - name: holdfast-console
    rules:
      - alert: HoldfastConsoleDown
        expr: up{job="holdfast-console"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The console {{ $labels.instance }} is down"
          description: "Run `journalctl -u holdfast-console` on its machine. Meanwhile, use another console or `dagctl console`."
          runbook: docs/console.md

      - alert: HoldfastConsoleCutOff
        expr: up{job="holdfast-console"} == 1 unless on (job, instance) (holdfast_console_responding_nodes > 0)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "No node responds to the console {{ $labels.instance }}"
          description: "It shows only the last known state. If the nodes are running, check its network, its certificate and its grant."
          runbook: docs/console.md

      - alert: HoldfastConsoleHistoryFailing
        expr: increase(holdfast_console_history_write_failures_total[10m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The console {{ $labels.instance }} cannot save its history"
          description: "Graphs and events since then will be lost when it restarts. Check the free space in its directory."
          runbook: docs/console.md

      - alert: HoldfastConsoleCertificateEnds
        expr: holdfast_console_certificate_end_seconds - time() < 14 * 86400 or holdfast_console_client_certificate_end_seconds - time() < 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "A certificate of the console {{ $labels.instance }} expires within 14 days"
          description: "Issue a new one with `dagctl cert console`, and replace the files."
          runbook: docs/console.md

      # Only a console that publishes the status page has this metric.
      - alert: HoldfastStatusPageStale
        expr: time() - holdfast_console_status_page_published_seconds > 180
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The console {{ $labels.instance }} has not published the status page for three minutes"
          description: "Customers see a page that is marked as stale. Check the console's log, its disk and its export hook."
          runbook: docs/runbooks/status-page-stale.md
