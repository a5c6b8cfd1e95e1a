# Unit tests of the alert rules: `promtool test rules rules_test.yml`.
rule_files: [rules.yml]
evaluation_interval: 15s

tests:
  - name: a node that is down fires an alert after one minute, not before
    interval: 15s
    input_series:
      - { series: 'up{job="neurocache", instance="a:9001"}', values: "1x20" }
      - { series: 'up{job="neurocache", instance="b:9002"}', values: "1x3 0x16" }
    alert_rule_test:
      - { eval_time: 1m45s, alertname: NeuroCacheDown }
      - eval_time: 2m15s
        alertname: NeuroCacheDown
        exp_alerts:
          - exp_labels: { severity: critical, job: neurocache, instance: "b:9002" }
            exp_annotations:
              summary: "b:9002 is down: Prometheus cannot scrape it"
              command: systemctl status neurocache

  - name: errors count by their share, not by their number
    interval: 15s
    input_series:
      - { series: 'neurocache_responses_total{instance="a:9001", status_class="2xx"}', values: "0+1000x60" }
      - { series: 'neurocache_responses_total{instance="a:9001", status_class="5xx"}', values: "0+5x60" }
      - { series: 'neurocache_responses_total{instance="b:9002", status_class="2xx"}', values: "0+1000x60" }
      - { series: 'neurocache_responses_total{instance="b:9002", status_class="5xx"}', values: "0+250x60" }
    alert_rule_test:
      - eval_time: 14m
        alertname: NeuroCacheServerErrors
        exp_alerts:
          - exp_labels: { severity: critical, instance: "b:9002" }
            exp_annotations:
              summary: 20% of the responses of b:9002 are 5xx errors
              command: neurocache ctl log --status 5xx

  - name: a backlog at a slow origin or in the queue is a warning, but a busy or a slow origin is not
    interval: 15s
    input_series:
      - { series: 'neurocache_origin_first_byte_seconds_sum{instance="a:9001", origin="http://full"}', values: "0+1500x80" }
      - { series: 'neurocache_origin_first_byte_seconds_count{instance="a:9001", origin="http://full"}', values: "0+300x80" }
      - { series: 'neurocache_origin_first_byte_seconds_sum{instance="a:9001", origin="http://busy"}', values: "0+1500x80" }
      - { series: 'neurocache_origin_first_byte_seconds_count{instance="a:9001", origin="http://busy"}', values: "0+9000x80" }
      - { series: 'neurocache_origin_first_byte_seconds_sum{instance="a:9001", origin="http://slow"}', values: "0+150x80" }
      - { series: 'neurocache_origin_first_byte_seconds_count{instance="a:9001", origin="http://slow"}', values: "0+30x80" }
      - { series: 'neurocache_origin_queued_requests{instance="a:9001", origin="http://limited"}', values: "100x80" }
    alert_rule_test:
      - { eval_time: 4m, alertname: NeuroCacheOriginBacklog }
      - eval_time: 12m
        alertname: NeuroCacheOriginBacklog
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9001", origin: "http://full" }
            exp_annotations:
              summary: "Requests of a:9001 pile up at origin http://full: consider a connection limit or the challenge"
              command: neurocache ctl status
          - exp_labels: { severity: warning, instance: "a:9001", origin: "http://limited" }
            exp_annotations:
              summary: "Requests of a:9001 pile up at origin http://limited: consider a connection limit or the challenge"
              command: neurocache ctl status

  - name: each member without a leader fires an alert
    interval: 15s
    input_series:
      - { series: 'neurocache_store_leader{instance="a:9001"}', values: "2x4 0x16" }
    alert_rule_test:
      - eval_time: 3m
        alertname: NeuroCacheNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a:9001" }
            exp_annotations:
              summary: "a:9001 has no Raft leader: a quorum of members must be running and reachable"
              command: neurocache ctl members list

  - name: a failed Raft member has its own alert, and is not reported as a lost quorum
    interval: 15s
    input_series:
      - { series: 'neurocache_store_leader{instance="a:9001"}', values: "2x4 0x16" }
      - { series: 'neurocache_store_ended{instance="a:9001"}', values: "0x4 1x16" }
    alert_rule_test:
      - { eval_time: 3m, alertname: NeuroCacheNoLeader }
      - eval_time: 3m
        alertname: NeuroCacheRaftMemberFailed
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a:9001" }
            exp_annotations:
              summary: "The Raft member of a:9001 has failed: the node misses purges until it is restarted"
              command: neurocache doctor

  - name: a certificate that ends is told by the share of its life, not by days alone
    interval: 1h
    input_series:
      # Three weeks left, then one; and a one-day certificate that is renewed in time.
      - { series: 'neurocache_certificate_file_expires_in_seconds{instance="a:9001", file="year.pem"}', values: "1814400 604800" }
      - { series: 'neurocache_certificate_file_expiring_soon{instance="a:9001", file="year.pem"}', values: "0 1" }
      - { series: 'neurocache_certificate_file_expires_in_seconds{instance="a:9001", file="day.pem"}', values: "43200 39600" }
      - { series: 'neurocache_certificate_file_expiring_soon{instance="a:9001", file="day.pem"}', values: "0 0" }
      - { series: 'neurocache_certificate_expires_in_seconds{instance="a:9001", host="year.test"}', values: "604800 43200" }
      - { series: 'neurocache_certificate_expiring_soon{instance="a:9001", host="year.test"}', values: "1 1" }
      - { series: 'neurocache_certificate_expires_in_seconds{instance="a:9001", host="day.test"}', values: "43200 39600" }
      - { series: 'neurocache_certificate_expiring_soon{instance="a:9001", host="day.test"}', values: "0 0" }
    alert_rule_test:
      - { eval_time: 0m, alertname: NeuroCacheMemberCertificateExpiring }
      - { eval_time: 0m, alertname: NeuroCacheCertificateExpiring }
      - eval_time: 1h
        alertname: NeuroCacheMemberCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, instance: "a:9001", file: year.pem }
            exp_annotations:
              summary: year.pem on a:9001 expires in 7d 0h 0m 0s
              command: neurocache ctl ca renew ./ca
      - eval_time: 1h
        alertname: NeuroCacheCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: critical, instance: "a:9001", host: year.test }
            exp_annotations:
              summary: The certificate of year.test expires in 12h 0m 0s
              command: neurocache doctor
