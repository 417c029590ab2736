# Alerts for the metrics of `etcdsh maintain -o prometheus` and `etcdsh doctor -o prometheus`.
# If several hosts report on one cluster, the newest run counts.
groups:
  - name: etcdsh
    rules:
      - record: etcdsh:newest_run:timestamp_seconds
        # A file with a timestamp in the future must not hide the others.
        expr: topk by (cluster, operation) (1, etcdsh_last_run_timestamp_seconds < time() + 3600)

      - alert: EtcdshSilent
        expr: |
          min by (cluster, operation) (abs(time() - etcdsh_last_run_timestamp_seconds))
            > 900 + 2 * (
              max by (cluster, operation) (etcdsh_run_interval_seconds)
                or max by (cluster, operation) (etcdsh_last_run_timestamp_seconds) * 0 + 3600
            )
        labels: { severity: critical }
        annotations:
          summary: "etcdsh {{ $labels.operation }} has missed two runs on {{ $labels.cluster }}"
          description: "Check the timer or CronJob, the clock of the host, and the disk that holds the metrics file."

      - alert: EtcdshClusterGone
        expr: |
          group by (cluster) (last_over_time(etcdsh_last_run_timestamp_seconds[14d]))
            unless group by (cluster) (etcdsh_last_run_timestamp_seconds)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "etcdsh no longer reports on {{ $labels.cluster }}"
          description: "The metrics file, the exporter or the profile is missing. If the cluster was decommissioned, silence this alert for 14 days."

      - alert: EtcdshMissing
        expr: absent(etcdsh_last_run_timestamp_seconds)
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "etcdsh reports no metrics for any cluster"
          description: "Check that node_exporter reads the directory of the metrics file, and that the file name ends with .prom."

      - alert: EtcdshRunFailed
        expr: group by (cluster, operation) (etcdsh_last_run_success == 0 and etcdsh:newest_run:timestamp_seconds)
        labels: { severity: critical }
        annotations:
          summary: "etcdsh {{ $labels.operation }} fails on {{ $labels.cluster }}"
          description: "The cluster is not being checked. See the log of etcdsh for the cause, such as an invalid profile."

      - alert: EtcdshBackupFailed
        expr: group by (cluster) (etcdsh_backup_last_result == 0 and etcdsh:newest_run:timestamp_seconds)
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.cluster }} has failed"
          description: "Run etcdsh maintain manually to see the cause."

      - alert: EtcdshBackupOld
        expr: time() - max by (cluster) (etcdsh_backup_last_success_timestamp_seconds) > 26 * 3600
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} has no backup from the last 26 hours"
          description: "Save a backup with etcdsh backup run, and check the timer."

      - alert: EtcdshFollowerStopped
        expr: |
          group by (cluster) (
            etcdsh_finding{code="follower_stopped"} and ignoring (member, code, severity) etcdsh:newest_run:timestamp_seconds
          )
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup of {{ $labels.cluster }} has stopped"
          description: "Start etcdsh backup follow, or read its log."

      - alert: EtcdshCertificateEnds
        # Short-lived certificates are renewed shortly before they expire.
        expr: |
          min by (cluster, kind, member, subject) (
            (etcdsh_certificate_expiry_timestamp_seconds - time() < 7 * 86400
              unless etcdsh_certificate_expiry_timestamp_seconds - time()
                > (etcdsh_certificate_expiry_timestamp_seconds - etcdsh_certificate_start_timestamp_seconds) / 20)
            and ignoring (kind, member, subject) etcdsh:newest_run:timestamp_seconds
          )
        labels: { severity: critical }
        annotations:
          summary: "A {{ $labels.kind }} certificate of {{ $labels.cluster }} expires within a week: {{ $labels.subject }}"
          description: "Run etcdsh doctor for the remedy."

      - alert: EtcdshFoundError
        # Backups and certificates have the alerts above.
        expr: |
          group by (cluster, member, code) (
            etcdsh_finding{severity="error", code!~"backup_failed|backup_old"}
              and ignoring (member, code, severity) etcdsh:newest_run:timestamp_seconds
            unless (etcdsh_finding{code=~".*_expiring"} and on (cluster) ALERTS{alertname="EtcdshCertificateEnds"})
          )
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster }} has the error {{ $labels.code }}{{ with $labels.member }} on {{ . }}{{ end }}"
          description: "Run etcdsh doctor for the remedy."

      - alert: EtcdshFoundWarning
        expr: |
          group by (cluster, member, code) (
            etcdsh_finding{severity="warning", code!~"backup_old|follower_stopped"}
              and ignoring (member, code, severity) etcdsh:newest_run:timestamp_seconds
          )
        # Two hourly runs have to agree.
        for: 70m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster }} has the warning {{ $labels.code }}{{ with $labels.member }} on {{ . }}{{ end }}"
          description: "Run etcdsh doctor for the remedy."
