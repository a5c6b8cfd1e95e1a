# Ratios worth keeping, and what should wake somebody. Each alert names the command that shows more.
groups:
  - name: neurocache-ratios
    rules:
      - record: instance:neurocache_hit:ratio_rate5m
        expr: >
          sum by (instance) (rate(neurocache_requests_total{cache=~"hit|stale|prefetched"}[5m]))
          / sum by (instance) (rate(neurocache_requests_total{cache=~"hit|stale|prefetched|miss|revalidated|collapsed"}[5m]))
      - record: instance:neurocache_byte_hit:ratio_rate5m
        expr: >
          1 - sum by (instance) (rate(neurocache_origin_received_bytes_total[5m]))
          / sum by (instance) (rate(neurocache_sent_bytes_total[5m]))
      # Who is told to come back gets 503, and is no error. A node of an older version counts none.
      - record: instance:neurocache_overload_shed:rate5m
        expr: >
          sum by (instance) (rate(neurocache_overload_shed_total[5m]))
          or 0 * sum by (instance) (rate(neurocache_responses_total[5m]))
      - record: instance:neurocache_server_error:ratio_rate5m
        expr: >
          (sum by (instance) (rate(neurocache_responses_total{status_class="5xx"}[5m])) - instance:neurocache_overload_shed:rate5m)
          / (sum by (instance) (rate(neurocache_responses_total[5m])) - instance:neurocache_overload_shed:rate5m > 0)

  - name: neurocache-edge
    rules:
      - alert: NeuroCacheDown
        expr: up{job="neurocache"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          command: systemctl status neurocache
      - alert: NeuroCacheServerErrors
        expr: instance:neurocache_server_error:ratio_rate5m > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanizePercentage }} of requests with 5xx"
          command: neurocache ctl log --status 5xx
      - alert: NeuroCacheOriginDown
        expr: neurocache_origin_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} sends nothing to {{ $labels.origin }}"
          command: neurocache ctl status
      - alert: NeuroCacheOriginOverloaded
        expr: neurocache_origin_overloaded == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.origin }} has more to do than it can, says {{ $labels.instance }}"
          command: neurocache ctl line
      - alert: NeuroCacheShedding
        expr: rate(neurocache_requests_shed_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests because a bound is reached"
          command: neurocache ctl stat 'requests_*'
      - alert: NeuroCacheHitRatioLow
        expr: >
          instance:neurocache_hit:ratio_rate5m < 0.7 * (instance:neurocache_hit:ratio_rate5m offset 1d)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} hits {{ $value | humanizePercentage }}, much less than yesterday"
          command: neurocache ctl top --once
      - alert: NeuroCacheCorruptObjects
        expr: increase(neurocache_objects_corrupt_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found damaged objects: look at its disk and memory"
          command: neurocache ctl stat 'objects_*'
      - alert: NeuroCacheDiskErrors
        expr: increase(neurocache_cache_disk_errors_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} refuses reads or writes of the cache"
          command: neurocache doctor
      - alert: NeuroCacheSlowReads
        expr: >
          rate(neurocache_cache_disk_read_seconds_total[5m])
          / (rate(neurocache_cache_disk_reads_total[5m]) > 1) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for a read of its cache"
          command: neurocache doctor
      - alert: NeuroCacheCertificateExpiring
        # Some certificates live for a day: theirs is the last sixth.
        expr: neurocache_certificate_expires_in_seconds < 86400 and neurocache_certificate_expiring_soon == 1
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.host }} ends in {{ $value | humanizeDuration }}"
          command: neurocache doctor

  - name: neurocache-store
    rules:
      - alert: NeuroCacheMemberCertificateExpiring
        expr: neurocache_certificate_file_expires_in_seconds and neurocache_certificate_file_expiring_soon == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          command: neurocache ctl ca renew ./ca
      - alert: NeuroCacheRaftMemberFailed
        expr: neurocache_store_ended == 1
        labels: { severity: critical }
        annotations:
          summary: "the Raft member of {{ $labels.instance }} has failed: the node misses purges until it is restarted"
          command: neurocache doctor
      - alert: NeuroCacheNoLeader
        expr: neurocache_store_leader == 0 unless neurocache_store_ended == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader: a majority of members has to run"
          command: neurocache ctl members list
      - alert: NeuroCacheLeaderChanges
        expr: increase(neurocache_store_leader_changes_total[1h]) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leaders in an hour"
          command: neurocache ctl status --cluster
      - alert: NeuroCacheSlowDisk
        expr: histogram_quantile(0.99, rate(neurocache_store_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} waits {{ $value | humanizeDuration }} for its log's disk"
          command: neurocache ctl status -o json
      - alert: NeuroCacheStoreAlarm
        expr: neurocache_store_alarm > 0
        labels: { severity: critical }
        annotations:
          summary: "node {{ $labels.peer }} has raised {{ $labels.kind }}"
          command: neurocache ctl alarm
