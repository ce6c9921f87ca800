# Alerts for licraft: what an administrator wants to know before the phone rings.
#
# Figures of the whole pool come from its leader, which can change: `max without (instance, server)`
# makes one series of them.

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
          summary: No server of the pool {{ $labels.pool }} grants seats.
          description: >-
            Programs keep their seats for a minute after their last answered heartbeat. Get more than
            half of the servers to run and to reach each other; the cause can wait.

      - alert: LicraftServerDown
        expr: up{job="licraft"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The license server {{ $labels.server }} ({{ $labels.instance }}) does not answer.
          description: >-
            The others go on while more than half of them run. Start it again; its own log says why it
            ended.

      - alert: LicraftNoSpareServer
        expr: |
          max without (instance, server) (licraft_pool_failures_tolerated) == 0
          and sum without (instance, server, state) (licraft_pool_servers) > 2
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: If one more server of the pool {{ $labels.pool }} fails, it stops granting seats.
          description: licraft status names the servers that are missing.

      - alert: LicraftSeatsNearlyAllInUse
        expr: |
          max without (instance, server) (licraft_pool_seats_in_use)
          / max without (instance, server) (licraft_pool_seats_in_service) > 0.95
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the seats of {{ $labels.feature }} are in use."
          description: licraft holders --feature {{ $labels.feature }} says who has them.

      - alert: LicraftOverdraft
        expr: max without (instance, server) (licraft_pool_seats_overdrawn) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} more seats of {{ $labels.feature }} are in use than are licensed."
          description: The license has an overdraft. Your vendor may ask what was used of it.

      - alert: LicraftSeatsExpire
        expr: |
          max without (instance, server) (licraft_pool_expiry_timestamp_seconds) - time()
          < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            Seats of {{ $labels.feature }}
            {{ if gt $value 0.0 }}expire in {{ $value | humanizeDuration }}{{ else }}have expired{{ end }}.
          description: Ask the vendor for a new license code, and add it with licraft license add-code.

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
          description: The page of the pool names the latest ones, with what would have helped.

      - alert: LicraftLongWait
        expr: max without (instance, server) (licraft_longest_wait_seconds) > 600
        labels: {severity: warning}
        annotations:
          summary: >-
            Somebody has waited for seats of {{ $labels.feature }} for {{ $value | humanizeDuration }}.
          description: licraft holders --feature {{ $labels.feature }} says who has them.

      - alert: LicraftSlowDisk
        expr: >-
          rate(licraft_disk_sync_seconds_sum[2m]) / rate(licraft_disk_sync_seconds_count[2m]) > 0.25
          or licraft_disk_sync_pending_seconds > 5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync.
          description: licraft status names the disk. Fix it, or move data_dir to another one.

      - alert: LicraftTrouble
        expr: max without (instance, server) (licraft_trouble_lines) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: The pool {{ $labels.pool }} needs an administrator, not at once.
          description: licraft status says why, in the lines that begin with an exclamation mark.
