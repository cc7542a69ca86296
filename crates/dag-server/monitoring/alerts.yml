# Alert rules for Prometheus, version 2.42 or newer. They expect the nodes under the job `holdfast`; docs/monitoring.md says how
# to scrape them.
#
# Every node tells what is wrong in the whole DAG, by what it knows. `max by (code)` makes one alert of it,
# also when only one node is left to tell. `dagctl status` names databases and nodes, and what helps.
groups:
  - name: holdfast
    rules:
      - alert: HoldfastDatabaseDown
        expr: max by (code) (holdfast_health{code=~"DATABASE_NOT_MOUNTED|DATABASE_MAJORITY_LOST|DIRECTORY_NOT_MOUNTED"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Mail of a database is not served ({{ $labels.code }})"
          description: "{{ $value }} databases are mounted nowhere or lost most of their copies. `dagctl status` names them."
          runbook: docs/runbooks/database-reformed.md

      - alert: HoldfastSitesForked
        expr: max(holdfast_health{code="FORKED"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Two sites were activated apart, and both serve"
          description: "Choose one with `dagctl site activate SITE --plan`; the other's mail is merged."
          runbook: docs/runbooks/active-site-lost.md

      - alert: HoldfastControlGroupDown
        expr: max by (code) (holdfast_health{code=~"NO_CONTROL_LEADER|CONTROL_MAJORITY_LOST|GATE_CLOSED"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Nodes may not serve, or nothing can be changed ({{ $labels.code }})"
          description: "The control group lacks voters, or a node is cut off from it. `dagctl gate explain` says who is missing."
          runbook: docs/runbooks/active-site-lost.md

      - alert: HoldfastNodeLost
        expr: max by (code) (holdfast_health{code=~"NODE_UNREACHABLE|CONTROL_COPY_DOWN|COPY_DISCONNECTED|LINEAGE_DIFFERS"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A node is away, or cut off from others ({{ $labels.code }})"
          description: "Its databases are active elsewhere where they have copies. `dagctl status` names it."
          runbook: docs/runbooks/node-lost.md

      - alert: HoldfastWitnessLost
        expr: max by (code) (holdfast_health{code="WITNESS_UNREACHABLE"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The witness does not answer"
          description: "While it is away no site can be taken over."
          runbook: docs/runbooks/witness-lost.md

      - alert: HoldfastRedundancyLost
        expr: max by (code) (holdfast_health{code=~"DATABASE_REDUNDANCY|DATABASE_ONE_FROM_STOPPING|CONTROL_MAJORITY_AT_RISK|WITNESS_LOG_FAILED|WITNESS_NOT_VOTING|WITNESS_FILLING"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "One more loss stops mail or changes ({{ $labels.code }})"
          description: "A node that does not come back is replaced. `dagctl copies` says which copies are missing."
          runbook: docs/runbooks/node-replaced.md

      - alert: HoldfastCopyFailed
        expr: max by (code) (holdfast_health{code=~"COPY_FAILED|COPY_STANDS_STILL|CONTENT_DIFFERS"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A copy has failed and was not replaced by itself ({{ $labels.code }})"
          description: "`dagctl copies` says why."
          runbook: docs/runbooks/copy-failed.md

      # Before writes are refused, too: at twice the reserve.
      - alert: HoldfastDiskLow
        expr: holdfast_disk_free_bytes < 2 * holdfast_disk_reserve_bytes
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "{{ $value | humanize1024 }}B are free. Below the reserve the node refuses mail."
          runbook: docs/runbooks/path-move.md

      - alert: HoldfastCertificateEnds
        expr: holdfast_certificate_end_seconds - time() < 14 * 86400
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The certificate `{{ $labels.certificate }}` of {{ $labels.instance }} ends soon"
          description: "It ends in {{ $value | humanizeDuration }}. A new one is read without a restart."
          runbook: docs/runbooks/certificate-renewed.md

      - alert: HoldfastWritesSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(holdfast_call_duration_seconds_bucket{call=~"(Deliver|Append).*"}[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Mail is stored slowly on {{ $labels.instance }}"
          description: "One delivery of a hundred takes more than {{ $value | humanizeDuration }}. The log's lines `a slow call` say where the time goes; another node may be quicker."
          runbook: docs/runbooks/planned-switchover.md

      - alert: HoldfastNotScraped
        expr: up{job="holdfast"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          description: "The node is down, or its listener `web` cannot be reached. `dagctl status` tells which."
          runbook: docs/runbooks/node-lost.md

      # Nothing of this keeps mail back, and each may be as somebody wants it. A day is long enough to say so.
      - alert: HoldfastNeedsCare
        expr: max by (code) (holdfast_health{code=~"CLOCK_SKEW|COPY_INITIALIZING|COPY_QUEUE_LONG|COPY_SUSPENDED|DATABASE_ONE_COPY|FORGOTTEN|INSECURE_LISTENER|MAIL_TO_RESTORE|NOT_IN_PREFERRED_SITE|NOT_ON_PREFERRED_COPY|REPLAY_QUEUE_LONG|SITE_GIVEN_UP|TLS_FILES_UNUSABLE|TLS_KEY_EXPOSED"}) > 0
        for: 1d
        labels:
          severity: info
        annotations:
          summary: "Something was left as it should not stay ({{ $labels.code }})"
          description: "`dagctl status` says what, and which command helps."
          runbook: docs/health.md
