# Tests of the alerts: each fires when it should, and is silent otherwise. Run them with
# `promtool test rules alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a cluster of four that sees itself, after one of its nodes has left
    interval: 1m
    input_series:
      - { series: 'up{job="exosphere", instance="a"}', values: "1x20" }
      - { series: 'exosphere_info{job="exosphere", instance="a", cluster="chat", node="1"}', values: "1x20" }
      - { series: 'exosphere_info{job="exosphere", instance="b", cluster="chat", node="2"}', values: "1x20" }
      - { series: 'exosphere_info{job="exosphere", instance="c", cluster="chat", node="3"}', values: "1x20" }
      - { series: 'exosphere_info{job="exosphere", instance="d", cluster="chat", node="4"}', values: "1x4 stale" }
      - { series: 'exosphere_members{job="exosphere", instance="a", state="active"}', values: "4x4 3x15" }
      - { series: 'exosphere_members{job="exosphere", instance="b", state="active"}', values: "4x4 3x15" }
      - { series: 'exosphere_members{job="exosphere", instance="c", state="active"}', values: "3x4 3x15" }
      - { series: 'exosphere_members{job="exosphere", instance="c", state="draining"}', values: "1x4 0x15" }
      - { series: 'exosphere_members{job="exosphere", instance="d", state="active"}', values: "4x4 stale" }
      - { series: 'exosphere_links{job="exosphere", instance="a"}', values: "3x4 2x15" }
      - { series: 'exosphere_messages_unaccounted{job="exosphere", instance="a"}', values: "0x20" }
      - { series: 'exosphere_store_working{job="exosphere", instance="a"}', values: "1x20" }
    alert_rule_test:
      - { alertname: ExosphereClusterSplit, eval_time: 3m }
      - { alertname: ExosphereClusterSplit, eval_time: 15m }
      - { alertname: ExosphereLinksMissing, eval_time: 15m }
      - { alertname: ExosphereNotScraped, eval_time: 15m }
      - { alertname: ExosphereNodeUnreachable, eval_time: 15m }
      - { alertname: ExosphereMessagesUnaccounted, eval_time: 15m }
      - { alertname: ExosphereStoreFailed, eval_time: 15m }

  - name: a cluster of four that is split in two equal parts
    interval: 1m
    input_series:
      - { series: 'exosphere_info{job="exosphere", instance="a", cluster="chat", node="1"}', values: "1x10" }
      - { series: 'exosphere_info{job="exosphere", instance="b", cluster="chat", node="2"}', values: "1x10" }
      - { series: 'exosphere_info{job="exosphere", instance="c", cluster="chat", node="3"}', values: "1x10" }
      - { series: 'exosphere_info{job="exosphere", instance="d", cluster="chat", node="4"}', values: "1x10" }
      - { series: 'exosphere_members{job="exosphere", instance="a", state="active"}', values: "2x10" }
      - { series: 'exosphere_members{job="exosphere", instance="b", state="active"}', values: "2x10" }
      - { series: 'exosphere_members{job="exosphere", instance="c", state="active"}', values: "2x10" }
      - { series: 'exosphere_members{job="exosphere", instance="d", state="active"}', values: "2x10" }
    alert_rule_test:
      - alertname: ExosphereClusterSplit
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, cluster: chat, severity: critical }
            exp_annotations: { summary: "cluster chat is split: one of its nodes knows of only 2" }

  - name: a cluster of which one part is not scraped
    interval: 1m
    input_series:
      - { series: 'exosphere_info{job="exosphere", instance="a", cluster="chat", node="1"}', values: "1x10" }
      - { series: 'exosphere_info{job="exosphere", instance="b", cluster="chat", node="2"}', values: "1x10" }
      - { series: 'exosphere_members{job="exosphere", instance="a", state="active"}', values: "5x10" }
      - { series: 'exosphere_members{job="exosphere", instance="b", state="active"}', values: "3x10" }
    alert_rule_test:
      - alertname: ExosphereClusterSplit
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, cluster: chat, severity: critical }
            exp_annotations: { summary: "cluster chat is split: one of its nodes knows of only 3" }
      - alertname: ExosphereNotScraped
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: critical }
            exp_annotations: { summary: "Prometheus has no node to ask: the scrape job `exosphere` has no targets" }

  - name: a member that restarts, and later one that is missing until it is dismissed
    interval: 1m
    input_series:
      - { series: 'exosphere_members_missing{job="exosphere", instance="a"}', values: "1 1 0x2 1x9 0x5" }
      - { series: 'exosphere_members_missing{job="exosphere", instance="b"}', values: "1 1 0x2 1x9 0x5" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="missing"}', values: "1 1 0x2 1x9 0x5" }
    alert_rule_test:
      - { alertname: ExosphereMembersMissing, eval_time: 1m }
      - alertname: ExosphereMembersMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: warning }
            exp_annotations: { summary: "members have gone without a drain (1): start them again, or use `exosphere dismiss`" }
      - { alertname: ExosphereWarning, eval_time: 10m }
      - { alertname: ExosphereMembersMissing, eval_time: 18m }

  - name: tables that lose their spare voter, and then their majority
    interval: 1m
    input_series:
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="no_spare"}', values: "1x5 0x10" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="no_majority"}', values: "0x5 1x10" }
    alert_rule_test:
      - { alertname: ExosphereTablesStopped, eval_time: 4m }
      - alertname: ExosphereWarning
        eval_time: 4m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, kind: no_spare, severity: warning }
            exp_annotations: { summary: "a has the warning no_spare: its log has the remedy" }
      - alertname: ExosphereTablesStopped
        eval_time: 7m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, kind: no_majority, severity: critical }
            exp_annotations: { summary: "tables take no changes on a: `exosphere tables` says which voters to start" }
      - { alertname: ExosphereWarning, eval_time: 12m }

  - name: a node that is in trouble
    interval: 1m
    input_series:
      - { series: 'up{job="exosphere", instance="a"}', values: "0x20" }
      - { series: 'exosphere_members{job="exosphere", instance="a", state="active"}', values: "3x20" }
      - { series: 'exosphere_links{job="exosphere", instance="a"}', values: "1x20" }
      - { series: 'exosphere_link_lag_operations{job="exosphere", instance="a", peer="2"}', values: "20000x20" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="overload"}', values: "1x20" }
      - { series: 'exosphere_messages_unaccounted{job="exosphere", instance="a"}', values: "1x20" }
      - { series: 'exosphere_log_bytes{job="exosphere", instance="a"}', values: "90x20" }
      - { series: 'exosphere_log_limit_bytes{job="exosphere", instance="a"}', values: "100x20" }
      - { series: 'exosphere_store_working{job="exosphere", instance="a"}', values: "0x20" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="alone"}', values: "1x20" }
    alert_rule_test:
      - alertname: ExosphereWarning
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, kind: alone, severity: warning }
            exp_annotations: { summary: "a has the warning alone: its log has the remedy" }
      - alertname: ExosphereNodeUnreachable
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, severity: critical }
            exp_annotations: { summary: "a has not answered Prometheus for a minute" }
      - alertname: ExosphereLinksMissing
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, severity: warning }
            exp_annotations: { summary: "a has no link to some nodes that it knows of" }
      - alertname: ExosphereOverloaded
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, kind: overload, severity: warning }
            exp_annotations: { summary: "a slows its clients, because it or a peer is behind: see its log" }
      - alertname: ExospherePeerLags
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, peer: "2", severity: warning }
            exp_annotations: { summary: "2 is 20000 operations behind a" }
      - alertname: ExosphereMessagesUnaccounted
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, severity: critical }
            exp_annotations: { summary: "a has lost track of 1 messages: please report this bug" }
      - alertname: ExosphereLogsNearLimit
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, severity: warning }
            exp_annotations: { summary: "the logs of a use 90% of their limit" }
      - alertname: ExosphereStoreFailed
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, severity: critical }
            exp_annotations: { summary: "a no longer stores anything" }

  - name: messages and clients that are lost
    interval: 1m
    input_series:
      - { series: 'exosphere_stored_messages_dropped_total{job="exosphere", instance="a", cause="topic_bytes"}', values: "0x10 10x20" }
      - { series: 'exosphere_stored_messages_dropped_total{job="exosphere", instance="a", cause="withdrawn"}', values: "0+10x30" }
      - { series: 'exosphere_stored_messages_expired_total{job="exosphere", instance="a"}', values: "0x10 10x20" }
      - { series: 'exosphere_pushes_lost_total{job="exosphere", instance="a"}', values: "_x10 3x20" }
      - { series: 'exosphere_slow_consumers_total{job="exosphere", instance="a"}', values: "0x10 20x20" }
      - { series: 'exosphere_disconnects_total{job="exosphere", instance="a", reason="lost"}', values: "0+10x60" }
      - { series: 'exosphere_disconnects_total{job="exosphere", instance="a", reason="left"}', values: "0+5x60" }
    alert_rule_test:
      - { alertname: ExosphereMessagesLost, eval_time: 9m }
      - alertname: ExosphereMessagesLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: { cause: topic_bytes, severity: warning }
            exp_annotations: { summary: "10 messages were dropped in ten minutes: topic_bytes" }
      - alertname: ExosphereMessagesExpired
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "10 messages expired in ten minutes before all clients had them" }
      - alertname: ExospherePushesLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "no handler got 3 acknowledged pushes, and their clients were not told" }
      - alertname: ExosphereSlowConsumers
        eval_time: 15m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations: { summary: "clients of a were too slow 20 times in ten minutes" }
      - alertname: ExosphereClientsLost
        eval_time: 40m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "more than half of the connections that end are lost, too slow or invalid" }

  - name: old losses, and a failed scrape
    interval: 1m
    input_series:
      - { series: 'exosphere_pushes_lost_total{job="exosphere", instance="a"}', values: "7x29 stale 7x30" }
    alert_rule_test:
      - { alertname: ExospherePushesLost, eval_time: 40m }

  - name: clients that leave as they should, and a few that do not
    interval: 1m
    input_series:
      - { series: 'exosphere_disconnects_total{job="exosphere", instance="a", reason="lost"}', values: "0+10x60" }
      - { series: 'exosphere_disconnects_total{job="exosphere", instance="a", reason="left"}', values: "0+20x60" }
    alert_rule_test:
      - { alertname: ExosphereClientsLost, eval_time: 40m }

  # The buckets are those that nodes have.
  - name: slow deliveries and handlers
    interval: 1m
    input_series:
      - { series: 'exosphere_delivery_seconds_bucket{job="exosphere", instance="a", le="1"}', values: "0+10x30" }
      - { series: 'exosphere_delivery_seconds_bucket{job="exosphere", instance="a", le="5"}', values: "0+20x30" }
      - { series: 'exosphere_delivery_seconds_bucket{job="exosphere", instance="a", le="+Inf"}', values: "0+20x30" }
      - { series: 'exosphere_handler_seconds_bucket{job="exosphere", instance="a", le="5"}', values: "0+10x30" }
      - { series: 'exosphere_handler_seconds_bucket{job="exosphere", instance="a", le="30"}', values: "0+20x30" }
      - { series: 'exosphere_handler_seconds_bucket{job="exosphere", instance="a", le="+Inf"}', values: "0+20x30" }
    alert_rule_test:
      - alertname: ExosphereDeliverySlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: "one message in a hundred takes more than a second to a connection" }
      - alertname: ExosphereHandlersSlow
        eval_time: 20m
        exp_alerts:
          - exp_labels: { instance: a, severity: warning }
            exp_annotations: { summary: "one call of a handler in a hundred takes more than 5 s on a" }

  - name: a licence that ends in thirty days alerts once, until one without an end replaces it
    interval: 1m
    input_series:
      - { series: 'exosphere_license_expiry_timestamp_seconds{job="exosphere", instance="a"}', values: "2592300x20 stale" }
      - { series: 'exosphere_license_seats{job="exosphere", instance="a"}', values: "2x40" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_ends"}', values: "0x4 1x15 0x19" }
      - { series: 'exosphere_license_expiry_timestamp_seconds{job="exosphere", instance="b"}', values: "2592300x20 stale" }
      - { series: 'exosphere_license_seats{job="exosphere", instance="b"}', values: "2x40" }
      - { series: 'exosphere_warnings{job="exosphere", instance="b", kind="license_ends"}', values: "0x4 1x15 0x19" }
    alert_rule_test:
      - { alertname: ExosphereLicenseEnds, eval_time: 2m }
      - alertname: ExosphereLicenseEnds
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: warning }
            exp_annotations: { summary: "the licence ends in 29d 23h 50m 0s" }
      - { alertname: ExosphereWarning, eval_time: 15m }
      - { alertname: ExosphereLicenseEnds, eval_time: 30m }

  - name: a licence in its grace period, and after it
    interval: 1m
    input_series:
      - { series: 'exosphere_license_expiry_timestamp_seconds{job="exosphere", instance="a"}', values: "0x30" }
      - { series: 'exosphere_license_seats{job="exosphere", instance="a"}', values: "2x10 1x19" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_grace"}', values: "1x10 0x19" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_not_in_force"}', values: "0x10 1x19" }
    alert_rule_test:
      - alertname: ExosphereLicenseInGrace
        eval_time: 8m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: warning }
            exp_annotations: { summary: "the licence has ended, and is in its grace period: install a new one" }
      - { alertname: ExosphereLicenseNotInForce, eval_time: 8m }
      - { alertname: ExosphereLicenseEnds, eval_time: 8m }
      - { alertname: ExosphereWarning, eval_time: 8m }
      - alertname: ExosphereLicenseNotInForce
        eval_time: 20m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: critical }
            exp_annotations: { summary: "the licence is not in force, so a node that restarts may be refused: `exosphere license` says why" }
      - { alertname: ExosphereLicenseInGrace, eval_time: 20m }
      - { alertname: ExosphereWarning, eval_time: 20m }

  - name: an excess that ends by itself, and one that lasts
    interval: 1m
    input_series:
      - { series: 'exosphere_license_seats_used{job="exosphere", instance="a"}', values: "5x20" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_excess"}', values: "1 1 0x5 1x12" }
    alert_rule_test:
      - { alertname: ExosphereLicenseExceeded, eval_time: 1m }
      - alertname: ExosphereLicenseExceeded
        eval_time: 15m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: warning }
            exp_annotations: { summary: "5 nodes serve clients, which is more than the licence allows" }
      - { alertname: ExosphereWarning, eval_time: 15m }

  - name: a refused node, an excluded one, and a licence of an unknown key
    interval: 1m
    input_series:
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_refusal"}', values: "1x10" }
      - { series: 'exosphere_warnings{job="exosphere", instance="b", kind="license_refusal"}', values: "1x10" }
      - { series: 'exosphere_warnings{job="exosphere", instance="b", kind="license_excluded"}', values: "1x10" }
      - { series: 'exosphere_warnings{job="exosphere", instance="a", kind="license_unverified"}', values: "1x10" }
    alert_rule_test:
      - alertname: ExosphereNodeRefused
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, severity: warning }
            exp_annotations: { summary: "a node has stopped, because no seat was free: `exosphere license` names it" }
      - alertname: ExosphereNodeExcluded
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: b, kind: license_excluded, severity: critical }
            exp_annotations: { summary: "b serves nobody, because its peers count it as one too many" }
      - alertname: ExosphereWarning
        eval_time: 5m
        exp_alerts:
          - exp_labels: { job: exosphere, instance: a, kind: license_unverified, severity: warning }
            exp_annotations: { summary: "a has the warning license_unverified: its log has the remedy" }

  - name: long histories, and later a backlog
    interval: 1m
    input_series:
      - { series: 'exosphere_messages_pending{job="exosphere", instance="a"}', values: "90000x30" }
      - { series: 'exosphere_messages_awaited{job="exosphere", instance="a"}', values: "0x15 60000x15" }
    alert_rule_test:
      - { alertname: ExosphereBacklog, eval_time: 15m }
      - alertname: ExosphereBacklog
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: exosphere }
            exp_annotations: { summary: "clients or subscriptions have yet to get 60000 messages" }
