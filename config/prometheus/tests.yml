# Unit tests for the rules. Run them with: promtool test rules tests.yml

rule_files: [licraft-alerts.yml, flexlm-names.yml]
evaluation_interval: 1m

tests:
  - name: LicraftServerDown fires after 5 minutes, and LicraftNoSpareServer after 2.
    interval: 1m
    input_series:
      - {series: 'up{job="licraft", pool="acme", server="alpha", instance="a:1"}', values: "1x60"}
      - {series: 'up{job="licraft", pool="acme", server="gamma", instance="c:1"}', values: "1x9 0x50"}
      - {series: 'licraft_ready{pool="acme", server="alpha", instance="a:1"}', values: "1x60"}
      - series: 'licraft_pool_failures_tolerated{pool="acme", server="alpha", instance="a:1"}'
        values: "1x9 0x50"
      - {series: 'licraft_pool_servers{pool="acme", server="alpha", state="up"}', values: "3x9 2x50"}
      - {series: 'licraft_pool_servers{pool="acme", server="alpha", state="down"}', values: "0x9 1x50"}
    alert_rule_test:
      - {eval_time: 14m, alertname: LicraftServerDown, exp_alerts: []}
      - eval_time: 15m
        alertname: LicraftServerDown
        exp_alerts:
          - exp_labels: {severity: warning, job: licraft, pool: acme, server: gamma, instance: "c:1"}
            exp_annotations:
              summary: The license server gamma (c:1) is not responding.
              description: >-
                The pool keeps working while more than half of its servers are running. Restart the
                server, and check its log to see why it stopped.
      - {eval_time: 11m, alertname: LicraftNoSpareServer, exp_alerts: []}
      - eval_time: 12m
        alertname: LicraftNoSpareServer
        exp_alerts:
          - exp_labels: {severity: critical, pool: acme}
            exp_annotations:
              summary: The pool acme will stop granting seats if one more server fails.
              description: Run `licraft status` to see which servers are down.
      - {eval_time: 30m, alertname: LicraftPoolStopped, exp_alerts: []}

  - name: LicraftNoSpareServer does not fire for a pool of one or two servers.
    interval: 1m
    input_series:
      - {series: 'licraft_pool_failures_tolerated{pool="solo"}', values: "0x60"}
      - {series: 'licraft_pool_servers{pool="solo", state="up"}', values: "2x60"}
    alert_rule_test:
      - {eval_time: 30m, alertname: LicraftNoSpareServer, exp_alerts: []}

  - name: LicraftPoolStopped fires if no server is ready, and also if no server responds.
    interval: 1m
    input_series:
      - {series: 'up{job="licraft", pool="acme", instance="a:1"}', values: "1x19 0x20"}
      - {series: 'up{job="licraft", pool="acme", instance="b:1"}', values: "0x40"}
      - {series: 'licraft_ready{job="licraft", pool="acme", instance="a:1"}', values: "1x9 0x9 stale"}
    alert_rule_test:
      - {eval_time: 9m, alertname: LicraftPoolStopped, exp_alerts: []}
      - eval_time: 15m
        alertname: LicraftPoolStopped
        exp_alerts: &stopped
          - exp_labels: {severity: critical, job: licraft, pool: acme}
            exp_annotations:
              summary: No server in the pool acme can grant seats.
              description: >-
                Clients keep their seats for `ttl` after their last successful heartbeat. Restore
                the quorum first: more than half of the servers must be running and able to reach
                each other. Investigate the cause afterward.
      - {eval_time: 30m, alertname: LicraftPoolStopped, exp_alerts: *stopped}

  - name: LicraftSeatsNearlyAllInUse fires after 5 minutes, even if the leader changes.
    interval: 1m
    input_series:
      - series: 'licraft_pool_seats_in_use{pool="acme", feature="cad", instance="a:1"}'
        values: "95 96x6 stale"
      - {series: 'licraft_pool_seats_in_use{pool="acme", feature="cad", instance="b:1"}', values: "_x6 96x9"}
      - series: 'licraft_pool_seats_in_service{pool="acme", feature="cad", instance="a:1"}'
        values: "100x6 stale"
      - series: 'licraft_pool_seats_in_service{pool="acme", feature="cad", instance="b:1"}'
        values: "_x6 100x9"
    alert_rule_test:
      - {eval_time: 5m, alertname: LicraftSeatsNearlyAllInUse, exp_alerts: []}
      - eval_time: 8m
        alertname: LicraftSeatsNearlyAllInUse
        exp_alerts:
          - exp_labels: {severity: warning, pool: acme, feature: cad}
            exp_annotations:
              summary: 96% of the seats of cad are in use.
              description: Run `licraft holders --feature cad` to see who holds the seats.

  - name: LicraftOverdraft fires after 5 minutes.
    interval: 1m
    input_series:
      - {series: 'licraft_pool_seats_overdrawn{pool="acme", feature="cad", instance="a:1"}', values: "0 2x20"}
      - {series: 'licraft_pool_seats_overdrawn{pool="acme", feature="sim", instance="a:1"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 5m, alertname: LicraftOverdraft, exp_alerts: []}
      - eval_time: 6m
        alertname: LicraftOverdraft
        exp_alerts:
          - exp_labels: {severity: warning, pool: acme, feature: cad}
            exp_annotations:
              summary: 2 more seats of cad are in use or booked than are licensed.
              description: The license allows an overdraft. Your vendor may ask how much of it was used.

  - name: LicraftSeatsExpire fires 14 days before the expiry, and also after it.
    interval: 1m
    input_series:
      # The timestamps are in seconds since the start of the test.
      - {series: 'licraft_pool_expiry_timestamp_seconds{feature="cad"}', values: "1211400x35 stale"}
      - {series: 'licraft_pool_expiry_timestamp_seconds{feature="sim"}', values: "_x40 600x20"}
    alert_rule_test:
      - {eval_time: 30m, alertname: LicraftSeatsExpire, exp_alerts: []}
      - eval_time: 31m
        alertname: LicraftSeatsExpire
        exp_alerts:
          - exp_labels: {severity: warning, feature: cad}
            exp_annotations:
              summary: Seats of cad expire in 13d 23h 59m 0s.
              description: &renew >-
                Ask the vendor for a new license code, and add it with `licraft license add-code`.
      - eval_time: 41m
        alertname: LicraftSeatsExpire
        exp_alerts:
          - exp_labels: {severity: warning, feature: sim}
            exp_annotations: {summary: Seats of sim have expired., description: *renew}

  - name: LicraftDenialsRise fires when there are many more denials than in the previous hour.
    interval: 1m
    input_series:
      - series: 'licraft_denials_total{feature="cad", reason="no_seats", instance="a:1"}'
        values: "0x119 0+1x60 60x120"
      - series: 'licraft_denials_total{feature="sim", reason="no_seats", instance="a:1"}'
        values: "0+1x300"
    alert_rule_test:
      - {eval_time: 119m, alertname: LicraftDenialsRise, exp_alerts: []}
      - eval_time: 180m
        alertname: LicraftDenialsRise
        exp_alerts:
          - exp_labels: {severity: warning, feature: cad, reason: no_seats}
            exp_annotations:
              summary: >-
                60 requests for cad were denied in an hour (no_seats), twice as many as in the hour
                before.
              description: The licraft web UI lists recent denials and how they could have been avoided.
      - {eval_time: 240m, alertname: LicraftDenialsRise, exp_alerts: []}

  - name: LicraftLongWait fires after 10 minutes, and LicraftTrouble after 15.
    interval: 1m
    input_series:
      - {series: 'licraft_longest_wait_seconds{feature="cad", instance="a:1"}', values: "0+60x60"}
      - {series: 'licraft_longest_wait_seconds{feature="cad", instance="b:1"}', values: "0x60"}
      - {series: 'licraft_trouble_lines{pool="acme", instance="a:1"}', values: "0x9 2x60"}
    alert_rule_test:
      - {eval_time: 10m, alertname: LicraftLongWait, exp_alerts: []}
      - eval_time: 11m
        alertname: LicraftLongWait
        exp_alerts:
          - exp_labels: {severity: warning, feature: cad}
            exp_annotations:
              summary: A request has been waiting for seats of cad for 11m 0s.
              description: Run `licraft holders --feature cad` to see who holds the seats.
      - {eval_time: 24m, alertname: LicraftTrouble, exp_alerts: []}
      - eval_time: 25m
        alertname: LicraftTrouble
        exp_alerts:
          - exp_labels: {severity: info, pool: acme}
            exp_annotations:
              summary: The pool acme has open alerts that need attention.
              description: Run `licraft status` and read the lines that begin with an exclamation mark.

  - name: LicraftSlowDisk fires for a slow or hanging disk, but not for a fast one.
    interval: 30s
    input_series:
      - {series: 'licraft_disk_sync_seconds_sum{instance="a:1"}', values: "0+20x20"}
      - {series: 'licraft_disk_sync_seconds_count{instance="a:1"}', values: "0+10x20"}
      - {series: 'licraft_disk_sync_seconds_sum{instance="b:1"}', values: "0+1x20"}
      - {series: 'licraft_disk_sync_seconds_count{instance="b:1"}', values: "0+100x20"}
      - {series: 'licraft_disk_sync_pending_seconds{instance="b:1"}', values: "0x20"}
      - {series: 'licraft_disk_sync_pending_seconds{instance="c:1"}', values: "0+30x20"}
    alert_rule_test:
      - {eval_time: 2m, alertname: LicraftSlowDisk, exp_alerts: []}
      - eval_time: 5m
        alertname: LicraftSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:1"}
            exp_annotations:
              summary: The disk of a:1 takes 2s to sync.
              description: Run `licraft status` to identify the disk. Fix it, or move data_dir to another disk.
          - exp_labels: {severity: warning, instance: "c:1"}
            exp_annotations:
              summary: The disk of c:1 takes 5m 0s to sync.
              description: Run `licraft status` to identify the disk. Fix it, or move data_dir to another disk.

  - name: A site without contact fires a warning, and a critical alert before its lease ends.
    interval: 1m
    input_series:
      - series: 'licraft_alerts{pool="acme", instance="a:1", code="site_no_contact", subject="lyon", severity="warning"}'
        values: "1x20"
      - series: 'licraft_alerts{pool="acme", instance="a:1", code="site_lease_expiry", subject="lyon", severity="warning"}'
        values: "_x10 1x10"
    alert_rule_test:
      - {eval_time: 4m, alertname: LicraftSiteNoContact, exp_alerts: []}
      - {eval_time: 6m, alertname: LicraftSiteLeaseEnding, exp_alerts: []}
      - eval_time: 6m
        alertname: LicraftSiteNoContact
        exp_alerts:
          - exp_labels: {severity: warning, pool: acme, code: site_no_contact, subject: lyon}
            exp_annotations:
              summary: The pool acme has no contact with lyon.
              description: The site works on its own until its lease ends. Run `licraft status` to see when that is.
      - eval_time: 12m
        alertname: LicraftSiteLeaseEnding
        exp_alerts:
          - exp_labels: {severity: critical, pool: acme, code: site_lease_expiry, subject: lyon}
            exp_annotations:
              summary: The lease between acme and lyon is ending or has ended.
              description: Restore the link. When the lease ends, the site's users lose their seats.

  - name: The metrics are also recorded under the names that flexlm_exporter uses.
    interval: 1m
    input_series:
      - {series: 'up{job="licraft", pool="acme", instance="10.0.0.11:7700"}', values: "1x5"}
      - {series: 'up{job="licraft", pool="acme", instance="10.0.0.12:7700"}', values: "0x5"}
      - {series: 'licraft_leader{job="licraft", pool="acme", instance="10.0.0.11:7700"}', values: "1x5"}
      - {series: 'licraft_ready{job="licraft", pool="acme", instance="10.0.0.11:7700"}', values: "1x5"}
      - {series: 'licraft_pool_seats_in_use{pool="acme", feature="cad"}', values: "7x5"}
      - {series: 'licraft_pool_seats_in_service{pool="acme", feature="cad"}', values: "9x5"}
      - {series: 'licraft_pool_expiry_timestamp_seconds{pool="acme", feature="cad"}', values: "5x5"}
    promql_expr_test:
      - expr: '{__name__=~"flexlm_.*"}'
        eval_time: 2m
        exp_samples:
          - {labels: 'flexlm_feature_used{app="acme", name="cad"}', value: 7}
          - {labels: 'flexlm_feature_issued{app="acme", name="cad"}', value: 9}
          - {labels: 'flexlm_feature_expiration_seconds{app="acme", name="cad"}', value: 5}
          - {labels: 'flexlm_vendor_status{app="acme", name="licraft"}', value: 1}
          - labels: 'flexlm_server_status{app="acme", fqdn="10.0.0.11", port="7700", master="true"}'
            value: 1
          - labels: 'flexlm_server_status{app="acme", fqdn="10.0.0.12", port="7700", master="false"}'
            value: 0
