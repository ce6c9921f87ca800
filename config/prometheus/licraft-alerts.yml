# Prometheus alerting rules for licraft.
#
# Only the current leader exports the pool-wide metrics. `max without (instance, server)` merges
# them into one series that continues when the leader changes.

groups:
  - name: licraft
    rules:
      - alert: LicraftPoolStopped
        expr: |
          max without (instance, server) (up{job="licraft"}) == 0
          or max without (instance, server) (licraft_ready) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No server in the pool {{ $labels.pool }} can grant seats.
          description: >-
            Clients keep their seats for `ttl` after their last successful heartbeat. Restore the
            quorum first: more than half of the servers must be running and able to reach each
            other. Investigate the cause afterward.

      - alert: LicraftServerDown
        expr: up{job="licraft"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The license server {{ $labels.server }} ({{ $labels.instance }}) is not responding.
          description: >-
            The pool keeps working while more than half of its servers are running. Restart the
            server, and check its log to see why it stopped.

      - alert: LicraftNoSpareServer
        expr: |
          max without (instance, server) (licraft_pool_failures_tolerated) == 0
          and sum without (instance, server, state) (licraft_pool_servers) > 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The pool {{ $labels.pool }} will stop granting seats if one more server fails.
          description: Run `licraft status` to see which servers are down.

      - alert: LicraftSeatsNearlyAllInUse
        expr: |
          max without (instance, server) (licraft_pool_seats_in_use)
          / max without (instance, server) (licraft_pool_seats_in_service) > 0.95
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the seats of {{ $labels.feature }} are in use."
          description: Run `licraft holders --feature {{ $labels.feature }}` to see who holds the seats.

      - alert: LicraftOverdraft
        expr: max without (instance, server) (licraft_pool_seats_overdrawn) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} more seats of {{ $labels.feature }} are in use or booked than are licensed."
          description: The license allows an overdraft. Your vendor may ask how much of it was used.

      - alert: LicraftSeatsExpire
        expr: |
          max without (instance, server) (licraft_pool_expiry_timestamp_seconds) - time()
          < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            Seats of {{ $labels.feature }}
            {{ if gt $value 0.0 }}expire in {{ $value | humanizeDuration }}{{ else }}have expired{{ end }}.
          description: Ask the vendor for a new license code, and add it with `licraft license add-code`.

      - alert: LicraftDenialsRise
        expr: |
          sum without (instance, server) (increase(licraft_denials_total[1h])) > 10
          unless
          sum without (instance, server) (increase(licraft_denials_total[1h]))
          <= 2 * sum without (instance, server) (increase(licraft_denials_total[1h] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $value | printf "%.0f" }} requests for {{ or $labels.feature "unknown features" }} were
            denied in an hour ({{ $labels.reason }}), twice as many as in the hour before.
          description: The licraft web UI lists recent denials and how they could have been avoided.

      - alert: LicraftLongWait
        expr: max without (instance, server) (licraft_longest_wait_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: >-
            A request has been waiting for seats of {{ $labels.feature }} for {{ $value | humanizeDuration }}.
          description: Run `licraft holders --feature {{ $labels.feature }}` to see who holds the seats.

      - alert: LicraftSlowDisk
        expr: >-
          rate(licraft_disk_sync_seconds_sum[2m]) / rate(licraft_disk_sync_seconds_count[2m]) > 0.25
          or licraft_disk_sync_pending_seconds > 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync.
          description: Run `licraft status` to identify the disk. Fix it, or move data_dir to another disk.

      # The subject is the site at a parent pool, and the parent pool at a site.
      - alert: LicraftSiteNoContact
        expr: max without (instance, server, severity) (licraft_alerts{code=~"(site|parent)_no_contact"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The pool {{ $labels.pool }} has no contact with {{ $labels.subject }}.
          description: The site works on its own until its lease ends. Run `licraft status` to see when that is.

      - alert: LicraftSiteLeaseEnding
        expr: max without (instance, server, severity) (licraft_alerts{code=~"(site|parent)_lease_expiry"}) > 0
        labels: {severity: critical}
        annotations:
          summary: The lease between {{ $labels.pool }} and {{ $labels.subject }} is ending or has ended.
          description: Restore the link. When the lease ends, the site's users lose their seats.

      - alert: LicraftTrouble
        expr: max without (instance, server) (licraft_trouble_lines) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: The pool {{ $labels.pool }} has open alerts that need attention.
          description: Run `licraft status` and read the lines that begin with an exclamation mark.
