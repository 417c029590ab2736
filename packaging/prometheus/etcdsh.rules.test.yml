# promtool test rules etcdsh.rules.test.yml
# Each test names all alerts that fire. The clock begins at 0.
rule_files: [etcdsh.rules.yml]

tests:
  - name: a healthy cluster fires no alert, even with a certificate that is valid for one day
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0x59 3600x59 7200x59 10800x59
      - series: 'etcdsh_last_run_success{cluster="a", operation="maintain"}'
        values: 1x240
      - series: 'etcdsh_backup_last_result{cluster="a", operation="maintain"}'
        values: 1x240
      - series: 'etcdsh_backup_last_success_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0x59 3600x59 7200x59 10800x59
      - series: 'etcdsh_certificate_start_timestamp_seconds{cluster="a", operation="maintain", kind="client", subject="CN=me"}'
        values: 0x240
      - series: 'etcdsh_certificate_expiry_timestamp_seconds{cluster="a", operation="maintain", kind="client", subject="CN=me"}'
        values: 86400x240
    promql_expr_test:
      - eval_time: 59m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 3h59m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a stale metrics file fires an alert, and a daily run does not
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="doctor"}'
        values: 0x200
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="b", operation="maintain"}'
        values: 0x200
      - series: 'etcdsh_run_interval_seconds{cluster="b", operation="maintain"}'
        values: 86400x200
    promql_expr_test:
      - eval_time: 2h10m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 2h20m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshSilent", cluster="a"}', value: 1 }

  - name: a timestamp in the future fires an alert
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 9000000x20
    promql_expr_test:
      - eval_time: 10m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshSilent", cluster="a"}', value: 1 }

  - name: missing metrics fire an alert
    interval: 1m
    input_series:
      - series: 'etcdsh_members{cluster="a", operation="maintain"}'
        values: 3x30
    promql_expr_test:
      - eval_time: 20m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshMissing"}', value: 1 }

  - name: one of multiple clusters is gone
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="b", operation="maintain"}'
        values: 0+60x30 stale
    promql_expr_test:
      - eval_time: 40m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 1h
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshClusterGone", cluster="b"}', value: 1 }
      - eval_time: 3h
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshClusterGone", cluster="b"}', value: 1 }

  - name: the host with the newest run counts
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain", instance="new"}'
        values: 60+60x200
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain", instance="old"}'
        values: 0x200
      - series: 'etcdsh_finding{cluster="a", operation="maintain", instance="old", code="no_quorum", severity="error"}'
        values: 1x200
      - series: 'etcdsh_last_run_success{cluster="a", operation="maintain", instance="old"}'
        values: 0x200
      - series: 'etcdsh_backup_last_result{cluster="a", operation="maintain", instance="old"}'
        values: 0x200
    promql_expr_test:
      - eval_time: 3h
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: a failed run fires an alert
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_last_run_success{cluster="a", operation="maintain"}'
        values: 1x10 0x10 1x10
    promql_expr_test:
      - eval_time: 15m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshRunFailed", cluster="a"}', value: 1 }
      - eval_time: 30m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []

  - name: an error fires an alert immediately, and a warning if it persists
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="b", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_finding{cluster="a", operation="maintain", code="member_unhealthy", member="infra1", severity="error"}'
        values: 1x30 stale
      - series: 'etcdsh_finding{cluster="a", operation="maintain", code="disk_slow", severity="warning"}'
        values: 1x60 stale
      - series: 'etcdsh_finding{cluster="b", operation="maintain", code="disk_slow", severity="warning"}'
        values: 1x200
    promql_expr_test:
      - eval_time: 5m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshFoundError", cluster="a"}', value: 1 }
      - eval_time: 65m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 80m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshFoundWarning", cluster="b"}', value: 1 }

  - name: a failed backup has one alert, and an old one another
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_backup_last_result{cluster="a", operation="maintain"}'
        values: 0x200
      - series: 'etcdsh_finding{cluster="a", operation="maintain", code="backup_failed", severity="error"}'
        values: 1x200
      - series: 'etcdsh_backup_last_success_timestamp_seconds{cluster="a", operation="maintain"}'
        values: -90000x200
    promql_expr_test:
      - eval_time: 30m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshBackupFailed", cluster="a"}', value: 1 }
      - eval_time: 70m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshBackupFailed", cluster="a"}', value: 1 }
          - { labels: '{alertname="EtcdshBackupOld", cluster="a"}', value: 1 }

  - name: a stopped continuous backup has one alert
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_finding{cluster="a", operation="maintain", code="follower_stopped", severity="warning"}'
        values: 1x200
    promql_expr_test:
      - eval_time: 2h
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshFollowerStopped", cluster="a"}', value: 1 }

  - name: an expiring certificate has one alert
    interval: 1m
    input_series:
      - series: 'etcdsh_last_run_timestamp_seconds{cluster="a", operation="maintain"}'
        values: 0+60x200
      - series: 'etcdsh_certificate_start_timestamp_seconds{cluster="a", operation="maintain", kind="server", member="infra1", subject="CN=infra1"}'
        values: -31000000x200
      - series: 'etcdsh_certificate_expiry_timestamp_seconds{cluster="a", operation="maintain", kind="server", member="infra1", subject="CN=infra1"}'
        values: 608400x200
      - series: 'etcdsh_finding{cluster="a", operation="maintain", code="server_cert_expiring", member="infra1", severity="error"}'
        values: _x100 1x100
    promql_expr_test:
      - eval_time: 50m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 70m
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshCertificateEnds", cluster="a"}', value: 1 }
      - eval_time: 2h
        expr: group by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - { labels: '{alertname="EtcdshCertificateEnds", cluster="a"}', value: 1 }
