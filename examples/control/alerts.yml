# Alerts for Prometheus, which expect a scrape job named `exosphere`. Check a change with
# `promtool check rules alerts.yml` and `promtool test rules alerts_test.yml`.
groups:
  - name: exosphere
    rules:
      - alert: ExosphereNotScraped
        expr: absent(up{job="exosphere"})
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has no node to ask: the scrape job `exosphere` has no targets"
      - alert: ExosphereNodeUnreachable
        expr: up{job="exosphere"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has not answered Prometheus for a minute"
      # Nodes that run know of fewer nodes than run, or of different ones.
      - alert: ExosphereClusterSplit
        expr: >
          min by (job, cluster) (sum by (job, instance) (exosphere_members) * on (job, instance) group_left (cluster) exosphere_info)
          < count by (job, cluster) (exosphere_info)
          or
          min by (job, cluster) (sum by (job, instance) (exosphere_members) * on (job, instance) group_left (cluster) exosphere_info)
          != max by (job, cluster) (sum by (job, instance) (exosphere_members) * on (job, instance) group_left (cluster) exosphere_info)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "cluster {{ $labels.cluster }} is split: one of its nodes knows of only {{ $value }}"
      # Each node counts for the whole cluster. `exosphere members` has the addresses.
      - alert: ExosphereMembersMissing
        expr: max by (job) (exosphere_members_missing) > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "members have gone without a drain ({{ $value }}): start them again, or use `exosphere dismiss`"
      # The warning begins after 10 s, so an election does not raise it.
      - alert: ExosphereTablesStopped
        expr: exosphere_warnings{kind="no_majority"} > 0
        labels: { severity: critical }
        annotations:
          summary: "tables take no changes on {{ $labels.instance }}: `exosphere tables` says which voters to start"
      # The kinds that are left out have alerts of their own.
      - alert: ExosphereWarning
        expr: exosphere_warnings{kind!~"missing|no_majority|overload|store|license_(ends|grace|not_in_force|excess|refusal|excluded)"} > 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the warning {{ $labels.kind }}: its log has the remedy"
      - alert: ExosphereLinksMissing
        expr: exosphere_links < on (job, instance) sum by (job, instance) (exosphere_members) - 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no link to some nodes that it knows of"
      # Each node counts the messages of all nodes, also of those that are gone.
      - alert: ExosphereMessagesLost
        expr: max by (cause) (increase(exosphere_stored_messages_dropped_total{cause!="withdrawn"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | printf \"%.0f\" }} messages were dropped in ten minutes: {{ $labels.cause }}"
      - alert: ExosphereMessagesExpired
        expr: max(increase(exosphere_stored_messages_expired_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | printf \"%.0f\" }} messages expired in ten minutes before all clients had them"
      # A series appears with its first loss, which `increase` does not see. A failed scrape does not make it new.
      - alert: ExospherePushesLost
        expr: >
          sum((exosphere_pushes_lost_total unless last_over_time(exosphere_pushes_lost_total[1h] offset 10m))
          or increase(exosphere_pushes_lost_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "no handler got {{ $value | printf \"%.0f\" }} acknowledged pushes, and their clients were not told"
      # Each node counts for the whole cluster. Messages that only a history keeps do not count.
      # Pages confirm within 6 s, so keep the threshold above the messages of that time.
      - alert: ExosphereBacklog
        expr: max by (job) (exosphere_messages_awaited) > 50000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "clients or subscriptions have yet to get {{ $value }} messages"
      - alert: ExosphereMessagesUnaccounted
        expr: exosphere_messages_unaccounted > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has lost track of {{ $value }} messages: please report this bug"
      - alert: ExosphereLogsNearLimit
        expr: exosphere_log_bytes / exosphere_log_limit_bytes > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the logs of {{ $labels.instance }} use {{ $value | humanizePercentage }} of their limit"
      - alert: ExospherePeerLags
        expr: exosphere_link_lag_operations > 10000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} operations behind {{ $labels.instance }}"
      - alert: ExosphereOverloaded
        expr: exosphere_warnings{kind="overload"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} slows its clients, because it or a peer is behind: see its log"
      - alert: ExosphereDeliverySlow
        expr: histogram_quantile(0.99, sum by (le) (rate(exosphere_delivery_seconds_bucket[5m]))) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one message in a hundred takes more than a second to a connection"
      - alert: ExosphereSlowConsumers
        expr: sum by (instance) (increase(exosphere_slow_consumers_total[10m])) > 10
        labels: { severity: warning }
        annotations:
          summary: "clients of {{ $labels.instance }} were too slow {{ $value | printf \"%.0f\" }} times in ten minutes"
      - alert: ExosphereHandlersSlow
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(exosphere_handler_seconds_bucket[5m]))) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one call of a handler in a hundred takes more than 5 s on {{ $labels.instance }}"
      # Fifty connections at least, in ten minutes.
      - alert: ExosphereClientsLost
        expr: >
          sum(increase(exosphere_disconnects_total{reason=~"lost|slow|violation"}[10m]))
          > 0.5 * sum(increase(exosphere_disconnects_total[10m])) > 50
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "more than half of the connections that end are lost, too slow or invalid"
      - alert: ExosphereStoreFailed
        expr: exosphere_store_working == 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} no longer stores anything"
      # Nodes warn 30 days before the end, unless a renewal follows.
      - alert: ExosphereLicenseEnds
        expr: >
          min by (job) (exosphere_license_expiry_timestamp_seconds and on (job, instance) exosphere_warnings{kind="license_ends"} > 0) - time()
        labels: { severity: warning }
        annotations:
          summary: "{{ if lt $value 0.0 }}the licence has reached its last day{{ else }}the licence ends in {{ $value | humanizeDuration }}{{ end }}"
      - alert: ExosphereLicenseInGrace
        expr: max by (job) (exosphere_warnings{kind="license_grace"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "the licence has ended, and is in its grace period: install a new one"
      - alert: ExosphereLicenseNotInForce
        expr: max by (job) (exosphere_warnings{kind="license_not_in_force"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the licence is not in force, so a node that restarts may be refused: `exosphere license` says why"
      # After a partition, the nodes correct an excess by themselves within a minute.
      - alert: ExosphereLicenseExceeded
        expr: max by (job) (exosphere_license_seats_used and on (job, instance) exosphere_warnings{kind="license_excess"} > 0)
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes serve clients, which is more than the licence allows"
      - alert: ExosphereNodeRefused
        expr: max by (job) (exosphere_warnings{kind="license_refusal"}) > 0
        labels: { severity: warning }
        annotations:
          summary: "a node has stopped, because no seat was free: `exosphere license` names it"
      - alert: ExosphereNodeExcluded
        expr: exosphere_warnings{kind="license_excluded"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} serves nobody, because its peers count it as one too many"
