# Recording and alerting rules for NeuroCache. The `command` annotation of an alert shows details.
groups:
  - name: neurocache-ratios
    rules:
      - record: instance:neurocache_hit:ratio_rate5m
        expr: >
          sum by (instance) (rate(neurocache_requests_total{cache=~"hit|stale|prefetched"}[5m]))
          / sum by (instance) (rate(neurocache_requests_total{cache=~"hit|stale|prefetched|miss|revalidated|collapsed"}[5m]))
      - record: instance:neurocache_server_error:ratio_rate5m
        expr: >
          sum by (instance) (rate(neurocache_responses_total{status_class="5xx"}[5m]))
          / (sum by (instance) (rate(neurocache_responses_total[5m])) > 0)

  - name: neurocache-edge
    rules:
      - alert: NeuroCacheDown
        expr: up{job="neurocache"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down: Prometheus cannot scrape it"
          command: systemctl status neurocache
      - alert: NeuroCacheServerErrors
        expr: instance:neurocache_server_error:ratio_rate5m > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the responses of {{ $labels.instance }} are 5xx errors"
          command: neurocache ctl log --status 5xx
      - alert: NeuroCacheSiteDown
        expr: neurocache_sites_down > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Sites that respond with 503 on {{ $labels.instance }} because a dependency is unusable: {{ $value }}"
          command: neurocache ctl status
      - alert: NeuroCacheOriginDown
        expr: neurocache_origin_up == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Origin {{ $labels.origin }} is down as seen from {{ $labels.instance }}"
          command: neurocache ctl status
      # By Little's law, the rate of the sum is the mean number of requests that wait for a response.
      - alert: NeuroCacheOriginBacklog
        expr: >
          neurocache_origin_queued_requests >= 32
          or rate(neurocache_origin_first_byte_seconds_sum[5m]) >= 32
          and rate(neurocache_origin_first_byte_seconds_sum[5m]) >= rate(neurocache_origin_first_byte_seconds_count[5m])
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Requests of {{ $labels.instance }} pile up at origin {{ $labels.origin }}: consider a connection limit or the challenge"
          command: neurocache ctl status
      - alert: NeuroCacheShedding
        expr: rate(neurocache_requests_shed_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests with 503 because it reached a resource limit"
          command: neurocache ctl site top --status 503
      - alert: NeuroCacheHitRatioLow
        expr: >
          instance:neurocache_hit:ratio_rate5m < 0.7 * (instance:neurocache_hit:ratio_rate5m offset 1d)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Hit ratio of {{ $labels.instance }} is {{ $value | humanizePercentage }}, below 70% of its value 24 hours ago"
          command: neurocache ctl site top --once
      - alert: NeuroCacheCorruptObjects
        expr: increase(neurocache_objects_corrupt_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} found corrupt cached objects: check its disk and memory"
          command: neurocache doctor
      - alert: NeuroCacheCrashed
        expr: increase(neurocache_crashes_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "A worker process crashed or froze on {{ $labels.instance }}"
          command: neurocache doctor
      - alert: NeuroCacheDiskErrors
        expr: increase(neurocache_cache_disk_errors_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Disk reads or writes of the cache are failing on {{ $labels.instance }}"
          command: neurocache doctor
      - alert: NeuroCacheDiskNotWritable
        expr: neurocache_cache_disk_frozen + neurocache_cache_disk_read_only > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The file system of the cache on {{ $labels.instance }} is frozen or read-only, so no responses are stored"
          command: neurocache doctor
      - alert: NeuroCacheSlowReads
        expr: >
          rate(neurocache_cache_disk_read_seconds_total[5m])
          / (rate(neurocache_cache_disk_reads_total[5m]) > 1) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Disk reads of the cache on {{ $labels.instance }} take {{ $value | humanizeDuration }} on average"
          command: neurocache doctor
      - alert: NeuroCacheCertificateExpiring
        # The second condition keeps short-lived certificates from firing until 1/6 of their validity is left.
        expr: neurocache_certificate_expires_in_seconds < 86400 and neurocache_certificate_expiring_soon == 1
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.host }} expires in {{ $value | humanizeDuration }}"
          command: neurocache doctor

  - name: neurocache-members
    # Every node reports on every member, so these rules merge the views of all instances.
    rules:
      - alert: NeuroCacheMemberDown
        expr: max without (instance) (neurocache_member_state{state="down"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.member }} is down or cut off from the cluster"
          command: neurocache ctl status
      - alert: NeuroCacheMemberWithoutOrigin
        expr: max without (instance) (neurocache_member_state{state="no_origin"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.member }} cannot reach an origin"
          command: neurocache ctl status
      - alert: NeuroCacheMemberLagging
        expr: max without (instance) (neurocache_member_state{state="lagging"}) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} is behind the cluster and may miss purges or configuration changes"
          command: neurocache ctl status
      - alert: NeuroCacheClusterDegraded
        expr: max without (instance) (neurocache_cluster_problems) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The cluster is not healthy, so `ctl health --cluster` fails"
          command: neurocache ctl status
      - alert: NeuroCacheEtcdUnavailable
        expr: neurocache_etcd_following * neurocache_etcd_writable == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot read from or write to etcd: purges fail"
          command: neurocache ctl status

  - name: neurocache-store
    rules:
      - alert: NeuroCacheMemberCertificateExpiring
        expr: neurocache_certificate_file_expires_in_seconds and neurocache_certificate_file_expiring_soon == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          command: neurocache ctl ca renew ./ca
      - alert: NeuroCacheRaftMemberFailed
        expr: neurocache_store_ended == 1
        labels: { severity: critical }
        annotations:
          summary: "The Raft member of {{ $labels.instance }} has failed: the node misses purges until it is restarted"
          command: neurocache doctor
      - alert: NeuroCacheNoLeader
        expr: neurocache_store_leader == 0 unless neurocache_store_ended == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no Raft leader: a quorum of members must be running and reachable"
          command: neurocache ctl members list
      - alert: NeuroCacheLeaderChanges
        expr: increase(neurocache_store_leader_changes_total[1h]) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} leader changes in the last hour"
          command: neurocache ctl members list
      - alert: NeuroCacheSlowDisk
        expr: histogram_quantile(0.99, rate(neurocache_store_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "WAL fsync on {{ $labels.instance }} takes {{ $value | humanizeDuration }} at p99"
          command: neurocache ctl status -o json
      - alert: NeuroCacheStoreAlarm
        expr: neurocache_store_alarm > 0
        labels: { severity: critical }
        annotations:
          summary: "Node {{ $labels.peer }} raised the KV store alarm {{ $labels.kind }}"
          command: neurocache ctl status
