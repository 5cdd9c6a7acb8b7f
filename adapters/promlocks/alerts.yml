# Prometheus alerting rules for the metrics of promlocks; see docs/monitoring.md.
# They assume that a lock is held for less than five minutes and that the TTL is at most a minute.
groups:
  - name: etcd-concurrency
    rules:
      - alert: LockSessionDown
        expr: lock_session_left_seconds <= 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no etcd session and cannot lock or lead."

      - alert: ElectionHasNoLeader
        # A replica that has given up after an error goes on exporting 0.
        expr: sum by (job, name) (election_leading) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ $labels.job }} leads {{ $labels.name }}."

      - alert: LockAcquisitionsFailing
        # Sessions can be healthy meanwhile: an etcd that is out of space still renews leases.
        expr: |
          sum by (job, name) (rate(lock_failed_total{reason=~"other|unavailable"}[5m])) > 0
          unless
          sum by (job, name) (rate(lock_acquired_total[5m]))
            >= 10 * sum by (job, name) (rate(lock_failed_total{reason=~"other|unavailable"}[5m]))
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} cannot acquire {{ $labels.name }}: etcd rejects the requests or is unavailable."

      - alert: LockHeldTooLong
        # Includes a holder that has lost its lock and still blocks the name in its process.
        expr: lock_longest_hold_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has held {{ $labels.name }} for {{ $value | humanizeDuration }}."

      - alert: LockWaiterStarved
        expr: lock_longest_wait_seconds > 300
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has waited {{ $value | humanizeDuration }} for {{ $labels.name }}."

      - alert: LockWaitsTimingOut
        # "unless" also matches a lock that has never been acquired.
        expr: |
          sum by (job, name) (rate(lock_failed_total{reason="timeout"}[5m])) > 0
          unless
          sum by (job, name) (rate(lock_acquired_total[5m]))
            >= 10 * sum by (job, name) (rate(lock_failed_total{reason="timeout"}[5m]))
        for: 6m # longer than the window, so that a single timeout does not fire
        labels: {severity: warning}
        annotations:
          summary: "Calls of {{ $labels.job }} keep timing out while they wait for {{ $labels.name }}."

      - alert: LockLost
        expr: increase(lock_lost_total{cause=~"deadline|lease gone|other"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost {{ $labels.name }} ({{ $labels.cause }})."

      - alert: LockKeyDeleted
        expr: increase(lock_lost_total{cause="key deleted"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The key of {{ $labels.name }} was deleted while {{ $labels.instance }} held it."

      - alert: LockKeyLeftBehind
        expr: lock_keys_left_behind > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot delete a key that blocks a lock."

      - alert: LockRenewalsFailing
        expr: rate(lock_renewals_failed_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Lease renewals of {{ $labels.instance }} keep failing."

      - alert: LockRequestsRetried
        expr: rate(lock_calls_repeated_total[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} retries {{ $value | humanize }} requests to etcd per second."

      - alert: TransactionsConflict
        expr: |
          sum by (job) (rate(stm_attempts_total{outcome="conflict"}[5m]))
            / sum by (job) (rate(stm_attempts_total{outcome=~"conflict|committed"}[5m])) > 0.75
        for: 6m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the transaction attempts of {{ $labels.job }} conflict."
